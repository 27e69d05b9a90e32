//! Runs one seed on madsim, in these steps:
//!
//! 1. Start the cluster, and run the client workload while injecting faults.
//! 2. Undo all faults.
//! 3. Wait until all members serve requests and have converged.
//! 4. Check the clients' history of requests and responses against the committed Raft log.
//! 5. Stop the clients, and check that the members release their resources.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use madsim::runtime::Handle;
use quorate_core::store::lease;
use quorate_net::rt::simulated as network;
use quorate_sim::engine::check::ledger::Committed;
use quorate_sim::engine::check::{Checked, Facts, Violation};
use quorate_sim::runtime::trace::TraceHash;
use quorate_sim_clients::checker::{CheckCounts, LogChecker};
use quorate_sim_clients::convergence::{self, ConvergenceTimeouts, MemberClient};
use quorate_sim_clients::history::{Call, Outcome};
use quorate_sim_clients::member_log::merge_committed;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, client_url};
use crate::faults::{Faults, set_delay};
use crate::features::Features;
use crate::member::Role;
use crate::options::Options;
use crate::timeline::Location;
use crate::wait::Wait;
use crate::world::{self, Hooks, World};
use crate::{backups, leaks, operator, peer_checks, workload};

/// The simulated time within which a healed cluster must converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

/// The polling interval while waiting for the cluster to converge.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The limit on the simulated time of a whole run.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// The result of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first property violation, or `None` if the run passed.
    pub violation: Option<Violation>,
    /// The hash of all events in the run. Repeating a run must give the same hash.
    pub hash: TraceHash,
    /// The number of trace events.
    pub events: u64,
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// The number of client requests, and the number of those that got a response.
    pub calls: (usize, usize),
    /// The number of watch responses that clients received.
    pub watched: usize,
    /// The number of times that each property defined by `quorate-sim` was checked.
    pub facts: Facts,
    /// The number of times that each additional property was checked. These are the properties that
    /// the `quorate-sim` crate does not define, and that `facts` therefore does not count.
    pub own: CheckCounts,
    /// The number of injected faults, by name.
    pub faults: BTreeMap<&'static str, u64>,
}

/// How much of its trace a run prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Quiet,
    Events,
    /// Also socket operations and WAL writes.
    Io,
}

/// Runs `seed` on the current thread. The thread must be new, because thread-local state from an
/// earlier run would affect the result.
pub(crate) fn run(seed: u64, options: Options, features: Features, output: Output) -> Report {
    let _sizes = quorate_core::primitives::sizes::vary(features.sizes);
    let mut config = madsim::Config::default();
    config.net.send_latency = options.delay.0..options.delay.1;
    let mut runtime = madsim::runtime::Runtime::with_seed_and_config(seed, config);
    runtime.set_time_limit(RUN_TIMEOUT);
    runtime.block_on(async move {
        World::begin(
            seed,
            options.clone(),
            features.clone(),
            output != Output::Quiet,
        );
        world::with(|world| world.prints_io = output == Output::Io);
        network::observe(Box::new(Hooks));
        quorate_server::simulated::direct(Box::new(Hooks));
        world::note(|| format!("{options:?} {features:?}"));
        let mut checks = RunChecks::default();
        let result = run_phases(seed, &options, &mut checks).await;
        if let Err(mut violation) = result {
            if let Some(call) = &checks.blamed {
                attribute(&mut violation, call);
            }
            world::violated(violation);
        }
        report(checks)
    })
}

#[derive(Default)]
struct RunChecks {
    facts: Facts,
    own: CheckCounts,
    /// The call that the last check of the history has rejected.
    blamed: Option<Call>,
}

/// Names the client, the member and the time of `call` in the evidence of `violation`.
fn attribute(violation: &mut Violation, call: &Call) {
    world::with(|world| {
        if world.violation().is_none() {
            let (client, call_text) = (Location::of_client(call.client), world.describe_call(call));
            violation.detail = format!("{client}: {call_text}: {}", violation.detail);
            world.subject.client = Some(client);
            world.violated_ns = Some(call.returned);
        }
    });
}

async fn run_phases(seed: u64, options: &Options, checks: &mut RunChecks) -> Checked {
    let mut cluster = Cluster::start();
    workload::start(&mut cluster);
    set_delay(options.delay.0, options.delay.1);
    let plan = world::with(|world| world.features.plan.clone());
    let mut faults = Faults::new(seed, options.clone(), plan);
    faults.inject(&mut cluster).await;
    world::note(|| "the workload stops, and all faults heal".to_owned());
    world::with(|world| {
        world.witness.stop();
        world.healed_at = Some(world.now());
    });
    // Data that a slow link has delayed still blocks its connection.
    let delay = world::with(|it| it.delayed_until.saturating_sub(it.now()));
    let timeouts = ConvergenceTimeouts {
        deadline: Instant::now() + delay + CONVERGENCE_TIMEOUT,
        look: POLL_INTERVAL,
        rest: Duration::from_millis(500),
    };
    while !faults.heal(&mut cluster) && world::with(|world| world.violation().is_none()) {
        timeouts.check(|| {
            world::blame(Wait::Shutdown);
            "a member did not finish shutting down".to_owned()
        })?;
        sleep(POLL_INTERVAL).await;
    }
    let clients = cluster.client_nodes();
    let settle = async {
        if converge(options, &timeouts, checks).await? {
            check_requests(options);
            clients.iter().for_each(|it| Handle::current().kill(*it));
            leaks::check().await;
        }
        Ok(())
    };
    // Members can still exit, for example to rejoin.
    let supervise = async {
        while world::with(|world| world.violation().is_none()) {
            faults.heal(&mut cluster);
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = supervise => Ok(()),
        result = settle => result,
    }
}

fn check_requests(options: &Options) {
    let grace = Duration::from_millis(150) + 2 * options.write_latency();
    let verdicts: Vec<_> = world::with(|world| {
        let calls = &world.witness.history().calls;
        calls
            .iter()
            .filter_map(|it| world.requests.check(it, grace))
            .collect()
    });
    for (property, verdict) in verdicts {
        world::check(property, verdict);
    }
}

/// Waits for the members to converge, and checks them. Returns `false` if they have no quorum left.
async fn converge(
    options: &Options,
    timeouts: &ConvergenceTimeouts,
    checks: &mut RunChecks,
) -> Checked<bool> {
    while !world::with(|world| operator::is_done(world)) {
        if Instant::now() >= timeouts.deadline && world::with(|world| operator::is_stranded(world))
        {
            world::with(|world| world.count("exempt: convergence, without a quorum"));
            return Ok(false);
        }
        timeouts.check(|| {
            let members = world::with(|world| operator::describe_members(world));
            format!("the members did not agree on the intended membership after all faults healed: {members}")
        })?;
        sleep(POLL_INTERVAL).await;
    }
    while world::with(|world| world.busy_clients > 0) {
        timeouts
            .check(|| "a client still waits for a response after all faults healed".to_owned())?;
        sleep(POLL_INTERVAL).await;
    }
    let members: Vec<_> = world::with(|world| {
        let member = |machine| MemberClient {
            name: format!("m{machine}"),
            client: world
                .witness
                .client(&[client_url(machine)], Duration::from_secs(5)),
        };
        world
            .machines_with(Role::Voter)
            .into_iter()
            .map(member)
            .collect()
    });
    // A token that is not used expires, and each login is a Raft entry that delays convergence.
    let use_tokens = join_all(members.iter().map(async |it| {
        while world::with(|world| world.features.auth) {
            let _ = it.client.status().await;
            sleep(timeouts.rest).await;
        }
        std::future::pending::<()>().await;
    }));
    tokio::select! {
        biased;
        result = check_members(options, &members, timeouts, checks) => result.map(|()| true),
        _ = use_tokens => unreachable!("it never completes"),
    }
}

/// Waits for `members` to converge, and checks their final state.
async fn check_members(
    options: &Options,
    members: &[MemberClient],
    timeouts: &ConvergenceTimeouts,
    checks: &mut RunChecks,
) -> Checked {
    let mut deadline = timeouts.deadline;
    if world::with(|world| world.features.probes) {
        convergence::wait_for_convergence(members, timeouts).await?;
        let converged_at = Instant::now();
        peer_checks::check(timeouts).await?;
        workload::acceptance::check(members, timeouts).await?;
        // These checks keep writing, so the members cannot converge again until they end.
        deadline += converged_at.elapsed();
    }
    let timeouts = &ConvergenceTimeouts {
        deadline,
        ..*timeouts
    };
    loop {
        let applied = convergence::wait_for_convergence(members, timeouts).await?;
        let result = check_history(options, members, applied, timeouts, checks).await;
        // A request that a partition has delayed can commit during the checks.
        let is_final = convergence::max_commit_index(members).await == applied;
        if result.is_ok() || is_final || Instant::now() >= timeouts.deadline {
            return result;
        }
    }
}

/// Checks the members, the clients' history and the backup against the log up to `applied`.
async fn check_history(
    options: &Options,
    members: &[MemberClient],
    applied: u64,
    timeouts: &ConvergenceTimeouts,
    checks: &mut RunChecks,
) -> Checked {
    let recorder = world::with(|world| Arc::clone(&world.witness));
    let lease = lease::Config::new(options.heartbeat, options.election_ticks, false);
    let mut checker = world::with(|world| {
        let mut logs = world.logs.clone();
        for (id, log) in &mut logs {
            if !world
                .members
                .iter()
                .any(|it| it.role == Role::Voter && it.id() == Some(*id))
            {
                log.discard_uncommitted();
            }
        }
        let entries = merge_committed(&logs, applied)?;
        let written = |it: &Committed| {
            let at = (it.entry.term, it.entry.index);
            world.first_written.get(&at).copied()
        };
        Checked::Ok(LogChecker::new(entries, written, lease.ttl_min))
    })?;
    let verdict = convergence::check_final_state(&mut checker, members, &recorder, timeouts).await;
    let blamed = checker
        .blamed
        .map(|it| recorder.history().calls[it].clone());
    checks.facts = checker.facts;
    checks.own = checker.own;
    checks.blamed = blamed;
    verdict?;
    backups::check(checker.ledger.model()).await
}

fn report(mut checks: RunChecks) -> Report {
    world::with(|world| {
        checks.own.0.extend(&world.checks);
        let history = world.witness.history();
        let calls = &history.calls;
        let answered = calls
            .iter()
            .filter(|call| matches!(call.outcome, Outcome::Answered(_)));
        Report {
            violation: world.violation().cloned(),
            hash: world.trace.hash(),
            events: world.trace.events(),
            simulated: Duration::from_nanos(world.now_ns()),
            calls: (calls.len(), answered.count()),
            watched: history.watches.iter().map(|it| it.responses.len()).sum(),
            facts: checks.facts,
            own: checks.own,
            faults: world.faults.clone(),
        }
    })
}
