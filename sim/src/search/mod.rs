//! Runs many cases: to find a failure, to shrink it and to locate its cause.

#[cfg(feature = "museum")]
pub mod bugs;
pub mod cause;
pub mod crash_points;
pub mod guide;
pub mod parallel;
pub mod shrink;
