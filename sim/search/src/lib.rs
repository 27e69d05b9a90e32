//! The parts that all tiers of the simulator share: the driver that runs seeds ([`Search`]), delta
//! debugging ([`minimize`]) and the format of a failure report ([`Report`]).
//!
//! This crate is internal to the simulator. It must not depend on the code under test, because each
//! tier builds that code with different features.
#![forbid(unsafe_code)]

mod arguments;
mod corpus;
mod cpu_timer;
mod details;
mod driver;
pub mod junit;
mod minimize;
pub mod output;
mod report;
mod stuck;

pub use arguments::{parse_duration, parse_seeds};
pub use corpus::Corpus;
pub use cpu_timer::CpuTimer;
pub use details::Details;
pub use driver::{Search, Totals};
pub use minimize::{Minimized, Trial, chunks, minimize};
pub use report::{NOT_ANALYZED, Report};
pub use stuck::{Heartbeat, Job, Stuck, StuckDetector};
