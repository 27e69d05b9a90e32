//! Runs many cases: to find a failure, to shrink it and to locate its cause.

#[doc(hidden)]
pub mod cause;
#[doc(hidden)]
pub mod crash_points;
pub mod guide;
#[cfg(feature = "museum")]
#[doc(hidden)]
pub mod museum;
#[doc(hidden)]
pub mod parallel;
#[doc(hidden)]
pub mod shrink;
