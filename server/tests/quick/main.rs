//! Tests that start at most a few `quorate` processes.

mod command_line;
mod start_and_stop;
