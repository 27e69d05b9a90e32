//! Tests of the scheduler and of the code in the Rust guide.

mod guide;
mod simulated;
