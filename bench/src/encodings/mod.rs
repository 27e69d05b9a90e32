//! The same requests in every encoding that protobuf permits, to etcd and Quorate.
//!
//! A request means what a server reads from its bytes, and the same bytes are read again from the log by every member of a
//! cluster, of either kind. So requests are made as bytes: ordinary calls (`calls`) with oddities (`oddities`). They are
//! played on a stage: one member of each kind, whose answers are compared (`pair`), or one cluster of both (`mixed`). A
//! difference that has no reason in `accepted` is made as small as it gets (`shrink`) and ends the run.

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

use calls::{Call, CallGenerator};
use mixed::MixedCluster;
use mutations::Mutator;
use pair::ServerPair;
use quorate_sim_real::network;
use quorate_sim_real::server::Server;
use schema::{Method, format_request, methods};

/// One round of so many has authentication on.
const AUTH_ROUND_ONE_IN: u32 = 4;

/// What is asked, and which member.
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
    #[arg(long, default_value_t = 250)]
    round: u64,
    /// Stop after this many differences.
    #[arg(long, default_value_t = 10)]
    differences_max: usize,
    /// Replay only these requests, in the format that a difference report prints:
    /// METHOD=HEX[@MEMBER[/USER]].
    #[arg(long, num_args = 1..)]
    calls: Vec<String>,
}

/// Where calls are played.
trait Harness {
    /// Plays calls on servers that hold nothing, and says what first differed without a reason.
    async fn replay(&mut self, calls: &[Call]) -> Result<Option<Difference>, String>;

    /// Another member leads, if there is one.
    fn rotate_leader(&mut self) {}

    /// Restarts what runs; it has to hold the same.
    async fn finish(&mut self) -> Result<Option<Difference>, String>;

    fn stats(&self) -> &Stats;
}

/// What is counted beside differences.
#[derive(Debug, Default)]
struct Stats {
    /// Reasons for differences that are meant.
    accepted: BTreeMap<&'static str, u64>,
    /// What requests were refused with: by etcd, if each goes to both.
    rejections: BTreeMap<String, u64>,
}

/// What differed.
#[derive(Debug)]
struct Difference {
    /// How many calls it took.
    call_count: usize,
    description: String,
    /// By etcd and ours, or by two members.
    outcomes: [String; 2],
}

impl Difference {
    /// What tells it from others, as far as its first words do.
    fn signature(&self) -> String {
        const PREFIX_CHARS: usize = 70;
        let outcome = self.outcomes.each_ref().map(|outcome| {
            let outcome = outcome.chars().filter(|c| !c.is_ascii_digit());
            outcome.take(PREFIX_CHARS).collect::<String>()
        });
        format!("{}: {} | {}", self.description, outcome[0], outcome[1])
    }
}

/// Runs the test; `true` if there was no difference without a reason.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    // Members dial the peer URLs that they are told, and some of those are strange.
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
    // How often there was which difference, by its first words.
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

/// The requests of the command line, once for each member that may lead.
fn rounds_from_args(options: &Options) -> Result<Option<Vec<Vec<Call>>>, String> {
    if options.calls.is_empty() {
        return Ok(None);
    }
    let calls: Result<Vec<_>, _> = options.calls.iter().map(|text| Call::parse(text)).collect();
    let times = options.members.unwrap_or(1).into();
    Ok(Some(vec![calls?; times]))
}

/// A random call, in the name of a user if authentication is on.
fn random_call(random: &mut SmallRng, methods: &BTreeMap<String, Method>, with_auth: bool) -> Call {
    let (method, message) = CallGenerator { random }.next();
    let message = Mutator { random }.apply(message, &methods[method].request);
    Call {
        method: method.to_owned(),
        message: Bytes::from(message),
        member: random.random_range(0..9),
        // The last of them has no token.
        user: with_auth.then(|| [0, 0, 0, 1, 1, 2, 2, 3][random.random_range(0..8)]),
    }
}

/// What differs, as text, as bytes, and as the command that shows it again.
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

/// Long answers are the same for the most part.
fn truncated(outcome: &str) -> String {
    const CHARS_MAX: usize = 2000;
    match outcome.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{} ...", &outcome[..end]),
        None => outcome.to_owned(),
    }
}
