//! Events brought together with the writes that they tell of.

use std::time::{Duration, Instant};

use super::watcher::Arrival;
use super::writer::Write;

/// How long after each commit the last watcher knew of it. Its first sign counts as the commit: the answer to the writer, or
/// an event. Every watcher must have seen every write once, in order.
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
        if let Some(at) = revisions
            .clone()
            .zip(received)
            .find(|(expected, actual)| expected != actual)
        {
            let (written, received) = at;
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
        // Answers may overtake each other. Revision 5 is seen by a watcher before the writer has its answer.
        let writes = [write(5, 20), write(4, 10)];
        let first = vec![(4, zero + ms(11)), (5, zero + ms(18))];
        let second = vec![(4, zero + ms(13)), (5, zero + ms(19))];
        let latencies = from_commit_to_last(&writes, &[first.clone(), second.clone()]);
        assert_eq!(latencies.expect("all was seen"), [ms(3), ms(1)]);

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
        assert!(twice.is_some(), "no event may come twice");
    }
}
