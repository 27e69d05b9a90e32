use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use quorate_core::files::wal::WalError;
use quorate_testkit::TIMEOUT;

use super::queue::Queue;
use super::*;

/// Reports each item that it processes, and its close.
struct Echo(Sender<&'static str>);

impl Worker for Echo {
    type Item = &'static str;

    fn work(&mut self, batch: &mut Vec<Self::Item>) {
        for item in batch.drain(..) {
            assert!(item != "bad", "bad item");
            self.0.send(item).unwrap();
        }
    }

    fn on_close(self) {
        self.0.send("closed").unwrap();
    }
}

fn new_group() -> Arc<ThreadGroup> {
    let group = Arc::new(ThreadGroup::default());
    group.enter();
    group
}

#[test]
fn no_worker_runs_after_a_wal_failure_on_another_thread() {
    let (group, queue) = (new_group(), Arc::new(Queue::default()));
    let (sender, processed) = channel();
    start_worker("echo", Arc::clone(&queue), Echo(sender)).unwrap();
    queue.push("before");
    assert_eq!(processed.recv(), Ok("before"));
    let log = start_thread("log", || fail(WalError::Absent("wal".into())));
    log.unwrap().join_blocking();
    queue.push("after");
    assert!(group.release(TIMEOUT).is_empty());
    assert_eq!(processed.iter().next(), None);
}

#[test]
fn worker_that_panics_in_a_task_fails_the_group_and_its_thread_still_exits() {
    let (group, queue) = (new_group(), Arc::new(Queue::default()));
    let (sender, processed) = channel();
    queue.append(&mut vec!["before", "bad", "after"]);
    queue.close();
    let body = move || run_worker("echo", queue, Echo(sender));
    let runtime = Runtime::new().unwrap();
    runtime.start("echo", ThreadPriority::Normal, body).unwrap();
    assert!(group.release(TIMEOUT).is_empty());
    assert_eq!(processed.iter().collect::<Vec<_>>(), ["before"]);
    let failure = group.failure().unwrap().to_string();
    assert_eq!(failure, "thread echo panicked: bad item");
}

/// Always has more work.
struct Busy(Instant);

impl Worker for Busy {
    type Item = ();

    fn deadline(&self) -> Option<Instant> {
        Some(self.0)
    }

    fn work(&mut self, _: &mut Vec<()>) {}

    fn on_close(self) {}
}

#[test]
fn busy_worker_lets_other_tasks_and_timers_run() {
    let (group, queue) = (new_group(), Arc::new(Queue::default()));
    let body = async move || {
        let worker = run_worker("busy", Arc::clone(&queue), Busy(Instant::now()));
        tokio::join!(worker, async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            queue.close();
        });
    };
    let runtime = Runtime::new().unwrap();
    runtime.start("busy", ThreadPriority::Normal, body).unwrap();
    assert!(group.release(TIMEOUT).is_empty());
}

#[test]
fn panic_in_a_task_fails_only_its_own_group() {
    let (other, group) = (new_group(), new_group());
    let body = || async { drop(spawn(async { panic!("bug") }).await) };
    let runtime = Runtime::new().unwrap();
    runtime.start("io", ThreadPriority::Normal, body).unwrap();
    assert!(group.release(TIMEOUT).is_empty());
    let failure = group.failure().unwrap().to_string();
    assert_eq!(failure, "thread io panicked: bug");
    assert!(other.failure().is_none());
}

#[test]
fn release_names_a_stuck_thread() {
    let group = new_group();
    let (unblock, blocked) = channel::<()>();
    start_thread("stuck", move || _ = blocked.recv()).unwrap();
    assert_eq!(group.release(Duration::ZERO), ["stuck"]);
    drop(unblock);
    assert!(group.release(TIMEOUT).is_empty());
}
