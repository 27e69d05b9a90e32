//! Finds and repairs damaged data. The steps inside a running node are in `node/repair`.
//!
//! There are four levels of repair:
//!
//! - *Local repair* applies if a file is damaged but the state in memory is sound. The node writes
//!   a new checkpoint, which replaces the damaged checkpoint or lets the damaged WAL segment be
//!   purged. [`scrub`] looks for such damage in the background.
//! - A damaged value that the store reads from a file has no copy in memory. The node fetches it
//!   from a peer, and then makes a local repair.
//! - A member that has lost state must [`rejoin`] its cluster under a new ID.
//! - If no member is intact, an operator can [`salvage`] the intact parts of their files.
//!
//! No repair may end a working quorum, discard a copy that could be the last correct one, hide an
//! unresolved problem, or undo what an operator did.

pub mod rejoin;
pub mod salvage;
pub mod scrub;
