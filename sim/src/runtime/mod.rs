//! The deterministic environment of a run: randomness, time, disks and the network, the kinds of
//! fault that disturb it, and the recorders that observe it.

pub(crate) mod action;
pub mod budget;
pub mod clock;
pub mod decisions;
pub mod disk;
pub(crate) mod initial_members;
pub(crate) mod member_map;
pub(crate) mod names;
pub mod network;
pub(crate) mod prng;
pub(crate) mod queue;
pub mod random;
pub mod record;
pub(crate) mod tcp;
pub mod timeline;
pub mod trace;
pub(crate) mod units;
pub mod version;
