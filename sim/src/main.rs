//! The `quorate-sim` binary, the simulator's command line.
#![forbid(unsafe_code)]

mod arguments;
mod batch;
mod case_source;
mod check_history;
mod cli;
mod counters;
mod determinism;
mod explain;
mod json;
mod output;
mod report;
mod tables;

/// A run allocates for every message and entry. mimalloc reduces its run time by about 10%.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    cli::main()
}
