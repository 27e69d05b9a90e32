//! The deterministic environment of a run: randomness, time, disks and the network, and the
//! recorders that observe it.

#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod decisions;
#[doc(hidden)]
pub mod disk;
pub(crate) mod initial_members;
pub(crate) mod labels;
pub(crate) mod member_map;
pub(crate) mod names;
#[doc(hidden)]
pub mod network;
pub(crate) mod prng;
pub(crate) mod queue;
#[doc(hidden)]
pub mod random;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod trace;
pub mod version;
