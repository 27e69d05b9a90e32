//! The vocabulary of self-repair: reports of damaged files, and the messages of the rejoin protocol.
//!
//! There are two levels of repair:
//!
//! - *Local repair* applies if a file is damaged but the state in memory is sound. The node writes
//!   a new checkpoint, which replaces the damaged checkpoint or lets the damaged WAL segment be
//!   purged. [`crate::scrub`] looks for such damage in the background.
//! - A member that has lost state must *rejoin* its cluster under a new ID. See [`crate::rejoin`].

mod damage;
mod protocol;

pub use damage::{DamagedData, FileDamage, REMEDY, is_damage_report};
pub use protocol::{Cause, PeerState, RejoinRequest, RunningPeer, Verdict, is_rejoining_voter};
pub(crate) use protocol::{ListedMember, rejoining_voter_id};
