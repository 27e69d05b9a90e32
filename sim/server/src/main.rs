//! The `quorate-sim-server` binary, which simulates complete servers on the madsim runtime. Run it
//! with `cargo sim-server`.

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    quorate_sim_server::cli::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!("quorate-sim-server must be built with --cfg madsim; run it with `cargo sim-server`");
    std::process::ExitCode::from(2)
}
