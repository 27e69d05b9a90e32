//! The vocabulary of self-repair: reports of damaged files, and the messages of the rejoin protocol.
//!
//! There are three levels of repair:
//!
//! - *Local repair* applies if a file is damaged but the state in memory is sound. The node writes
//!   a new checkpoint, which replaces the damaged checkpoint or lets the damaged WAL segment be
//!   purged. [`crate::maintenance::scrub`] looks for such damage in the background.
//! - A damaged value that the store reads from a file has no copy in memory. The node fetches it
//!   from a peer (`node/values.rs`), and then makes a local repair.
//! - A member that has lost state must *rejoin* its cluster under a new ID. See
//!   [`crate::maintenance::rejoin`].
//!
//! No repair may end a working quorum, discard a copy that could be the last correct one, hide an
//! unresolved problem, or undo what an operator did.

mod damage;
mod protocol;
mod values;

pub(crate) use damage::is_restored;
pub use damage::{DamagedData, FileDamage, PARTIAL_RESTORE, REMEDY};
pub use protocol::{Cause, PeerState, RejoinRequest, RunningPeer, Verdict, is_rejoining_voter};
pub(crate) use protocol::{ListedMember, rejoining_voter_id};
pub use values::{ValueCopy, ValueId, ValueQuery};
