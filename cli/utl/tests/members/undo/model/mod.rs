//! Checks `undo` against a model, with random histories on a real member.
//!
//! A relay shows the test each write of the command. Between any two, other clients can act, and
//! the command can be interrupted. Whatever happens, the writes are a subset of the plan, and the
//! exit status tells whether all were made.

mod relay;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::subsequence;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Member, requests};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use super::{compact, ctl, quoratectl, revision, state};
use crate::restore_member;

const FLAGS: [&str; 4] = [
    "--overwrite",
    "--delete-new",
    "--with-leases",
    "--make-permanent",
];
const LARGE_VALUE_BYTES: usize = 8000;

/// The value and lease of each key.
type State = BTreeMap<String, (String, i64)>;

/// A request of another client.
#[derive(Clone, Debug)]
enum Operation {
    Put {
        key: String,
        lease: i64,
        is_large: bool,
    },
    Delete(String),
    DeletePrefix,
    Revoke(i64),
    Compact,
}

#[derive(Clone, Copy, Debug)]
enum Interruption {
    Kill,
    FailBeforeWrite,
    FailAfterWrite,
}

#[derive(Clone, Debug)]
struct Case {
    good: Vec<Operation>,
    mistake: Vec<Operation>,
    flags: Vec<&'static str>,
    has_small_quota: bool,
    /// Whether the cluster is restored to the good state after the plan was saved.
    is_restored: bool,
    after_plan: Vec<Operation>,
    /// The requests that precede the command's writes with these numbers.
    concurrent: BTreeMap<usize, Operation>,
    interruption: Option<(usize, Interruption)>,
    before_resuming: Vec<Operation>,
}

fn put() -> impl Strategy<Value = Operation> {
    let plain = (
        "/(app/[a-h]|other)",
        prop_oneof![4 => Just(0), 1 => 1..4_i64],
    );
    let lock = (1..4_i64).prop_map(|lease| (format!("/app/lock/{lease}"), lease));
    let keys = prop_oneof![5 => plain, 1 => lock];
    (keys, any::<bool>()).prop_map(|((key, lease), is_large)| Operation::Put {
        key,
        lease,
        is_large,
    })
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        4 => put(),
        3 => "/(app/[a-h]|app/lock/[1-3]|other)".prop_map(Operation::Delete),
        1 => Just(Operation::DeletePrefix),
        2 => (1..4_i64).prop_map(Operation::Revoke),
        1 => Just(Operation::Compact),
    ]
}

prop_compose! {
    fn case()(
        good in vec(put(), 6..16),
        deletes_prefix in prop::bool::weighted(0.7),
        later in vec(operation(), 0..6),
        flags in subsequence(FLAGS.to_vec(), 0..=4),
        has_small_quota in prop::bool::weighted(0.3),
        is_restored in prop::bool::weighted(0.15),
        after_plan in vec(operation(), 0..4),
        concurrent in btree_map(0..6_usize, operation(), 0..3),
        interruption in prop::option::of((0..5_usize, prop_oneof![
            Just(Interruption::Kill),
            Just(Interruption::FailBeforeWrite),
            Just(Interruption::FailAfterWrite),
        ])),
        before_resuming in vec(operation(), 0..3),
    ) -> Case {
        let deletion = deletes_prefix.then_some(Operation::DeletePrefix);
        let mistake = deletion.into_iter().chain(later).collect();
        Case {
            good, mistake, flags, has_small_quota, is_restored, after_plan, concurrent,
            interruption, before_resuming,
        }
    }
}

/// The member, and the model of what `undo` may do to it.
struct World {
    member: Member,
    case: Case,
    /// The state after the latest request.
    state: State,
    /// The state in which the plan was made.
    planned_in: State,
    planned_at: i64,
    /// The planned result for each key to write.
    plan: BTreeMap<String, Option<(String, i64)>>,
    /// The planned keys that have had their planned result.
    made: BTreeSet<String>,
    /// Whether another client may have prevented a planned write.
    is_disturbed: bool,
    /// The keys that another client has deleted between two runs, and since the latest compaction.
    deleted: BTreeSet<String>,
    /// The keys that the command has written. It must never write them again.
    written: BTreeSet<String>,
    requests: usize,
    writes: usize,
    /// The number of runs that were interrupted.
    run: usize,
    process: Option<Pid>,
    is_interrupted: bool,
    violations: Vec<String>,
}

impl World {
    fn new(case: Case) -> Self {
        Self {
            member: Member::single().with_args(&["--unsafe-no-fsync"]).started(),
            case,
            state: State::new(),
            planned_in: State::new(),
            planned_at: i64::MAX,
            plan: BTreeMap::new(),
            made: BTreeSet::new(),
            is_disturbed: false,
            deleted: BTreeSet::new(),
            written: BTreeSet::new(),
            requests: 0,
            writes: 0,
            run: 0,
            process: None,
            is_interrupted: false,
            violations: Vec::new(),
        }
    }

    async fn execute_all(&mut self, operations: Vec<Operation>) {
        for operation in operations {
            self.execute(operation).await;
        }
    }

    async fn execute(&mut self, operation: Operation) {
        let mut kv = self.member.kv();
        self.requests += 1;
        match operation {
            Operation::Put {
                key,
                lease,
                is_large,
            } => {
                // Only the history before the plan may use up the small quota.
                let is_large = is_large && self.plan.is_empty();
                let padding = "x".repeat(if is_large { LARGE_VALUE_BYTES } else { 0 });
                let put = requests::put(&key, format!("{}{padding}", self.requests));
                // The lease may have been revoked.
                let _ = kv.put(pb::PutRequest { lease, ..put }).await;
            }
            Operation::Delete(key) => drop(kv.delete_range(requests::delete(&key, "")).await),
            Operation::DeletePrefix => {
                drop(kv.delete_range(requests::delete("/app/", "/app0")).await);
            }
            Operation::Revoke(id) => {
                let request = pb::LeaseRevokeRequest { id };
                let _ = self.member.lease().lease_revoke(request).await;
                self.is_disturbed |= self.plan.values().flatten().any(|it| it.1 == id);
            }
            Operation::Compact => {
                compact(&self.member).await;
                self.deleted.clear();
            }
        }
        // A restored cluster reuses revisions, so its first deletions seem older than the plan.
        let is_after_plan = revision(&self.member).await > self.planned_at;
        for (key, result) in self.observe().await {
            self.is_disturbed |= self.plan.contains_key(&key);
            if result.is_none() && self.process.is_none() && is_after_plan {
                self.deleted.insert(key);
            }
        }
    }

    /// Returns the keys that have changed since the last call.
    async fn observe(&mut self) -> BTreeMap<String, Option<(String, i64)>> {
        let before = std::mem::replace(&mut self.state, state(&self.member).await);
        let plan = self.plan.iter();
        let made = plan.filter(|(key, result)| self.state.get(*key) == result.as_ref());
        self.made.extend(made.map(|(key, _)| key.clone()));
        let keys = before.keys().chain(self.state.keys());
        let changed = keys.filter(|key| before.get(*key) != self.state.get(*key));
        let results = changed.map(|key| (key.clone(), self.state.get(key).cloned()));
        results.collect()
    }

    /// Returns whether the write may proceed.
    async fn before_write(&mut self) -> bool {
        if self.is_interrupted {
            return false;
        }
        if let Some(operation) = self.case.concurrent.remove(&self.writes) {
            self.execute(operation).await;
        }
        match self.case.interruption {
            Some((at, Interruption::Kill)) if at == self.writes => {
                kill_process(self.process.unwrap(), Signal::KILL).unwrap();
                self.interrupt();
            }
            Some((at, Interruption::FailBeforeWrite)) if at == self.writes => self.interrupt(),
            _ => {}
        }
        !self.is_interrupted
    }

    /// Checks the write, and returns whether its response may be sent.
    async fn after_write(&mut self) -> bool {
        let before = self.state.clone();
        for (key, result) in self.observe().await {
            let violation = if self.plan.get(&key) != Some(&result) {
                "was not written as planned"
            } else if before.get(&key) != self.planned_in.get(&key) {
                "lost another client's write"
            } else if self.deleted.contains(&key) {
                "returned after another client had deleted it"
            } else if !self.written.insert(key.clone()) {
                "was written twice"
            } else {
                continue;
            };
            self.violations.push(format!("{key} {violation}"));
        }
        if matches!(self.case.interruption, Some((at, Interruption::FailAfterWrite)) if at == self.writes)
        {
            self.interrupt();
        }
        self.writes += 1;
        !self.is_interrupted
    }

    fn interrupt(&mut self) {
        self.is_interrupted = true;
        self.case.interruption = None;
    }

    /// Returns the writes that the flags ask for, given the `good` state.
    async fn expected_plan(&self, good: &State) -> BTreeMap<String, Option<(String, i64)>> {
        let leases = self
            .member
            .lease()
            .lease_leases(pb::LeaseLeasesRequest {})
            .await;
        let leases = leases.unwrap().into_inner().leases;
        let is_gone = |id: i64| id != 0 && leases.iter().all(|it| it.id != id);
        let [overwrite, delete_new, with_leases, make_permanent] =
            FLAGS.map(|flag| self.case.flags.contains(&flag));
        let mut plan = BTreeMap::new();
        for key in good.keys().chain(self.state.keys()) {
            let (mut past, current) = (good.get(key).cloned(), self.state.get(key));
            let lost_lease = past.as_mut().filter(|past| is_gone(past.1));
            let is_permanent = lost_lease.map(|past| past.1 = 0).is_some();
            let is_allowed = match (&past, current) {
                (Some(_), None) => true,
                (Some(_), Some(_)) => overwrite,
                (None, _) => delete_new,
            };
            let has_lease = past.iter().chain(current).any(|it| it.1 != 0);
            if key.starts_with("/app/")
                && past.as_ref() != current
                && is_allowed
                && (with_leases || !has_lease)
                && (make_permanent || !is_permanent)
            {
                plan.insert(key.clone(), past);
            }
        }
        plan
    }

    /// Sets up the history, and saves a plan that agrees with the model in `directory`.
    async fn prepare(&mut self, directory: &TempDir) {
        let [snapshot, file] = ["snapshot", "plan"].map(|name| directory.path().join(name));
        let (snapshot, file) = (snapshot.to_str().unwrap(), file.display());
        for lease in 1..4 {
            self.member.grant_lease(lease).await;
        }
        self.execute_all(self.case.good.clone()).await;
        let (good, good_revision) = (self.state.clone(), revision(&self.member).await);
        ctl(&self.member, &format!("snapshot save {snapshot}"), 0);
        self.execute_all(self.case.mistake.clone()).await;

        let is_compacted = |it: &Operation| matches!(it, Operation::Compact);
        let source = match self.case.mistake.iter().any(is_compacted) {
            true => format!("--backup {snapshot}"),
            false => format!("--rev {good_revision}"),
        };
        let source = format!(
            "{source} --unchanged-since {}",
            revision(&self.member).await
        );
        let undo = format!("undo /app/ --prefix {source} --save-plan {file} -w json");
        let undo = [&[undo.as_str()], &self.case.flags[..]].concat().join(" ");
        let listed = listed_writes(&ctl(&self.member, &undo, 0));
        self.plan = self.expected_plan(&good).await;
        self.planned_in = self.state.clone();
        self.planned_at = revision(&self.member).await;
        assert_eq!(listed, BTreeSet::from_iter(self.plan.keys().cloned()));

        if self.case.is_restored {
            self.member.kill();
            self.member.wipe().unwrap();
            let member = std::slice::from_ref(&self.member);
            restore_member(&["snapshot", "restore", snapshot], member, 0);
            self.member.start();
            self.is_disturbed = true;
            self.observe().await;
        }
        if self.case.has_small_quota {
            let quota = self.member.status().await.db_size as usize + 2 * LARGE_VALUE_BYTES;
            self.member.terminate();
            self.member
                .args
                .push(format!("--quota-backend-bytes={quota}"));
            self.member.start();
        }
    }
}

/// Returns the keys to write in the JSON output of a plan.
fn listed_writes(output: &str) -> BTreeSet<String> {
    let lines = output
        .lines()
        .filter_map(|it| serde_json::from_str(it).ok());
    let is_write = |line: &Value| {
        line["action"]
            .as_str()
            .is_some_and(|it| !it.starts_with("skip"))
    };
    let key = |line: Value| STANDARD.decode(line["key"].as_str().unwrap()).unwrap();
    let keys = lines.filter(is_write).map(key);
    keys.map(|key| String::from_utf8(key).unwrap()).collect()
}

/// Applies the saved plan through a relay. Returns the exit code and the error output.
async fn apply(world: &Arc<Mutex<World>>, directory: &TempDir) -> (Option<i32>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut locked = world.lock().await;
    let channel = locked.member.channel();
    tokio::spawn(relay::serve(
        listener,
        channel,
        Arc::clone(world),
        locked.run,
    ));
    let mut command = quoratectl(&address, "undo --plan plan --yes");
    command.current_dir(directory).stdout(Stdio::null());
    let process = command.stderr(Stdio::piped()).spawn().unwrap();
    locked.process = Some(Pid::from_child(&process));
    drop(locked);
    let output = tokio::task::spawn_blocking(move || process.wait_with_output());
    let output = output.await.unwrap().unwrap();
    world.lock().await.process = None;
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

async fn check(case: Case) {
    let directory = TempDir::new().unwrap();
    let mut world = World::new(case.clone());
    world.prepare(&directory).await;
    world.execute_all(case.after_plan).await;
    let shared = Arc::new(Mutex::new(world));
    // An interruption and a lack of space each take one further run.
    for _ in 0..3 {
        let (code, error) = apply(&shared, &directory).await;
        let mut world = shared.lock().await;
        assert_eq!(world.violations, [""; 0]);
        assert_eq!(world.member.alarms().await, []);
        if world.is_interrupted {
            assert_ne!(code, Some(0));
            world.execute_all(case.before_resuming.clone()).await;
            // A killed command's remaining requests must not count as the next run's.
            world.run += 1;
            world.is_interrupted = false;
        } else if error.contains("does not fit") {
            assert!(case.has_small_quota, "{error}");
            world.member.terminate();
            world.member.args.pop();
            world.member.start();
        } else {
            let is_complete = world.made.len() == world.plan.len();
            assert!(code == Some(1) || is_complete, "{code:?} {:?}", world.made);
            // A compaction can hide the outcome of the writes that an interruption has cut off.
            let is_in_doubt = world.run > 0
                && case
                    .before_resuming
                    .iter()
                    .any(|it| matches!(it, Operation::Compact))
                && error.contains("The plan keeps the skipped values");
            assert!(
                code == Some(0) || world.is_disturbed || is_in_doubt,
                "{error}"
            );
            return;
        }
    }
    panic!("the undo does not end");
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_not_repeated_after_a_deletion_and_a_compaction() {
    let put = |key: &str| Operation::Put {
        key: key.to_owned(),
        lease: 0,
        is_large: false,
    };
    check(Case {
        good: vec![put("/app/a")],
        mistake: vec![Operation::DeletePrefix],
        flags: Vec::new(),
        has_small_quota: false,
        is_restored: false,
        after_plan: Vec::new(),
        concurrent: BTreeMap::new(),
        interruption: Some((0, Interruption::FailAfterWrite)),
        before_resuming: vec![Operation::DeletePrefix, Operation::Compact],
    })
    .await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 100, ..ProptestConfig::default() })]

    #[test]
    fn the_writes_are_a_subset_of_the_plan_and_the_exit_status_tells_whether_all_were_made(
        case in case(),
    ) {
        tokio::runtime::Runtime::new().unwrap().block_on(check(case));
    }
}
