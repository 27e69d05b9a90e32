//! The inputs of a run: its settings, workload and faults, and their generation from a seed.

pub mod deployment;
pub mod load;
pub mod options;
pub mod plan;
pub mod points;
