//! Tests of the scheduler on small programs with known bugs.

use std::rc::Rc;
use std::time::Duration;

use quorate_core::primitives::sync::{RwLock, Yield};
use quorate_core::testing::Random;
use quorate_sim_threads::scheduler::{
    Factor, Outcome, Plan, exercises, fail, now, run, sleep, spawn, yield_now,
};
use quorate_sim_threads::shrink::shrink;
use quorate_sim_threads::sync::{Condvar, Mutex};

fn plans() -> impl Iterator<Item = Plan> {
    (0..200).map(|seed| Plan {
        seed,
        ..Plan::default()
    })
}

/// Returns a run that fails with `anomaly`. Some other run must pass, because the bug is a race.
fn find(anomaly: &str, main: fn(Random)) -> (Plan, Outcome) {
    assert!(plans().any(|plan| run(&plan, "main", main).failure.is_none()));
    let mut runs = plans().map(|plan| (plan.clone(), run(&plan, "main", main)));
    let (plan, outcome) = runs.find(|(_, it)| it.failure.is_some()).unwrap();
    assert_eq!(outcome.failure.as_ref().unwrap().anomaly, anomaly);
    assert_eq!(run(&plan, "main", main), outcome);
    (plan, outcome)
}

#[test]
fn lost_update_is_shrunk_to_its_preemption() {
    const LINE_OF_READ: u32 = line!() + 3;
    fn increment(counter: &RwLock<u32>) {
        // The bug: the lock is released between the read and the write.
        let value = *counter.read().unwrap();
        *counter.write().unwrap() = value + 1;
    }
    fn main(_: Random) {
        let counter = Rc::new(RwLock::new(0));
        let (other, reader) = (Rc::clone(&counter), Rc::clone(&counter));
        if exercises("reader") {
            spawn("reader", move || drop(reader.read()));
        }
        spawn("other", move || increment(&other));
        yield_now();
        increment(&counter);
        sleep(Duration::from_secs(1));
        if *counter.read().unwrap() != 2 {
            fail("Lost update", "an increment is missing");
        }
    }
    let (plan, outcome) = find("Lost update", main);
    let needed = shrink(&plan, &outcome, |plan| Some(run(plan, "main", main)));
    let [Factor::Preemption(state, _, location)] = Vec::from_iter(&needed)[..] else {
        panic!("expected one preemption, but got {needed:?}")
    };
    // Both of these points lie between the read and the write.
    let points = [
        (Yield::Holding, LINE_OF_READ),
        (Yield::Before, LINE_OF_READ + 1),
    ];
    assert!(points.contains(&(*state, location.line())), "{needed:?}");
}

#[test]
fn recursive_read_lock_deadlocks_with_a_writer() {
    let (_, outcome) = find("Deadlock", |_| {
        let lock = Rc::new(RwLock::new(()));
        let writer = Rc::clone(&lock);
        spawn("writer", move || drop(writer.write()));
        drop((lock.read(), lock.read()));
    });
    let evidence = outcome.failure.unwrap().evidence;
    assert!(
        evidence.contains("the writer thread waits at"),
        "{evidence}"
    );
}

#[test]
fn early_notification_is_lost_and_the_wait_times_out() {
    find("Panic", |_| {
        let (mutex, condvar) = (Mutex::new(()), Rc::new(Condvar::new()));
        let notifier = Rc::clone(&condvar);
        spawn("notifier", move || notifier.notify_one());
        drop(condvar.wait_timeout(mutex.lock().unwrap(), Duration::from_secs(1)));
        assert_eq!(now(), Duration::ZERO);
    });
}
