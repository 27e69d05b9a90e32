//! Differential fuzzer for the protobuf encoding of requests, run against etcd and Quorate.
//!
//! Every member of a cluster decodes a request again from the Raft log, so etcd and Quorate must
//! interpret the same bytes identically. The submodules form a pipeline:
//!
//! - `calls` generates requests, and `mutations` alters their encoding.
//! - `pair` sends each request to a single-member etcd and a single-member Quorate. Alternatively,
//!   `mixed` sends it to one cluster that has both etcd and Quorate members.
//! - `known_differences` lists the accepted differences. Any other difference fails the run, and
//!   `shrink` minimizes the requests that cause it.

mod calls;
mod client;
#[cfg(test)]
mod entries;
mod known_differences;
mod mixed;
mod mutations;
mod pair;
mod schema;
mod shrink;
mod state;
mod wire;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::flags::positive;
use calls::{Call, CallGenerator};
use mixed::MixedCluster;
use mutations::Mutator;
use pair::ServerPair;
use quorate_sim_real::network;
use quorate_sim_real::server::Server;
use schema::{Method, format_request, methods};

/// On average, one in this many rounds runs with authentication enabled. A round is a batch of
/// requests that starts on empty servers.
const AUTH_ROUND_ONE_IN: u32 = 4;

/// Options of the `encodings` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Path to the etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// Path to the quorate binary.
    #[arg(long)]
    server: PathBuf,
    /// Test one mixed cluster of this many members, alternating etcd and Quorate. By default, each
    /// request goes to a single-member etcd and a single-member Quorate.
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=9))]
    members: Option<u8>,
    /// Number of requests to send.
    #[arg(long, default_value_t = 100_000)]
    requests: u64,
    /// Seed for generating the requests.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of requests per round. After each round, the servers' data is compared and cleared.
    #[arg(long, default_value_t = 250, value_parser = positive::<u64>())]
    round: u64,
    /// Stop after this many differences.
    #[arg(long, default_value_t = 10)]
    differences_max: usize,
    /// Replay only these requests, in the format that a difference report prints:
    /// METHOD=HEX[@MEMBER[/USER]].
    #[arg(long, num_args = 1..)]
    calls: Vec<String>,
}

/// A test harness that sends the same calls to several servers, and detects differences between the
/// results.
trait Harness {
    /// Executes `calls` on empty servers, and returns the first unexpected difference.
    async fn replay(&mut self, calls: &[Call]) -> Result<Option<Difference>, String>;

    /// Selects the next member as the leader for subsequent calls to `replay`. Does nothing for
    /// single-member servers.
    fn rotate_leader(&mut self) {}

    /// Restarts the running servers and checks that their data still matches.
    async fn finish(&mut self) -> Result<Option<Difference>, String>;

    fn stats(&self) -> &Stats;
}

/// Counters for the final report.
#[derive(Debug, Default)]
struct Stats {
    /// Counts the differences between etcd and Quorate that were tolerated because they are listed
    /// in `known_differences`. Each map key is the reason that the list gives for a difference.
    accepted: BTreeMap<&'static str, u64>,
    /// The number of rejected requests, by error message. When [`ServerPair`] sends a request to
    /// both etcd and Quorate, only etcd's error is counted.
    rejections: BTreeMap<String, u64>,
}

/// An unexpected difference between two servers.
#[derive(Debug)]
struct Difference {
    /// The number of calls executed when the difference appeared.
    call_count: usize,
    description: String,
    /// The two conflicting results: etcd's and Quorate's, or those of two members.
    outcomes: [String; 2],
}

impl Difference {
    /// Returns a string that identifies this kind of difference, for deduplication. It consists of
    /// the description and the start of each outcome. Digits are removed from the outcomes.
    fn signature(&self) -> String {
        const PREFIX_CHARS: usize = 70;
        let outcome = self.outcomes.each_ref().map(|outcome| {
            let outcome = outcome.chars().filter(|c| !c.is_ascii_digit());
            outcome.take(PREFIX_CHARS).collect::<String>()
        });
        format!("{}: {} | {}", self.description, outcome[0], outcome[1])
    }
}

/// Runs the test. Returns `true` if there was no unexpected difference.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    // Move to a network namespace that has only a loopback interface, because members try to
    // connect to the fuzzed peer URLs in `MemberAdd` and `MemberUpdate` requests.
    network::enter_loopback_only()?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let methods = methods();
    let flags = [
        "--unsafe-no-fsync",
        "--bcrypt-cost=4",
        "--max-learners=5",
        "--log-level=warn",
    ];
    let server = |binary| Server::new(binary, &flags.map(String::from));
    let servers = [server(&options.etcd)?, server(&options.server)?];
    match options.members {
        None => {
            let mut pair = ServerPair::new(directory.path(), &methods, servers);
            run_on(&mut pair, options, &methods).await
        }
        Some(members) => {
            let mut mixed = MixedCluster::new(directory.path(), &methods, servers, members.into());
            run_on(&mut mixed, options, &methods).await
        }
    }
}

async fn run_on(
    harness: &mut impl Harness,
    options: &Options,
    methods: &BTreeMap<String, Method>,
) -> Result<bool, String> {
    let started = Instant::now();
    let mut random = SmallRng::seed_from_u64(options.seed);
    let mut counts = BTreeMap::<String, u64>::new();
    let mut sent = 0;
    let mut rounds = rounds_from_args(options)?;
    // How often each kind of difference between the servers has occurred, keyed by
    // `Difference::signature`.
    let mut differences = BTreeMap::<String, u64>::new();
    while sent < options.requests && differences.len() < options.differences_max {
        let calls = match &mut rounds {
            Some(rounds) => match rounds.pop() {
                Some(calls) => calls,
                None => break,
            },
            None => {
                let count = options.round.min(options.requests - sent);
                let with_auth = random.random_ratio(1, AUTH_ROUND_ONE_IN);
                let calls = (0..count).map(|_| random_call(&mut random, methods, with_auth));
                calls.collect()
            }
        };
        let mut executed = calls.len();
        if let Some(difference) = harness.replay(&calls).await? {
            executed = difference.call_count.min(calls.len());
            let count = differences.entry(difference.signature()).or_default();
            *count += 1;
            if *count == 1 {
                eprintln!(
                    "found a difference after {sent} requests: {}",
                    difference.signature()
                );
                let calls = calls[..difference.call_count].to_vec();
                let (calls, difference) = shrink::shrink(harness, methods, calls, difference).await;
                print!("{}", report(options, methods, &calls, &difference));
            }
        }
        harness.rotate_leader();
        for call in &calls[..executed] {
            *counts.entry(call.method.clone()).or_default() += 1;
        }
        let before = sent;
        sent += executed as u64;
        if before / 5000 != sent / 5000 {
            eprintln!("{sent} requests, {:.0?}", started.elapsed());
        }
    }
    if let Some(difference) = harness.finish().await? {
        differences.insert(difference.signature(), 1);
        print!("{}", report(options, methods, &[], &difference));
    }
    println!("{sent} requests in {:.1?}", started.elapsed());
    for (method, count) in &counts {
        println!("  {count:>8}  {method}");
    }
    println!("refused:");
    for (message, count) in &harness.stats().rejections {
        println!("  {count:>8}  {message}");
    }
    println!("known differences:");
    for (reason, count) in &harness.stats().accepted {
        println!("  {count:>8}  {reason}");
    }
    println!(
        "unexpected differences: {}",
        differences.values().sum::<u64>()
    );
    for (kind, count) in &differences {
        println!("  {count:>8}  {kind}");
    }
    Ok(differences.is_empty())
}

/// Parses `--calls`, if given. Returns one copy of the list of calls per member, so that the calls
/// are replayed once with each member as the leader.
fn rounds_from_args(options: &Options) -> Result<Option<Vec<Vec<Call>>>, String> {
    if options.calls.is_empty() {
        return Ok(None);
    }
    let calls: Result<Vec<_>, _> = options.calls.iter().map(|text| Call::parse(text)).collect();
    let times = options.members.unwrap_or(1).into();
    Ok(Some(vec![calls?; times]))
}

/// Generates a random call with a mutated encoding. If `with_auth` is set, a random user sends it.
fn random_call(random: &mut SmallRng, methods: &BTreeMap<String, Method>, with_auth: bool) -> Call {
    let (method, message) = CallGenerator { random }.next();
    let message = Mutator { random }.apply(message, &methods[method].request);
    Call {
        method: method.to_owned(),
        message: Bytes::from(message),
        member: random.random_range(0..9),
        // Only users 0 to 2 exist. Index 3 has no auth token, so it stands for an anonymous caller.
        user: with_auth.then(|| [0, 0, 0, 1, 1, 2, 2, 3][random.random_range(0..8)]),
    }
}

/// Formats a report of one difference between the servers' behavior. The report includes the calls
/// that cause the difference, and a command that reproduces it.
fn report(
    options: &Options,
    methods: &BTreeMap<String, Method>,
    calls: &[Call],
    difference: &Difference,
) -> String {
    let mut text = format!("DIFFERENCE: {}\n", difference.description);
    for outcome in &difference.outcomes {
        text += &format!("  {}\n", truncated(outcome));
    }
    for call in calls {
        let request = &methods[&call.method].request;
        text += &format!(
            "{}@{} {}\n",
            call.method,
            call.member,
            format_request(&call.message, request)
        );
    }
    let members = options
        .members
        .map(|members| format!(" --members {members}"));
    let (etcd, server) = (options.etcd.display(), options.server.display());
    let members = members.unwrap_or_default();
    text += &format!("quorate-bench encodings --etcd {etcd} --server {server}{members} --calls");
    for call in calls {
        text += &format!(" {call}");
    }
    text + "\n"
}

/// Truncates a server's response or data dump for the report. A long output is not printed in full,
/// because most of it is the same on the two servers that are compared.
fn truncated(outcome: &str) -> String {
    const CHARS_MAX: usize = 2000;
    match outcome.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{} ...", &outcome[..end]),
        None => outcome.to_owned(),
    }
}
