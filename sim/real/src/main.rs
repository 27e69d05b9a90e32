//! The `quorate-sim-real` binary, which `quorate-sim run --real` starts.
#![forbid(unsafe_code)]

mod calibration;
mod child;
mod cli;
mod comparison;
mod source;
mod table;

fn main() -> std::process::ExitCode {
    cli::main()
}
