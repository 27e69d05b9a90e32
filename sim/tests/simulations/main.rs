//! Tests that simulate many seeds.

mod crash_points;
mod deployments;
mod disaster;
mod embedded;
mod embedded_checks;
mod histories;
mod injected_bugs;
mod real_clients;
mod record;
mod scenarios;
mod seeds;
mod shrink;
mod suites;
mod verdicts;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the simulator in the workspace root. Returns its exit code, stdout and stderr.
fn simulator(arguments: &[&str]) -> (Option<i32>, String, String) {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let output = command.args(arguments).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    (output.status.code(), stdout, stderr)
}

/// Writes a scenario file, and returns its path.
fn scenario(name: &str, body: &str) -> String {
    let path = format!("{}/{name}.toml", env!("CARGO_TARGET_TMPDIR"));
    let base = if body.starts_with("base") {
        ""
    } else {
        "base = 'plain'\n"
    };
    let text = format!("format = 1\nname = '{name}'\n{base}{body}");
    std::fs::write(&path, text).unwrap();
    path
}
