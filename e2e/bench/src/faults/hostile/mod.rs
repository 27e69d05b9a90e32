//! Abuse test: starts a member, sends it hostile traffic, and measures the latency of well-behaved
//! clients.
//!
//! The member and the well-behaved clients share one CPU core. The attacker runs as a separate
//! process on another core, so the attacker's own CPU usage does not affect the results. Latency is
//! measured in a quiet period before each attack, and again during the attack.
//!
//! Well-behaved clients use plaintext. TLS attacks go to a separate port of the same member.
//!
//! A second server can be given for comparison. The test then attacks the two servers in
//! alternating rounds. The test fails if either server exits, or does not serve requests after an
//! attack. The first server must also stay within the bounds of [`Row::violation`].

pub(crate) mod attacker;
mod attacks;
mod row;
mod victims;
mod wire;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use clap::Args;

use crate::error::Context as _;
use crate::flags::{Binaries, positive};
use crate::scheduling::{pin_to_core, raise_priority, set_realtime_priority};
use crate::server::Server;
use crate::usage::{PeakSampler, anonymous_bytes};
use attacker::AttackerProcess;
use attacks::Attack;
use quorate_testkit::retry::until;
use row::{Round, Row};
use victims::Victims;

/// Options of the `hostile` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// Duration of each attack, and of the quiet period before it.
    #[arg(long, default_value_t = 2_000)]
    milliseconds: u64,
    /// Number of rounds per attack and server. The median is reported.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    rounds: usize,
    /// Run only the attacks whose name contains this text.
    #[arg(long, default_value = "")]
    only: String,
    /// Number of requests that each of the four well-behaved clients keeps in flight, so that the
    /// server is also busy between attacks. With 0, each client sends 100 requests per second.
    #[arg(long, default_value_t = 0)]
    in_flight: usize,
    /// CPU core to pin the servers and the well-behaved clients to.
    #[arg(long, default_value_t = 0)]
    server_core: usize,
    /// CPU core to pin the attackers to.
    #[arg(long, default_value_t = 1)]
    attacker_core: usize,
    /// Extra arguments for the servers.
    #[arg(last = true)]
    extra: Vec<String>,
}

/// A server under attack, and the well-behaved clients (`victims`) whose latency is measured.
struct Target {
    server: Server,
    address: SocketAddr,
    /// The address of the member's TLS listener.
    tls_address: SocketAddr,
    victims: Victims,
    /// The results of the attacks so far.
    rows: Vec<Row>,
}

/// Runs the selected attacks. Returns `true` if the test passes.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let mut chosen = attacks::all();
    chosen.retain(|attack| attack.name.contains(&options.only));
    if chosen.is_empty() {
        return Err(format!("--only {:?} matches no attack", options.only));
    }
    // Pin this thread to the server core before starting the servers, so that they inherit its CPU
    // affinity.
    pin_to_core(options.server_core)?;
    let mut targets = Vec::new();
    for server in options.binaries.iter() {
        targets.push(Target::start(options, server).await?);
    }
    raise_priority();
    set_realtime_priority();
    println!("{}", Row::HEADER);
    for attack in chosen {
        match run_attack(options, &mut targets, attack).await {
            Ok(rows) => println!("{rows}"),
            Err(error) => {
                println!("FAILED: {error}");
                return Ok(false);
            }
        }
    }
    for target in &targets {
        println!("{}", row::summary(&target.server.name, &target.rows));
    }
    let violations = Vec::from_iter(targets[0].rows.iter().filter_map(Row::violation));
    violations.iter().for_each(|it| println!("FAILED: {it}"));
    Ok(violations.is_empty())
}

/// Runs all rounds of one attack, alternating between the servers under test. Returns one row of
/// the results table for each server.
async fn run_attack(
    options: &Options,
    targets: &mut [Target],
    attack: Attack,
) -> Result<String, String> {
    let mut rounds: Vec<_> = targets.iter().map(|_| Vec::new()).collect();
    for _ in 0..options.rounds {
        for (number, rounds) in rounds.iter_mut().enumerate() {
            // Pause every server except the one that is about to be measured. The servers share a
            // CPU core, and a server might still be busy with work from the last attack.
            for (other, target) in targets.iter_mut().enumerate() {
                target.server.cluster.pause(other != number);
            }
            let target = &mut targets[number];
            let round = target.run_round(options, attack).await;
            rounds.push(round.context(&target.server.name)?);
        }
    }
    let mut lines = Vec::new();
    for (target, rounds) in targets.iter_mut().zip(rounds) {
        let row = Row::new(attack.name, &rounds);
        lines.push(format!("  {:<9}{row}", target.server.name));
        target.rows.push(row);
    }
    Ok(lines.join("\n"))
}

impl Target {
    async fn start(options: &Options, binary: &Path) -> Result<Self, String> {
        let mut server = Server::single(binary, None, &options.extra)?;
        let tls_address = server.add_tls()?;
        server.start()?;
        let victims = Victims::new(&server.address, options.in_flight)?;
        victims.fill().await?;
        Ok(Self {
            address: server.address.parse().context(&server.address)?,
            server,
            tls_address,
            victims,
            rows: Vec::new(),
        })
    }

    async fn wait_until_ready(&self, attack: Attack) -> Result<(), String> {
        let ready = until("waiting for the server to serve requests", async || {
            self.victims.probe().await
        });
        ready.await.context(attack.name)
    }

    /// Measures the well-behaved clients' latency, first without an attack and then during
    /// `attack`.
    async fn run_round(&mut self, options: &Options, attack: Attack) -> Result<Round, String> {
        let pid = self.server.pid();
        let time = Duration::from_millis(options.milliseconds);
        let address = if attack.uses_tls() {
            self.tls_address
        } else {
            self.address
        };
        let attackers =
            AttackerProcess::prepare(attack, address, time, options.attacker_core).await?;
        self.wait_until_ready(attack).await?;
        let baseline = self.victims.measure(time).await;
        let before = anonymous_bytes(pid);
        let peak = PeakSampler::start(pid);
        let (counts, attacked) = tokio::join!(attackers.launch(), self.victims.measure(time));
        let (counts, peak) = (counts?, peak.bytes().max(before));
        self.wait_until_ready(attack).await?;
        self.server.cluster.check_alive().context(attack.name)?;
        Ok(Round {
            counts,
            baseline,
            attacked,
            memory: [before, peak, anonymous_bytes(pid)],
        })
    }
}
