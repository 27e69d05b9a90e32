//! Runs one attack in a child process, pinned to a core that the server does not use.
//!
//! The child is this binary, invoked with the hidden `hostile-attack` subcommand. For its first few
//! milliseconds, before it pins itself, the child runs on the server's core. To keep that time out
//! of the measurement, the child prints an empty line once it is pinned, and starts the attack only
//! when the parent closes the child's stdin.
//!
//! At the end, the child prints how many connections it opened and how many the server closed.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::attacks::{self, Attack, ConnectionCounts};
use crate::scheduling::pin_to_core;

/// Options of the hidden `hostile-attack` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Full name of the attack.
    #[arg(long)]
    name: String,
    #[arg(long)]
    server: SocketAddr,
    #[arg(long)]
    milliseconds: u64,
    /// CPU core to pin the process to.
    #[arg(long)]
    core: usize,
}

/// The child process's entry point. Waits until the parent closes stdin, runs the attack, and
/// prints the connection counts.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    pin_to_core(options.core)?;
    let attack = attacks::all()
        .into_iter()
        .find(|attack| attack.name == options.name)
        .ok_or_else(|| format!("unknown attack {:?}", options.name))?;
    let time = Duration::from_millis(options.milliseconds);
    println!();
    let waited = std::io::stdin().read_line(&mut String::new());
    waited.map_err(fail)?;
    let counts = attack.run(options.server, time).await;
    println!("{} {}", counts.opened, counts.closed);
    Ok(true)
}

/// A child process that is waiting for the signal to start its attack.
pub(super) struct AttackerProcess {
    attack: Attack,
    process: Child,
}

impl AttackerProcess {
    pub(super) async fn prepare(
        attack: Attack,
        server: SocketAddr,
        time: Duration,
        core: usize,
    ) -> Result<Self, String> {
        let mut process = Command::new(std::env::current_exe().map_err(fail)?)
            .arg("hostile-attack")
            .args(["--name", attack.name])
            .args(["--server", &server.to_string()])
            .args(["--milliseconds", &time.as_millis().to_string()])
            .args(["--core", &core.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(fail)?;
        let stdout = process.stdout.as_mut().expect("stdout is piped");
        stdout.read_u8().await.map_err(fail)?;
        Ok(Self { attack, process })
    }

    /// Starts the attack by closing the child's stdin, and waits for the result.
    pub(super) async fn launch(mut self) -> Result<ConnectionCounts, String> {
        drop(self.process.stdin.take());
        let output = self.process.wait_with_output().await.map_err(fail)?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let numbers: Option<Vec<u64>> = stdout.split_whitespace().map(|n| n.parse().ok()).collect();
        match numbers.as_deref() {
            Some(&[opened, closed]) => Ok(ConnectionCounts { opened, closed }),
            _ => Err(format!(
                "{}: the attacker process exited without a result ({})",
                self.attack.name, output.status
            )),
        }
    }
}

fn fail(error: std::io::Error) -> String {
    format!("cannot run the attacker process: {error}")
}
