//! Integration tests of `quorate_sim::embedded`, which runs a simulated cluster inside a test. They
//! cover its public API and its failure reports.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim::embedded::{self, Client, Cluster, Error, Options};

const SECOND: Duration = Duration::from_secs(1);

fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, Options::default());
    assert!(cluster.run_until(30 * SECOND, |cluster| cluster.leader().is_some()));
    cluster
}

/// Runs `task` with a new client until it completes.
fn with_client<T: 'static>(
    cluster: &mut Cluster,
    task: impl AsyncFnOnce(Client) -> T + 'static,
) -> T {
    let client = cluster.client();
    cluster.block_on(async move { task(client).await })
}

fn power_cycle(cluster: &mut Cluster) {
    (0..3).for_each(|member| cluster.lose_power(member));
    (0..3).for_each(|member| cluster.restart(member));
}

#[test]
fn acknowledged_writes_survive_cluster_wide_power_loss() {
    for seed in 0..10 {
        let mut cluster = cluster(seed);
        with_client(&mut cluster, async |client| {
            for number in 0..50 {
                let put = client.put(format!("k{number}"), vec![b'v'; 4000]);
                put.await.unwrap();
            }
        });
        power_cycle(&mut cluster);
        with_client(&mut cluster, async move |client| {
            for number in 0..50 {
                let kept = client.get(format!("k{number}")).await.unwrap();
                assert!(kept.is_some(), "seed {seed}");
            }
        });
    }
}

#[test]
fn members_restart_from_a_purged_wal() {
    for seed in 0..3 {
        let mut cluster = cluster(seed);
        for writer in 0..8 {
            let client = cluster.client();
            cluster.spawn(async move {
                loop {
                    // Puts are expected to fail while the members are powered off.
                    let _ = client.put(format!("k{writer}"), vec![b'v'; 8000]).await;
                }
            });
        }
        for _ in 0..4 {
            cluster.run_for(SECOND);
            power_cycle(&mut cluster);
        }
        let end = cluster.now() + 30 * SECOND;
        assert!(cluster.run_until(end, |cluster| cluster.leader().is_some()));
    }
}

#[test]
fn majority_serves_requests_when_the_leader_is_partitioned() {
    let mut cluster = cluster(1);
    let leader = cluster.leader().unwrap();
    cluster.partition(&[leader]);
    let moved = cluster.run_until(60 * SECOND, |cluster| {
        cluster.leader().is_some_and(|other| other != leader)
    });
    assert!(moved, "the majority elects a new leader");
    let client = cluster.client();
    let written = cluster.block_on(async move {
        // The client may start at the isolated member, but eventually fails over to the majority.
        let mut written = client.put("k", "v").await;
        while written.is_err() {
            written = client.put("k", "v").await;
        }
        written
    });
    assert!(written.is_ok());
    cluster.heal();
    let read = with_client(&mut cluster, async |client| client.get("k").await);
    assert!(read.unwrap().is_some());
}

#[test]
fn watch_delivers_each_event_once_across_crashes() {
    for seed in 0..10 {
        let mut cluster = cluster(seed);
        let (writer, reader) = (cluster.client(), cluster.client());
        let received = Rc::new(RefCell::new(Vec::new()));
        let task_received = Rc::clone(&received);
        cluster.spawn(async move {
            let mut watch = reader.watch("k", "l", 1);
            loop {
                let kv = watch.next().await.kv.unwrap();
                task_received.borrow_mut().push(kv.mod_revision);
            }
        });
        cluster.inject_crashes(SECOND);
        let last = cluster.block_on(async move {
            let mut last = 0;
            for number in 0..60 {
                if let Ok(revision) = writer.put(format!("k{number}"), "v").await {
                    last = revision;
                }
                writer.sleep(Duration::from_millis(50)).await;
            }
            last
        });
        let end = cluster.now() + 60 * SECOND;
        let all = cluster.run_until(end, |_| received.borrow().last() >= Some(&last));
        let received = received.borrow();
        assert!(all, "seed {seed}: received {received:?}, last {last}");
        let is_gapless = received.windows(2).all(|pair| pair[1] == pair[0] + 1);
        assert!(is_gapless, "seed {seed}: {received:?}");
    }
}

#[test]
fn unrenewed_lease_expires() {
    let mut cluster = cluster(3);
    let client = cluster.client();
    let (present, absent) = cluster.block_on(async move {
        client.grant(7, 3).await.unwrap();
        client.put_with_lease("k", "v", 7).await.unwrap();
        client.sleep(2 * SECOND).await;
        let present = client.get("k").await.unwrap();
        client.sleep(10 * SECOND).await;
        (present, client.get("k").await.unwrap())
    });
    assert!(present.is_some() && absent.is_none());
}

#[test]
fn same_seed_produces_the_same_run() {
    let results = |seed| {
        let mut cluster = cluster(seed);
        cluster.inject_crashes(SECOND);
        let client = cluster.client();
        cluster.block_on(async move {
            let mut results = Vec::new();
            for number in 0..40 {
                let written = client.put("k", number.to_string()).await;
                results.push((written, client.now()));
            }
            results
        })
    };
    assert_eq!(results(5), results(5));
    assert_ne!(results(5), results(6));
}

/// Retries a membership change until it succeeds. An error listed in `already_done` counts as
/// success: it shows that an earlier attempt took effect although its response was lost.
async fn retry_until_done<F>(client: &Client, already_done: &[RequestError], change: impl Fn() -> F)
where
    F: Future<Output = Result<(), Error>>,
{
    loop {
        match change().await {
            Ok(()) => return,
            Err(Error::Refused(error)) if already_done.contains(&error) => return,
            Err(_) => client.sleep(SECOND / 5).await,
        }
    }
}

/// Increments a counter with compare-and-swap until `stop` is set. `totals` holds the number of
/// acknowledged increments, and the number of increments whose outcome is unknown.
async fn run_counter(client: Client, totals: Rc<Cell<(u64, u64)>>, stop: Rc<Cell<bool>>) {
    while !stop.get() {
        let current = client.get("count").await;
        let Ok(current) = current else { continue };
        let number = current.as_ref().map_or(0, counter_value);
        let revision = current.map_or(0, |kv| kv.mod_revision);
        // Follow each increment with a large write to `padding`. It grows the WAL, so that old
        // segments are purged and new members have to catch up from a snapshot.
        let next = (number + 1).to_string();
        let added = client.put_if_unchanged("count", next, revision).await;
        let _ = client.put("padding", vec![b'p'; 20_000]).await;
        let (acknowledged, unknown) = totals.get();
        match added {
            Ok(true) => totals.set((acknowledged + 1, unknown)),
            Err(Error::Unknown) => totals.set((acknowledged, unknown + 1)),
            _ => {}
        }
        client.sleep(SECOND / 50).await;
    }
}

/// Runs `task` to completion, and panics with each member's status if it takes over five simulated
/// minutes.
fn run_with_deadline(cluster: &mut Cluster, seed: u64, task: impl Future<Output = ()> + 'static) {
    let done = Rc::new(Cell::new(false));
    let flag = Rc::clone(&done);
    cluster.spawn(async move {
        task.await;
        flag.set(true);
    });
    let end = cluster.now() + 300 * SECOND;
    if !cluster.run_until(end, |_| done.get()) {
        let members: Vec<_> = (0..6).map_while(|it| cluster.describe(it)).collect();
        panic!("seed {seed} is stuck:\n{}", members.join("\n"));
    }
}

/// Returns the seeds for the member replacement test. For a longer search, set a range such as
/// `MEMBER_SEEDS=100..400`.
fn seeds() -> std::ops::Range<u64> {
    let text = std::env::var("MEMBER_SEEDS").unwrap_or("0..6".to_owned());
    let (first, end) = text.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn replacing_every_member_under_load_and_crashes_loses_no_write() {
    let mut snapshots = 0;
    for seed in seeds() {
        let mut cluster = cluster(seed);
        let totals = Rc::new(Cell::new((0, 0)));
        let stop = Rc::new(Cell::new(false));
        let load = cluster.client();
        cluster.spawn(run_counter(load, Rc::clone(&totals), Rc::clone(&stop)));
        cluster.inject_crashes(3 * SECOND);
        for old in 0..3 {
            let new = cluster.add_machine();
            let is_learner = (seed + old as u64).is_multiple_of(2);
            // In one of every three replacements, shut the old member down permanently before
            // removing it from the cluster. In the others, it keeps running until after its
            // removal.
            if (seed + old as u64).is_multiple_of(3) {
                cluster.retire(old);
            }
            let client = cluster.client();
            run_with_deadline(&mut cluster, seed, async move {
                let absent = [RequestError::MemberNotFound];
                retry_until_done(&client, &absent, || client.remove_member(old)).await;
                let present = [RequestError::MemberExist];
                retry_until_done(&client, &present, || client.add_member(new, is_learner)).await;
            });
            cluster.retire(old);
            cluster.restart(new);
            let client = cluster.client();
            run_with_deadline(&mut cluster, seed, async move {
                if is_learner {
                    let already_voter = [RequestError::MemberNotLearner];
                    retry_until_done(&client, &already_voter, || client.promote_member(new)).await;
                }
                client.sleep(3 * SECOND).await;
            });
        }
        stop.set(true);
        let is_idle = cluster.run_until_idle(60 * SECOND);
        assert!(is_idle, "seed {seed}: the workload did not stop");
        let settled = cluster.run_until(cluster.now() + 120 * SECOND, |cluster| {
            let contents = [3, 4, 5].map(|member| cluster.content(member));
            contents[0].is_some() && contents.iter().all(|content| *content == contents[0])
        });
        let contents = [3, 4, 5].map(|it| cluster.content(it));
        assert!(settled, "seed {seed}: {contents:?}");
        let value = with_client(&mut cluster, async |client| {
            loop {
                if let Ok(kv) = client.get("count").await {
                    return counter_value(&kv.unwrap());
                }
            }
        });
        let (acknowledged, unknown) = totals.get();
        assert!(acknowledged > 50, "seed {seed}: {acknowledged} increments");
        assert!(
            (acknowledged..=acknowledged + unknown).contains(&value),
            "seed {seed}: {value}, acknowledged {acknowledged}, unknown {unknown}"
        );
        snapshots += cluster.snapshots_installed();
    }
    assert!(snapshots > 2, "{snapshots} snapshots");
}

/// Fails on purpose with a lost update: two tasks increment one key without synchronization.
/// `failing_check_reports_a_minimized_reproducible_case` runs this test.
#[test]
#[ignore = "fails on purpose"]
fn an_addition_is_lost() {
    embedded::check("lost <b>addition</b>", 0..50, |cluster| {
        let rounds = cluster.draw("rounds", 1..=8);
        for _ in 0..2 {
            let client = cluster.client();
            cluster.spawn(async move {
                for _ in 0..rounds {
                    let count = read_counter(&client).await;
                    client.note("adds");
                    let _ = client.put("count", (count + 1).to_string()).await;
                }
            });
        }
        cluster.inject_crashes(SECOND);
        cluster.run_until_idle(300 * SECOND);
        let client = cluster.client();
        let count = cluster.block_on(async move { read_counter(&client).await });
        assert_eq!(count, 2 * rounds, "an addition was lost");
    });
}

/// Fails on purpose: a client repeats an increment whose outcome it did not learn.
/// `report_lists_the_ambiguous_put_that_was_retried` runs this test.
#[test]
#[ignore = "fails on purpose"]
fn an_addition_is_repeated() {
    const ROUNDS: u64 = 10;
    embedded::check("repeated addition", 0..500, |cluster| {
        cluster.inject_crashes(SECOND / 50);
        let client = cluster.client();
        cluster.block_on(async move {
            let mut added = 0;
            while added < ROUNDS {
                let Ok(kv) = client.get("count").await else {
                    continue;
                };
                let next = kv.as_ref().map_or(0, counter_value) + 1;
                added += u64::from(client.put("count", next.to_string()).await.is_ok());
            }
        });
        cluster.end_faults();
        let client = cluster.client();
        let count = cluster.block_on(async move {
            // These reads push every put out of the report's list of recent operations.
            for _ in 0..20 {
                read_counter(&client).await;
            }
            read_counter(&client).await
        });
        assert!(count <= ROUNDS, "an addition was repeated");
    });
}

fn counter_value(kv: &KeyValue) -> u64 {
    str::from_utf8(&kv.value).unwrap().parse().unwrap()
}

/// Reads the counter. A failed read counts as 0.
async fn read_counter(client: &Client) -> u64 {
    let kv = client.get("count").await.ok().flatten();
    kv.as_ref().map_or(0, counter_value)
}

/// Fails on purpose, with a cluster that is created without `embedded::check`. Another test runs
/// this one in a subprocess and checks its output.
#[test]
#[ignore = "fails on purpose"]
fn a_lone_cluster_fails() {
    let mut cluster = cluster(11);
    let client = cluster.client();
    let written = cluster.block_on(async move { client.put("k", "v").await });
    assert!(written.is_err(), "it was written");
}

/// Runs one of the deliberately failing tests in a subprocess. Returns its output lines, without
/// the test harness's closing summary.
fn run_failing_test(test: &str, case: Option<&str>) -> Vec<String> {
    let mut binary = Command::new(std::env::current_exe().unwrap());
    binary.args(["--exact", &format!("embedded::{test}"), "--ignored"]);
    binary
        .env_remove("QUORATE_CASE")
        .env_remove("QUORATE_SEEDS")
        .env("CARGO_PKG_NAME", "quorate-sim");
    binary.envs(case.map(|case| ("QUORATE_CASE", case)));
    let output = binary.output().unwrap();
    assert!(!output.status.success(), "{test} passed unexpectedly");
    let text = String::from_utf8(output.stdout).unwrap();
    let (test_output, _) = text.split_once("\n\n\nfailures:").unwrap();
    test_output.lines().map(str::to_owned).collect()
}

/// Returns the text that follows `marker` on the first line that contains it.
fn text_after<'t>(lines: &'t [String], marker: &str) -> &'t str {
    let found = lines.iter().find_map(|line| line.split_once(marker));
    found
        .unwrap_or_else(|| panic!("{marker:?} is missing in {lines:#?}"))
        .1
}

/// Returns the part of a reproduce command that follows `QUORATE_CASE`.
fn rerun_command(test: &str) -> String {
    let build = quorate_sim::runtime::version::current();
    format!("QUORATE_FOUND_WITH={build} cargo test -p quorate-sim embedded::{test}")
}

#[test]
fn report_lists_the_ambiguous_put_that_was_retried() {
    let text = run_failing_test("an_addition_is_repeated", None).join("\n");
    let (_, affected) = text
        .split_once("Operations that the faults affected:")
        .expect(&text);
    let (affected, recent) = affected.split_once("Last client operations").expect(&text);
    let is_ambiguous_put =
        |line: &str| line.contains("put count = ") && line.contains("but committed at index");
    assert!(affected.lines().any(is_ambiguous_put), "{text}");
    assert!(!recent.contains("put count = "), "{text}");
}

#[test]
fn failing_check_reports_a_minimized_reproducible_case() {
    let lines = run_failing_test("an_addition_is_lost", None);
    let message = "assertion `left == right` failed: an addition was lost";
    assert!(lines.iter().any(|line| line == message), "{lines:#?}");
    let last = lines.last().unwrap();
    let rest = last.strip_prefix("QUORATE_CASE='").unwrap();
    let (case, command) = rest.split_once("' ").unwrap();
    assert_eq!(command, rerun_command("an_addition_is_lost"));
    // Two unsynchronized increments are enough to lose an update. The shrinker must therefore
    // remove all faults and all network and disk randomness, and leave one round per task.
    let (_, overrides) = case.split_once(',').unwrap();
    assert_eq!(
        overrides, "faults=none,plain=network+disks,rounds=1",
        "{case}"
    );
    let start = lines.iter().position(|line| line.starts_with("Anomaly:"));
    let headline = &lines[start.unwrap()..][..5];
    let value = |line: usize, label| text_after(&headline[line..=line], label).trim();
    assert!(value(1, "Evidence:").starts_with(message), "{headline:#?}");
    assert_eq!(value(2, "Faults needed:"), "no random faults");
    let hint = value(3, "Where to look:");
    assert!(
        hint.starts_with("sim/tests/simulations/embedded.rs:"),
        "{headline:#?}"
    );
    assert_eq!(value(4, "Reproduce:"), last);
    let report = std::fs::read_to_string(text_after(&lines, "HTML report: ")).unwrap();
    assert!(report.contains("an addition was lost") && report.contains("put count = 1"));
    assert!(!report.contains("<b>addition"), "the test name is escaped");

    let again = run_failing_test("an_addition_is_lost", Some(case));
    assert_eq!(again.last(), Some(last));
    assert!(again.iter().any(|line| line == message), "{again:#?}");
    let wrong = run_failing_test("an_addition_is_lost", Some("lost <b>addition</b>:7,rounds"));
    let wrong = wrong.join("\n");
    assert!(wrong.contains("\"rounds\" has no value"), "{wrong}");
}

#[test]
fn standalone_cluster_prints_its_seed_and_writes_a_report_on_request() {
    let lines = run_failing_test("a_lone_cluster_fails", None);
    let command = &format!("QUORATE_CASE=11 {}", rerun_command("a_lone_cluster_fails"));
    assert_eq!(lines.last().unwrap(), command);
    let again = run_failing_test("a_lone_cluster_fails", Some("11"));
    assert_eq!(again.last().unwrap(), command);
    let report = std::fs::read_to_string(text_after(&again, "HTML report: ")).unwrap();
    assert!(report.contains("it was written") && report.contains("put k = v"));
}

#[test]
fn nondeterministic_test_is_not_shrunk() {
    let calls = Cell::new(0);
    let run = AssertUnwindSafe(|| {
        embedded::check("once", 0..1, |_| {
            calls.set(calls.get() + 1);
            assert!(calls.get() > 1, "the first call fails");
        });
    });
    let panic = std::panic::catch_unwind(run).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"the first call fails"));
    assert_eq!(calls.get(), 2, "the test is rerun only once");
}

/// Fails on every run, but never sends the same request twice.
#[test]
#[ignore = "fails on purpose"]
fn a_value_differs_between_runs() {
    let runs = Cell::new(0);
    embedded::check("differs", 0..1, |cluster| {
        let value = runs.replace(runs.get() + 1).to_string();
        with_client(cluster, async |client| client.put("k", value).await).unwrap_err();
    });
}

#[test]
fn nondeterministic_test_is_reported_without_a_seed() {
    let text = run_failing_test("a_value_differs_between_runs", None).join("\n");
    assert!(text.contains("the test is not deterministic"), "{text}");
    assert!(!text.contains("QUORATE_CASE"), "{text}");
}

#[test]
fn injected_faults_pause_tasks_stop_members_and_end() {
    let (mut task_pauses, mut down) = (0, 0);
    for seed in 0..10 {
        let mut cluster = cluster(seed);
        let client = cluster.client();
        let ticks = Rc::new(RefCell::new(Vec::new()));
        let task_ticks = Rc::clone(&ticks);
        cluster.spawn(async move {
            loop {
                client.sleep(SECOND / 10).await;
                task_ticks.borrow_mut().push(client.now());
            }
        });
        cluster.inject_faults(SECOND / 2);
        let end = cluster.now() + 60 * SECOND;
        cluster.run_until(end, |cluster| {
            let up = (0..3).filter(|member| cluster.is_up(*member)).count();
            assert!(up >= 2, "a majority stays up");
            down += usize::from(up < 3);
            false
        });
        cluster.end_faults();
        assert!((0..3).all(|member| cluster.is_up(member)));
        let ticks = ticks.take();
        task_pauses += ticks.windows(2).filter(|it| it[1] - it[0] > SECOND).count();
        let client = cluster.client();
        let written = cluster.block_on(async move {
            client.sleep(5 * SECOND).await;
            client.put("k", "v").await
        });
        assert!(written.is_ok(), "seed {seed}: {written:?}");
    }
    assert!(task_pauses > 5 && down > 5, "{task_pauses} {down}");
}
