//! The client workload of the fault tests, and statistics on its history. The clients and the
//! history recorder come from `quorate-sim-clients`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_sim_clients::history::{Call, CallResponse, Outcome};
use quorate_sim_clients::kv_clients::run_black_box_client;
use quorate_sim_clients::recorder::HistoryRecorder;
use tokio::task::JoinSet;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The clients of the workload, in groups. A group is started when a member joins the cluster, and
/// stopped when that member leaves.
pub(super) struct ClientPool {
    pub(super) recorder: Arc<HistoryRecorder>,
    clients_per_group: usize,
    think_time: Duration,
    /// The stop flag of each group of clients, keyed by the URLs that the group uses.
    stop_flags: BTreeMap<Vec<String>, Arc<AtomicBool>>,
    tasks: JoinSet<()>,
}

impl ClientPool {
    pub(super) fn new(clients_per_group: usize, think_time: Duration, seed: u64) -> Self {
        Self {
            recorder: Arc::new(HistoryRecorder::new(seed, [], REQUEST_TIMEOUT, |_| {})),
            clients_per_group,
            think_time,
            stop_flags: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Starts a group of clients that spread their requests over `urls`.
    pub(super) fn attach(&mut self, urls: Vec<String>) {
        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..self.clients_per_group {
            // Use the current number of tasks as the client's number. The number is unique, because
            // `tasks` never shrinks before the whole pool is stopped, even when a task finishes.
            let number = self.tasks.len() as u64;
            let (recorder, stop) = (Arc::clone(&self.recorder), Arc::clone(&stop));
            let client =
                run_black_box_client(recorder, number, urls.clone(), self.think_time, stop);
            self.tasks.spawn(client);
        }
        let earlier = self.stop_flags.insert(urls, stop);
        assert!(
            earlier.is_none(),
            "a group of clients already uses these URLs"
        );
    }

    /// Tells the group of clients that uses `urls` to stop. Each client first finishes its current
    /// request. The returned function tells whether all of them have.
    pub(super) fn detach(&mut self, urls: &[String]) -> impl Fn() -> bool + use<> {
        let stop = self.stop_flags.remove(urls).unwrap_or_default();
        stop.store(true, Ordering::Relaxed);
        move || Arc::strong_count(&stop) == 1
    }

    /// Stops all clients and waits until their last requests have been recorded.
    pub(super) async fn stop(&mut self) {
        self.recorder.stop();
        std::mem::take(&mut self.tasks).join_all().await;
    }

    /// Returns the completion time of every acknowledged put, in nanoseconds and in order. A
    /// transaction whose comparisons succeeded also counts as a put.
    pub(super) fn put_times(&self) -> Vec<u64> {
        let history = self.recorder.history();
        let puts = history.calls.iter().filter(|call| match &call.outcome {
            Outcome::Answered(CallResponse::Txn(txn)) => txn.succeeded,
            outcome => matches!(outcome, Outcome::Answered(CallResponse::Put(_))),
        });
        puts.map(|call| call.returned).collect()
    }
}

/// Returns the write downtime between `since_ns` and `now_ns`, which is the longest gap between
/// acknowledged puts. A gap that began before `since_ns` and ended after it counts in full.
pub(super) fn write_downtime(put_times: &[u64], since_ns: u64, now_ns: u64) -> Duration {
    let times = [&[0], put_times, &[now_ns]].concat();
    let gaps = times.windows(2).filter(|gap| gap[1] > since_ns);
    Duration::from_nanos(gaps.map(|gap| gap[1] - gap[0]).max().unwrap_or(0))
}

/// Counts the failed calls. Returns the number that a server explicitly rejected, and the number
/// that failed for another reason, such as a timeout or a lost connection.
pub(super) fn count_failures(calls: &[Call]) -> (usize, usize) {
    let is_rejected = calls.iter().filter_map(|call| match &call.outcome {
        Outcome::Answered(_) => None,
        Outcome::NotSent => Some(false),
        Outcome::Refused(error) | Outcome::Unknown(error) => {
            Some(error.starts_with("etcdserver: ") && !error.contains("timed out"))
        }
    });
    let (rejected, others): (Vec<_>, Vec<_>) = is_rejected.partition(|it| *it);
    (rejected.len(), others.len())
}

#[cfg(test)]
mod tests {
    use quorate_sim_clients::history::Request;

    use super::*;

    #[test]
    fn downtime_spanning_two_steps_counts_in_both() {
        assert_eq!(write_downtime(&[10, 40], 0, 60).as_nanos(), 30);
        assert_eq!(write_downtime(&[10, 40, 100], 60, 101).as_nanos(), 60);
        assert_eq!(write_downtime(&[10, 40, 100], 101, 110).as_nanos(), 10);
        assert_eq!(write_downtime(&[10, 40, 100], 101, 300).as_nanos(), 200);
    }

    #[test]
    fn rejections_are_counted_separately_from_unknown_outcomes() {
        let errors = [
            "etcdserver: mvcc: database space exceeded",
            "etcdserver: request timed out",
            "connection closed",
            "context deadline exceeded",
        ];
        let calls = errors.map(|error| Call {
            client: 0,
            invoked: 0,
            returned: 0,
            request: Request::KeepAlive(1),
            outcome: Outcome::Unknown(error.into()),
        });
        assert_eq!(count_failures(&calls), (1, 3));
    }
}
