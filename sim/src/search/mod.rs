//! Runs many cases: to find a failure, to shrink it and to locate its cause.

#[cfg(feature = "museum")]
#[doc(hidden)]
pub mod bugs;
#[doc(hidden)]
pub mod cause;
#[doc(hidden)]
pub mod crash_points;
pub mod guide;
#[doc(hidden)]
pub mod parallel;
#[doc(hidden)]
pub mod shrink;
