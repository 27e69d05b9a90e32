//! One run: a cluster of processes lives through a time of load and faults, is healed, and then judged.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::lease;
use quorate_core::types::MemberId;
use quorate_sim::check::ledger::Committed;
use quorate_sim::check::{Facts, Violation};
use quorate_sim::history::{Compared, Fault, History};
use quorate_sim_clients::appended::{Appended, committed};
use quorate_sim_clients::ending::{self, Asked, Patience};
use quorate_sim_clients::history::Outcome;
use quorate_sim_clients::judge::{Judge, Own};
use quorate_sim_clients::witness::{Witness, client_of};
use quorate_sim_clients::{callers, outside, tenants, watchers};
use tokio::task::{AbortHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

use super::doable::Doable;
use super::faults::Faults;
use super::journal::{Journal, Note};
use super::sight::Eyes;
use crate::cluster::Cluster;
use crate::logs;
use crate::network::Network;
use crate::operator;
use crate::patience::{PATIENCE, until};
use crate::server::Server;

/// Between two looks at what is due.
const STEP: Duration = Duration::from_millis(10);
/// How long a client waits for an answer.
const CALL_MAX: Duration = Duration::from_secs(3);
/// How long members must have been at rest.
const REST: Duration = Duration::from_millis(400);
/// The numbers of clients begin here, by what they do; callers have those before.
const TENANTS: u64 = 200;
const HOLDERS: u64 = 300;
const WATCHERS: u64 = 400;
const OBSERVER: u64 = 500;

/// What is to be run.
#[derive(Clone, Debug)]
pub struct Order {
    /// The seed.
    pub seed: u64,
    /// The scenario, as it is run here.
    pub doable: Doable,
    /// The server's program.
    pub binary: PathBuf,
    /// Load and faults go on no longer.
    pub safety_max: Option<Duration>,
    /// Where members keep data and logs; it is there, and empty.
    pub directory: PathBuf,
}

/// What a run came to.
pub struct Ran {
    /// What does not hold.
    pub violation: Option<Violation>,
    /// What clients saw, as it is judged from outside.
    pub history: History,
    /// What was compared there.
    pub compared: Option<Compared>,
    /// Calls of clients, and those that were answered.
    pub calls: (usize, usize),
    /// Responses of watches.
    pub watched: usize,
    /// Facts of the checkers of the simulation.
    pub facts: Facts,
    /// Facts of the other checkers.
    pub own: Own,
    /// Faults that hit a member, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    pub(super) notes: Vec<Note>,
    pub(super) seen: quorate_sim_clients::history::History,
    pub(super) judge: Option<Judge>,
}

/// Runs a scenario on a network of its own, which this process is in.
pub async fn run(order: &Order) -> Result<Ran, String> {
    LocalSet::new().run_until(live(order)).await
}

/// Tasks that end with the run.
struct Tasks(Vec<AbortHandle>);

impl Tasks {
    fn start(&mut self, task: impl Future<Output = ()> + 'static) {
        self.0.push(spawn_local(task).abort_handle());
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

async fn live(order: &Order) -> Result<Ran, String> {
    let Doable { options, crowd, .. } = &order.doable;
    let network = Network::new()?;
    network.set_seed(order.seed);
    let server = Server::new(&order.binary, &order.doable.flags())?;
    let members = options.members as usize;
    let quality = order.doable.quality();
    let mut cluster = Cluster::new(&network, server, &order.directory, members, quality)?;
    let fills = |fault: &quorate_sim::plan::Fault| fault.kind.name() == "full-disk";
    if options.plan.iter().any(fills) {
        cluster.limit_disks()?;
    }
    cluster.found()?;
    let urls: Vec<_> = (0..members)
        .map(|place| cluster.client_url(place))
        .collect();
    for (place, url) in urls.iter().enumerate() {
        let what = format!("waiting for {} to serve requests", cluster.name(place));
        until(&what, async || match cluster.ended(place) {
            Some(why) => Ok(Err(why)),
            None => operator::read(url).await.map(Ok),
        })
        .await??;
    }

    let witness = Arc::new(Witness::new(order.seed, urls.clone(), CALL_MAX, |_| {}));
    let journal = Rc::new(Journal::new(Arc::clone(&witness)));
    let cluster = Rc::new(RefCell::new(cluster));
    let eyes = Rc::new(Eyes::new(members));
    let mut tasks = Tasks(Vec::new());
    for place in 0..members {
        let (eyes, journal) = (Rc::clone(&eyes), Rc::clone(&journal));
        tasks.start(eyes.watch(Rc::clone(&cluster), journal, place));
    }
    let crowd = Arc::new(crowd.clone());
    // They end by themselves: an operation that is under way belongs to the history.
    let mut clients = Vec::new();
    for (number, mix) in (1..).zip(crowd.callers.iter().copied()) {
        let (witness, crowd) = (Arc::clone(&witness), Arc::clone(&crowd));
        clients.push(spawn_local(callers::call(witness, crowd, number, mix)));
    }
    for number in 0..crowd.tenants {
        let (witness, crowd) = (Arc::clone(&witness), Arc::clone(&crowd));
        clients.push(spawn_local(tenants::hold_leases(
            witness,
            crowd,
            number + TENANTS,
        )));
    }
    for (number, work) in (HOLDERS..).zip(crowd.holders.iter().copied()) {
        let witness = Arc::clone(&witness);
        clients.push(spawn_local(tenants::hold_lock(witness, work, number)));
    }
    for (number, start) in (WATCHERS..).zip(crowd.watchers.iter().copied()) {
        tasks.start(watchers::watch(Arc::clone(&witness), start, number));
    }
    // What it hears, and when, tells when something was done at the latest.
    tasks.start(watchers::watch_everything(Arc::clone(&witness), OBSERVER));

    let mut faults = Faults::new(
        order.seed,
        options,
        Rc::clone(&cluster),
        Rc::clone(&journal),
        eyes,
    );
    let safety = Duration::from_nanos(options.safety_ns);
    let safety = order.safety_max.map_or(safety, |most| safety.min(most));
    let mut lived = rage(&mut faults, safety).await;
    if options.final_power_loss && lived.is_ok() {
        faults.lose_all_power(safety);
    }
    if lived.is_ok() {
        lived = faults.heal().await;
    }
    witness.end();
    for client in clients {
        client.await.map_err(|error| error.to_string())?;
    }
    let mut judge = None;
    if lived.is_ok() {
        lived = end(order, &witness, &cluster, &mut faults, &mut judge).await;
    }
    drop(tasks);
    let seen = witness.history().clone();
    let history = outside::history(&seen.calls);
    let (compared, contradiction) = match history.judge() {
        Ok(compared) => (Some(compared), None),
        // Too much is unknown to tell; the log's judge has told.
        Err(Fault::GaveUp { .. }) => (None, None),
        Err(fault) => (None, Some(explain(&history, &fault))),
    };
    let answered = (seen.calls.iter()).filter(|it| matches!(it.outcome, Outcome::Answered(_)));
    Ok(Ran {
        violation: lived.err().or(contradiction),
        compared,
        history,
        calls: (seen.calls.len(), answered.count()),
        watched: seen.watches.iter().map(|it| it.responses.len()).sum(),
        facts: judge
            .as_ref()
            .map_or_else(Facts::new, |judge: &Judge| judge.facts.clone()),
        own: judge
            .as_ref()
            .map_or_else(Own::default, |judge| judge.own.clone()),
        faults: std::mem::take(&mut faults.counts),
        notes: journal.take(),
        seen,
        judge,
    })
}

/// Lets things go wrong for a time.
async fn rage(faults: &mut Faults, safety: Duration) -> Result<(), Violation> {
    let begun = Instant::now();
    while begun.elapsed() < safety {
        faults.step(begun.elapsed()).await?;
        sleep(STEP).await;
    }
    Ok(())
}

/// Everything is healed and clients have ended: members must come to rest, and what was seen must follow from
/// their logs.
async fn end(
    order: &Order,
    witness: &Witness,
    cluster: &RefCell<Cluster>,
    faults: &mut Faults,
    judged: &mut Option<Judge>,
) -> Result<(), Violation> {
    let patience = Patience {
        deadline: Instant::now() + PATIENCE,
        look: Duration::from_millis(100),
        rest: REST,
    };
    let asked = |place| {
        let cluster = cluster.borrow();
        Asked {
            name: cluster.name(place).to_owned(),
            client: client_of(&cluster.client_url(place), Duration::from_secs(5)),
        }
    };
    let size = cluster.borrow().size();
    let members: Vec<_> = (0..size).map(asked).collect();
    loop {
        let applied = {
            let settling = ending::settle(&members, &patience);
            tokio::pin!(settling);
            loop {
                tokio::select! {
                    settled = &mut settling => break settled?,
                    () = sleep(STEP * 10) => faults.look_again(Duration::ZERO)?,
                }
            }
        };
        let judge = judged.insert(read_logs(order, witness, &cluster.borrow(), applied)?);
        let verdict = ending::judge(judge, &members, witness, &patience).await;
        // What was under way when a way was cut may arrive seconds after it is whole again.
        if ending::newest_index(&members).await <= applied || Instant::now() >= patience.deadline {
            return verdict;
        }
    }
}

/// The judge of what the members' logs hold up to an index that all have applied.
fn read_logs(
    order: &Order,
    witness: &Witness,
    cluster: &Cluster,
    applied: u64,
) -> Result<Judge, Violation> {
    let read = |place: usize| {
        let entries = logs::read(cluster.data(place));
        let entries = entries.map_err(|error| Violation::new("durable.recovered", error))?;
        Ok((MemberId(place as u64 + 1), Appended::of_log(entries)))
    };
    let logs = (0..cluster.size())
        .map(read)
        .collect::<Result<BTreeMap<_, _>, _>>()?;
    let entries = committed(&logs, applied)?;
    let heard = first_heard(witness);
    // An entry that changed nothing is never heard of.
    let before = Cell::new(1);
    let appended = |it: &Committed| {
        let is_heard = before.replace(it.revision) < it.revision;
        heard.get(&it.revision).copied().filter(|_| is_heard)
    };
    let options = &order.doable.options;
    let lease = lease::Config::new(options.tick, options.election_ticks, false);
    Ok(Judge::new(entries, appended, lease.ttl_min))
}

/// When the first watcher heard of each revision.
fn first_heard(witness: &Witness) -> BTreeMap<i64, u64> {
    let mut heard: BTreeMap<i64, u64> = BTreeMap::new();
    for watched in &witness.history().watches {
        for (at_ns, response) in &watched.responses {
            for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                let first = heard.entry(kv.mod_revision).or_insert(*at_ns);
                *first = (*first).min(*at_ns);
            }
        }
    }
    heard
}

/// What is wrong with a history, with the operations that it is about.
fn explain(history: &History, fault: &Fault) -> Violation {
    let operation = match fault {
        Fault::Violation { operation, .. }
        | Fault::Malformed { operation, .. }
        | Fault::GaveUp { operation } => *operation,
    };
    let detail = format!("{fault}: {:?}", history.0[operation]);
    Violation::new("linearizable.history", detail)
}
