//! Computes watch latency by matching events with the writes that caused them.

use std::time::{Duration, Instant};

use super::watcher::Arrival;
use super::writer::Write;

/// Returns, for each write, the time from its commit until the last watcher received its event.
/// Fails unless every watcher received every write exactly once, in order.
///
/// Clients cannot observe a commit. The commit time is therefore estimated as the earliest time at
/// which the writer got its response or any watcher got the event.
pub(super) fn from_commit_to_last(
    writes: &[Write],
    watchers: &[Vec<Arrival>],
) -> Result<Vec<Duration>, String> {
    let mut commits: Vec<_> = writes
        .iter()
        .map(|write| (write.revision, write.acked))
        .collect();
    commits.sort_unstable();
    let revisions = commits.iter().map(|(revision, _)| revision);
    for (number, arrivals) in watchers.iter().enumerate() {
        let received = arrivals.iter().map(|(revision, _)| revision);
        let mut pairs = revisions.clone().zip(received);
        if let Some((written, received)) = pairs.find(|(written, received)| written != received) {
            return Err(format!(
                "watcher {number} received revision {received}, expected {written}"
            ));
        }
        if arrivals.len() != commits.len() {
            let (written, received) = (commits.len(), arrivals.len());
            return Err(format!(
                "watcher {number} received {received} events for {written} writes"
            ));
        }
    }
    let latency = |(index, (_, acked)): (usize, &(i64, Instant))| {
        let arrivals = watchers.iter().map(|arrivals| arrivals[index].1);
        let first = arrivals.clone().min().unwrap_or(*acked);
        let last = arrivals.max().unwrap_or(*acked);
        last.saturating_duration_since(first.min(*acked))
    };
    Ok(commits.iter().enumerate().map(latency).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn latency_runs_from_first_observation_to_slowest_watcher() {
        let zero = Instant::now();
        let write = |revision, at| Write {
            due: zero,
            acked: zero + ms(at),
            revision,
        };
        // Revision 4 is first seen by the writer at 10 ms, and reaches the last watcher at 13 ms.
        // Revision 5 is first seen by a watcher at 18 ms, and reaches the last watcher at 19 ms.
        // The writes are deliberately listed out of revision order.
        let writes = [write(5, 20), write(4, 10)];
        let first = vec![(4, zero + ms(11)), (5, zero + ms(18))];
        let second = vec![(4, zero + ms(13)), (5, zero + ms(19))];
        let latencies = from_commit_to_last(&writes, &[first.clone(), second.clone()]);
        assert_eq!(latencies.unwrap(), [ms(3), ms(1)]);

        let error = |watchers: &[Vec<Arrival>]| from_commit_to_last(&writes, watchers).err();
        let lost = error(&[first.clone(), second[1..].to_vec()]);
        assert_eq!(
            lost.as_deref(),
            Some("watcher 1 received revision 5, expected 4")
        );
        let late = error(&[first[..1].to_vec()]);
        assert_eq!(
            late.as_deref(),
            Some("watcher 0 received 1 events for 2 writes")
        );
        let twice = error(&[vec![first[0], first[0], first[1]]]);
        assert!(twice.is_some(), "a duplicate event is an error");
    }
}
