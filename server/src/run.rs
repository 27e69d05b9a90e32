//! Runs a member in the foreground.

pub use crate::lifecycle::{StartError, Tuning, run};
