//! The `quorate` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
quorate_server::define_allocator_hooks!();

fn main() -> ExitCode {
    quorate_server::program::main()
}
