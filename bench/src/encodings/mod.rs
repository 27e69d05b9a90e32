//! The same requests in every encoding that protobuf permits, to etcd and Quorate.
//!
//! A request means what a server reads from its bytes, and the same bytes are read again from the log by every member of a
//! cluster, of either kind. So requests are made as bytes: ordinary calls (`calls`) with oddities (`oddities`). They are
//! played on a stage: one member of each kind, whose answers are compared (`pair`), or one cluster of both (`mixed`). A
//! difference that has no reason in `accepted` is made as small as it gets (`shrink`) and ends the run.

mod accepted;
mod calls;
mod client;
#[cfg(test)]
mod entries;
mod mixed;
mod oddities;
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

use calls::{Call, Calls};
use mixed::Mixed;
use oddities::Oddities;
use pair::Pair;
use quorate_sim_real::network;
use quorate_sim_real::server::Server;
use schema::{Method, methods, shown};

/// One round of so many has authentication on.
const GUARDED: u32 = 4;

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
trait Stage {
    /// Plays calls on servers that hold nothing, and says what first differed without a reason.
    async fn play(&mut self, calls: &[Call]) -> Result<Option<Difference>, String>;

    /// Another member leads, if there is one.
    fn turn(&mut self) {}

    /// Restarts what runs; it has to hold the same.
    async fn finish(&mut self) -> Result<Option<Difference>, String>;

    fn tally(&self) -> &Tally;
}

/// What is counted beside differences.
#[derive(Debug, Default)]
struct Tally {
    /// Reasons for differences that are meant.
    accepted: BTreeMap<&'static str, u64>,
    /// What requests were refused with: by etcd, if each goes to both.
    refusals: BTreeMap<String, u64>,
}

/// What differed.
#[derive(Debug)]
struct Difference {
    /// How many calls it took.
    calls: usize,
    what: String,
    /// By etcd and ours, or by two members.
    told: [String; 2],
}

impl Difference {
    /// What tells it from others, as far as its first words do.
    fn kind(&self) -> String {
        const WORDS_MAX: usize = 70;
        let told = self.told.each_ref().map(|told| {
            let told = told.chars().filter(|c| !c.is_ascii_digit());
            told.take(WORDS_MAX).collect::<String>()
        });
        format!("{}: {} | {}", self.what, told[0], told[1])
    }
}

/// Runs the test; `true` if there was no difference without a reason.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    // Members dial the peer URLs that they are told, and some of those are strange.
    network::enter_closed()?;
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
            let mut pair = Pair::new(directory.path(), &methods, servers);
            run_on(&mut pair, options, &methods).await
        }
        Some(members) => {
            let mut mixed = Mixed::new(directory.path(), &methods, servers, members.into());
            run_on(&mut mixed, options, &methods).await
        }
    }
}

async fn run_on(
    stage: &mut impl Stage,
    options: &Options,
    methods: &BTreeMap<String, Method>,
) -> Result<bool, String> {
    let began = Instant::now();
    let mut random = SmallRng::seed_from_u64(options.seed);
    let mut counts = BTreeMap::<String, u64>::new();
    let mut made = 0;
    let mut rounds = given(options)?;
    // How often there was which difference, by its first words.
    let mut differences = BTreeMap::<String, u64>::new();
    while made < options.requests && differences.len() < options.differences_max {
        let calls = match &mut rounds {
            Some(rounds) => match rounds.pop() {
                Some(calls) => calls,
                None => break,
            },
            None => {
                let count = options.round.min(options.requests - made);
                let is_guarded = random.random_ratio(1, GUARDED);
                let calls = (0..count).map(|_| next(&mut random, methods, is_guarded));
                calls.collect()
            }
        };
        let mut played = calls.len();
        if let Some(difference) = stage.play(&calls).await? {
            played = difference.calls.min(calls.len());
            let count = differences.entry(difference.kind()).or_default();
            *count += 1;
            if *count == 1 {
                eprintln!(
                    "found a difference after {made} requests: {}",
                    difference.kind()
                );
                let calls = calls[..difference.calls].to_vec();
                let (calls, difference) = shrink::shrink(stage, methods, calls, difference).await;
                print!("{}", report(options, methods, &calls, &difference));
            }
        }
        stage.turn();
        for call in &calls[..played] {
            *counts.entry(call.method.clone()).or_default() += 1;
        }
        let before = made;
        made += played as u64;
        if before / 5000 != made / 5000 {
            eprintln!("{made} requests, {:.0?}", began.elapsed());
        }
    }
    if let Some(difference) = stage.finish().await? {
        differences.insert(difference.kind(), 1);
        print!("{}", report(options, methods, &[], &difference));
    }
    println!("{made} requests in {:.1?}", began.elapsed());
    for (method, count) in &counts {
        println!("  {count:>8}  {method}");
    }
    println!("refused:");
    for (message, count) in &stage.tally().refusals {
        println!("  {count:>8}  {message}");
    }
    println!("known differences:");
    for (reason, count) in &stage.tally().accepted {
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
fn given(options: &Options) -> Result<Option<Vec<Vec<Call>>>, String> {
    if options.calls.is_empty() {
        return Ok(None);
    }
    let calls: Result<Vec<_>, _> = options.calls.iter().map(|text| Call::parse(text)).collect();
    let times = options.members.unwrap_or(1).into();
    Ok(Some(vec![calls?; times]))
}

/// A random call, in the name of a user if authentication is on.
fn next(random: &mut SmallRng, methods: &BTreeMap<String, Method>, is_guarded: bool) -> Call {
    let (method, message) = Calls { random }.next();
    let message = Oddities { random }.apply(message, &methods[method].request);
    Call {
        method: method.to_owned(),
        message: Bytes::from(message),
        to: random.random_range(0..9),
        // The last of them has no token.
        by: is_guarded.then(|| [0, 0, 0, 1, 1, 2, 2, 3][random.random_range(0..8)]),
    }
}

/// What differs, as text, as bytes, and as the command that shows it again.
fn report(
    options: &Options,
    methods: &BTreeMap<String, Method>,
    calls: &[Call],
    difference: &Difference,
) -> String {
    let mut text = format!("DIFFERENCE: {}\n", difference.what);
    for told in &difference.told {
        text += &format!("  {}\n", shortened(told));
    }
    for call in calls {
        let request = &methods[&call.method].request;
        text += &format!(
            "{}@{} {}\n",
            call.method,
            call.to,
            shown(&call.message, request)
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
fn shortened(told: &str) -> String {
    const SHOWN_MAX: usize = 2000;
    match told.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{} ...", &told[..end]),
        None => told.to_owned(),
    }
}
