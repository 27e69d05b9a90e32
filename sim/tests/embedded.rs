//! The embedded cluster: what a test of a user relies on.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::RequestError;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim::embedded::{self, Client, Cluster, Error, Options};

const SECOND: Duration = Duration::from_secs(1);

fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, Options::default());
    assert!(cluster.run_until(30 * SECOND, |cluster| cluster.leader().is_some()));
    cluster
}

#[test]
fn what_was_acknowledged_survives_the_power_loss_of_all() {
    for seed in 0..10 {
        let mut cluster = cluster(seed);
        let client = cluster.client();
        let put = cluster.block_on(async move {
            for number in 0..50 {
                client.put(format!("k{number}"), vec![b'v'; 4000]).await?;
            }
            Ok::<_, Error>(())
        });
        put.expect("a healthy cluster");
        for member in 0..3 {
            cluster.lose_power(member);
        }
        for member in 0..3 {
            cluster.restart(member);
        }
        let client = cluster.client();
        let kept = cluster.block_on(async move {
            for number in 0..50 {
                if client.get(format!("k{number}")).await?.is_none() {
                    return Ok(false);
                }
            }
            Ok::<_, Error>(true)
        });
        assert_eq!(kept, Ok(true), "seed {seed}");
    }
}

#[test]
fn a_member_begins_with_what_a_purge_has_left_of_its_log() {
    for seed in 0..3 {
        let mut cluster = cluster(seed);
        for writer in 0..8 {
            let client = cluster.client();
            cluster.spawn(async move {
                loop {
                    // It fails while there is no power.
                    let _ = client.put(format!("k{writer}"), vec![b'v'; 8000]).await;
                }
            });
        }
        for _ in 0..4 {
            let end = cluster.now() + SECOND;
            cluster.run_until(end, |_| false);
            for member in 0..3 {
                cluster.lose_power(member);
            }
            for member in 0..3 {
                cluster.restart(member);
            }
        }
        let end = cluster.now() + 30 * SECOND;
        assert!(cluster.run_until(end, |cluster| cluster.leader().is_some()));
    }
}

#[test]
fn a_minority_serves_nothing_and_a_majority_everything() {
    let mut cluster = cluster(1);
    let leader = cluster.leader().expect("there is one");
    cluster.partition(&[leader]);
    let moved = cluster.run_until(60 * SECOND, |cluster| {
        cluster.leader().is_some_and(|other| other != leader)
    });
    assert!(moved, "the others elect one of their own");
    let client = cluster.client();
    let written = cluster.block_on(async move {
        // Whichever member it asks first, one of the majority takes it in the end.
        let mut written = client.put("k", "v").await;
        while written.is_err() {
            written = client.put("k", "v").await;
        }
        written
    });
    assert!(written.is_ok());
    cluster.heal();
    let client = cluster.client();
    assert!(
        cluster
            .block_on(async move { client.get("k").await })
            .unwrap()
            .is_some()
    );
}

#[test]
fn a_watch_tells_everything_once_over_crashes() {
    for seed in 0..10 {
        let mut cluster = cluster(seed);
        let (writer, reader) = (cluster.client(), cluster.client());
        let heard = Rc::new(RefCell::new(Vec::new()));
        let told = Rc::clone(&heard);
        cluster.spawn(async move {
            let mut watch = reader.watch("k", "l", 1);
            loop {
                let event = watch.next().await;
                told.borrow_mut()
                    .push(event.kv.expect("a put").mod_revision);
            }
        });
        cluster.crash_now_and_then(SECOND);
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
        let all = cluster.run_until(end, |_| heard.borrow().last() >= Some(&last));
        assert!(all, "seed {seed}: heard {:?}, last {last}", heard.borrow());
        let heard = heard.borrow();
        assert!(
            heard.windows(2).all(|pair| pair[1] == pair[0] + 1),
            "seed {seed}: {heard:?}"
        );
    }
}

#[test]
fn a_lease_that_nobody_renews_ends() {
    let mut cluster = cluster(3);
    let client = cluster.client();
    let (there, gone) = cluster.block_on(async move {
        client.grant(7, 3).await.expect("a healthy cluster");
        client
            .put_on_lease("k", "v", 7)
            .await
            .expect("a healthy cluster");
        client.sleep(2 * SECOND).await;
        let there = client.get("k").await.expect("a healthy cluster");
        client.sleep(10 * SECOND).await;
        (there, client.get("k").await.expect("a healthy cluster"))
    });
    assert!(there.is_some() && gone.is_none());
}

#[test]
fn a_seed_always_takes_the_same_way() {
    let way = |seed| {
        let mut cluster = cluster(seed);
        cluster.crash_now_and_then(SECOND);
        let client = cluster.client();
        cluster.block_on(async move {
            let mut way = Vec::new();
            for number in 0..40 {
                let written = client.put("k", number.to_string()).await;
                way.push((written, client.now()));
            }
            way
        })
    };
    assert_eq!(way(5), way(5));
    assert_ne!(way(5), way(6));
}

/// Tries a change of the members until it has happened. One of which nothing is known is tried again, and then found
/// to have happened.
async fn insist<F>(client: &Client, happened: &[RequestError], change: impl Fn() -> F)
where
    F: Future<Output = Result<(), Error>>,
{
    loop {
        match change().await {
            Ok(()) => return,
            Err(Error::Refused(refusal)) if happened.contains(&refusal) => return,
            Err(_) => client.sleep(SECOND / 5).await,
        }
    }
}

/// Counts up without losing an addition, until it is told to stop.
async fn count(client: Client, counted: Rc<Cell<(u64, u64)>>, stop: Rc<Cell<bool>>) {
    while !stop.get() {
        let known = client.get("count").await;
        let Ok(known) = known else { continue };
        let text = known
            .as_ref()
            .map(|kv| String::from_utf8(kv.value.to_vec()).unwrap());
        let number: u64 = text.map_or(0, |text| text.parse().unwrap());
        let revision = known.map_or(0, |kv| kv.mod_revision);
        // The padding fills the log, so that it is purged and newcomers need snapshots.
        let next = (number + 1).to_string();
        let added = client.put_if_unchanged("count", next, revision).await;
        let padded = client.put("padding", vec![b'p'; 20_000]).await;
        let (sure, maybe) = counted.get();
        match added {
            Ok(true) => counted.set((sure + 1, maybe)),
            Err(Error::Unknown) => counted.set((sure, maybe + 1)),
            _ => {}
        }
        drop(padded);
        client.sleep(SECOND / 50).await;
    }
}

/// Runs a task to its end, which must come soon.
fn within_minutes(cluster: &mut Cluster, seed: u64, task: impl Future<Output = ()> + 'static) {
    let done = Rc::new(Cell::new(false));
    let flag = Rc::clone(&done);
    cluster.spawn(async move {
        task.await;
        flag.set(true);
    });
    let end = cluster.now() + 300 * SECOND;
    if !cluster.run_until(end, |_| done.get()) {
        let members: Vec<_> = (0..6).map_while(|it| cluster.describe(it)).collect();
        panic!("seed {seed} stands still:\n{}", members.join("\n"));
    }
}

/// A few, or as the environment says, for a longer hunt: `MEMBER_SEEDS=100..400`.
fn seeds() -> std::ops::Range<u64> {
    let text = std::env::var("MEMBER_SEEDS").unwrap_or("0..6".to_owned());
    let (first, end) = text.split_once("..").expect("a range");
    first.parse().expect("a number")..end.parse().expect("a number")
}

#[test]
fn every_machine_is_replaced_under_load_and_crashes_and_nothing_is_lost() {
    let mut snapshots = 0;
    for seed in seeds() {
        let mut cluster = cluster(seed);
        let counted = Rc::new(Cell::new((0, 0)));
        let stop = Rc::new(Cell::new(false));
        let load = cluster.client();
        cluster.spawn(count(load, Rc::clone(&counted), Rc::clone(&stop)));
        cluster.crash_now_and_then(3 * SECOND);
        for old in 0..3 {
            let new = cluster.add_machine();
            let is_learner = (seed + old as u64).is_multiple_of(2);
            // Of every third one the disk is lost first.
            if (seed + old as u64).is_multiple_of(3) {
                cluster.retire(old);
            }
            let client = cluster.client();
            within_minutes(&mut cluster, seed, async move {
                let gone = [RequestError::MemberNotFound];
                insist(&client, &gone, || client.remove_member(old)).await;
                let there = [RequestError::MemberExist];
                insist(&client, &there, || client.add_member(new, is_learner)).await;
            });
            cluster.retire(old);
            cluster.restart(new);
            let client = cluster.client();
            within_minutes(&mut cluster, seed, async move {
                if is_learner {
                    let votes = [RequestError::MemberNotLearner];
                    insist(&client, &votes, || client.promote_member(new)).await;
                }
                client.sleep(3 * SECOND).await;
            });
        }
        stop.set(true);
        assert!(cluster.run_until_idle(60 * SECOND), "seed {seed}: no end");
        let settled = cluster.run_until(cluster.now() + 120 * SECOND, |cluster| {
            let contents = [3, 4, 5].map(|member| cluster.content(member));
            contents[0].is_some() && contents.iter().all(|content| *content == contents[0])
        });
        assert!(
            settled,
            "seed {seed}: {:?}",
            [3, 4, 5].map(|it| cluster.content(it))
        );
        let client = cluster.client();
        let value = cluster.block_on(async move {
            loop {
                if let Ok(kv) = client.get("count").await {
                    return kv.expect("it was counted").value;
                }
            }
        });
        let value: u64 = std::str::from_utf8(&value).unwrap().parse().unwrap();
        let (sure, maybe) = counted.get();
        assert!(sure > 50, "seed {seed}: {sure} additions");
        assert!(
            (sure..=sure + maybe).contains(&value),
            "seed {seed}: {value}, acknowledged {sure}, unknown {maybe}"
        );
        snapshots += cluster.snapshots_installed();
    }
    assert!(snapshots > 2, "{snapshots} snapshots");
}

/// Two tasks count in one key, not minding each other. `what_a_failing_check_leaves` runs it.
#[test]
#[ignore = "fails on purpose"]
fn an_addition_is_lost() {
    embedded::check("lost <b>addition</b>", 0..50, |cluster| {
        let rounds = cluster.draw("rounds", 1..=8);
        for _ in 0..2 {
            let client = cluster.client();
            cluster.spawn(async move {
                for _ in 0..rounds {
                    let count = number_of(client.get("count").await);
                    client.note("adds");
                    let _ = client.put("count", (count + 1).to_string()).await;
                }
            });
        }
        cluster.crash_now_and_then(SECOND);
        cluster.run_until_idle(300 * SECOND);
        let client = cluster.client();
        let count = cluster.block_on(async move { number_of(client.get("count").await) });
        assert_eq!(count, 2 * rounds, "an addition was lost");
    });
}

fn number_of(found: Result<Option<KeyValue>, Error>) -> u64 {
    let kv = found.ok().flatten();
    kv.map_or(0, |kv| str::from_utf8(&kv.value).unwrap().parse().unwrap())
}

/// Uses a cluster without a check.
#[test]
#[ignore = "fails on purpose"]
fn a_lone_cluster_fails() {
    let mut cluster = cluster(11);
    let client = cluster.client();
    let written = cluster.block_on(async move { client.put("k", "v").await });
    assert!(written.is_err(), "it was written");
}

/// Runs one of the tests that fail on purpose. What it printed, and the lines after which cargo's own begin.
fn fail(test: &str, case: Option<&str>) -> Vec<String> {
    let mut program = Command::new(std::env::current_exe().unwrap());
    program.args(["--exact", test, "--ignored"]);
    program
        .env_remove("QUORATE_CASE")
        .env_remove("QUORATE_SEEDS")
        .env("CARGO_PKG_NAME", "quorate-sim");
    program.envs(case.map(|case| ("QUORATE_CASE", case)));
    let output = program.output().expect("it runs");
    assert!(!output.status.success(), "{test} holds");
    let text = String::from_utf8(output.stdout).expect("a text");
    let (own, _) = text
        .split_once("\n\n\nfailures:")
        .expect("a test that fails");
    own.lines().map(str::to_owned).collect()
}

/// The text after some words.
fn after<'t>(lines: &'t [String], words: &str) -> &'t str {
    let mut found = lines.iter().filter_map(|line| line.split_once(words));
    found
        .next()
        .unwrap_or_else(|| panic!("{words:?} is missing in {lines:#?}"))
        .1
}

#[test]
fn what_a_failing_check_leaves() {
    let lines = fail("an_addition_is_lost", None);
    let said = "assertion `left == right` failed: an addition was lost";
    assert!(lines.iter().any(|line| line == said), "{lines:#?}");
    let last = lines.last().unwrap();
    let (case, command) = last
        .strip_prefix("QUORATE_CASE='")
        .unwrap()
        .split_once("' ")
        .unwrap();
    assert_eq!(command, "cargo test -p quorate-sim an_addition_is_lost");
    // No crash is needed, and one round of each task is enough.
    let (_, made_of) = case.split_once(',').unwrap();
    assert_eq!(
        made_of, "faults=none,plain=network+disks,rounds=1",
        "{case}"
    );
    let start = lines.iter().position(|line| line.starts_with("Anomaly:"));
    let headline = &lines[start.expect("the report has a headline")..][..5];
    let value = |line: usize, label| after(&headline[line..=line], label).trim();
    assert!(value(1, "Evidence:").starts_with(said), "{headline:#?}");
    assert_eq!(value(2, "Faults needed:"), "no random faults");
    assert!(
        value(3, "Where to look:").starts_with("sim/tests/embedded.rs:"),
        "{headline:#?}"
    );
    assert_eq!(value(4, "Reproduce:"), last);
    let page = std::fs::read_to_string(after(&lines, "HTML report: ")).unwrap();
    assert!(page.contains("an addition was lost") && page.contains("put count = 1"));
    assert!(!page.contains("<b>addition"), "a name is no markup");

    let again = fail("an_addition_is_lost", Some(case));
    assert_eq!(again.last(), Some(last));
    assert!(again.iter().any(|line| line == said), "{again:#?}");
    let wrong = fail("an_addition_is_lost", Some("lost <b>addition</b>:7,rounds"));
    let wrong = wrong.join("\n");
    assert!(wrong.contains("\"rounds\" has no value"), "{wrong}");
}

#[test]
fn a_cluster_without_a_check_tells_its_seed_and_makes_a_page_when_asked() {
    let lines = fail("a_lone_cluster_fails", None);
    let command = "QUORATE_CASE=11 cargo test -p quorate-sim a_lone_cluster_fails";
    assert_eq!(lines.last().unwrap(), command);
    let again = fail("a_lone_cluster_fails", Some("11"));
    assert_eq!(again.last().unwrap(), command);
    let page = std::fs::read_to_string(after(&again, "HTML report: ")).unwrap();
    assert!(page.contains("it was written") && page.contains("put k = v"));
}

#[test]
fn a_test_that_depends_on_more_than_the_seed_is_told_so() {
    let calls = Cell::new(0);
    let run = AssertUnwindSafe(|| {
        embedded::check("once", 0..1, |_| {
            calls.set(calls.get() + 1);
            assert!(calls.get() > 1, "the first call fails");
        });
    });
    let panic = std::panic::catch_unwind(run).expect_err("it fails");
    assert_eq!(panic.downcast_ref(), Some(&"the first call fails"));
    assert_eq!(calls.get(), 2, "nothing is looked for in such a test");
}

#[test]
fn injected_faults_are_of_all_kinds_and_end() {
    let (mut still, mut down) = (0, 0);
    for seed in 0..10 {
        let mut cluster = cluster(seed);
        let client = cluster.client();
        let beats = Rc::new(RefCell::new(Vec::new()));
        let heard = Rc::clone(&beats);
        cluster.spawn(async move {
            loop {
                client.sleep(SECOND / 10).await;
                heard.borrow_mut().push(client.now());
            }
        });
        cluster.inject_faults(SECOND / 2);
        let end = cluster.now() + 60 * SECOND;
        cluster.run_until(end, |cluster| {
            let up = (0..3).filter(|member| cluster.is_up(*member)).count();
            assert!(up >= 2, "a majority is there");
            down += usize::from(up < 3);
            false
        });
        cluster.end_faults();
        assert!((0..3).all(|member| cluster.is_up(member)));
        still += beats
            .borrow()
            .windows(2)
            .filter(|pair| pair[1] - pair[0] > SECOND)
            .count();
        let client = cluster.client();
        let written = cluster.block_on(async move {
            client.sleep(5 * SECOND).await;
            client.put("k", "v").await
        });
        assert!(written.is_ok(), "seed {seed}: {written:?}");
    }
    assert!(still > 5 && down > 5, "{still} {down}");
}
