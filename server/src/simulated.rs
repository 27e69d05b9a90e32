//! The API through which the simulator starts, controls and observes a member under madsim.

pub use crate::director::{Director, EXITED, direct};
pub use crate::run::{StartError, Tuning, run};
