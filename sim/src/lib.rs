//! Quorate's deterministic simulator: runs clusters in virtual time, injects faults and checks
//! safety and liveness properties.
#![forbid(unsafe_code)]

pub mod budget;
pub mod cause;
pub mod check;
pub mod clock;
mod compat;
pub mod crash_points;
pub mod debug;
pub mod decisions;
pub mod disk;
pub mod embedded;
pub mod evidence;
pub mod history;
mod initial_members;
mod labels;
pub mod load;
mod member_map;
pub mod model;
#[cfg(feature = "museum")]
pub mod museum;
mod names;
pub mod network;
pub mod options;
pub mod page;
#[doc(hidden)]
pub mod parallel;
pub mod plan;
pub mod points;
mod prng;
pub mod random;
pub mod record;
pub mod run;
pub mod scenario;
pub mod shrink;
pub mod trace;
mod units;
pub mod world;
pub use self::compat::root::*;
