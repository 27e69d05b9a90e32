//! Tests that `cargo sim-threads` finds known races, and finds them reproducibly.

mod command;
mod scheduler;
