//! The `quorate-sim` binary, the simulator's command line.
#![forbid(unsafe_code)]

mod cli;

/// The simulator allocates for every Raft message and entry, so using mimalloc reduces its run time
/// by about 10%.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    cli::main()
}
