//! Tests of the `quorate-bench` command line.

mod closed_output;
mod interruption;
mod manual;
