//! The deterministic environment of a run: randomness, time, disks and the network, the kinds of
//! fault that disturb it, and the recorders that observe it.

pub(crate) mod action;
#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod decisions;
#[doc(hidden)]
pub mod disk;
pub(crate) mod initial_members;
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
pub(crate) mod units;
pub mod version;
