//! The messages of self-repair: reports of damaged files, requests for values, and the rejoin
//! protocol. [`crate::maintenance::repair`] describes the design.

mod damage;
mod protocol;
mod values;

pub(crate) use damage::is_restored;
pub use damage::{DamagedData, FileDamage, PARTIAL_RESTORE, REMEDY};
pub use protocol::{Cause, PeerState, RejoinRequest, RunningPeer, Verdict, is_rejoining_voter};
pub(crate) use protocol::{ListedMember, rejoining_voter_id};
pub use values::{ValueCopy, ValueId, ValueQuery};
