//! Reads the WAL fsync latency histogram from the server's Prometheus metrics.

use quorate_testkit::http;

use crate::error::Context as _;

const BUCKET: &str = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"";

/// Cumulative histogram buckets, as (`le` label in seconds, number of fsyncs).
pub(super) struct FsyncHistogram(Vec<(String, u64)>);

impl FsyncHistogram {
    pub(super) fn scrape(address: &str) -> Result<Self, String> {
        let metrics = http::send(address, &http::get_request("/metrics")).context("/metrics")?;
        Ok(Self::parse(&metrics.text))
    }

    fn parse(metrics: &str) -> Self {
        let buckets = metrics.lines().filter_map(|line| {
            let (limit, count) = line.strip_prefix(BUCKET)?.split_once("\"} ")?;
            Some((limit.to_owned(), count.parse().ok()?))
        });
        Self(buckets.collect())
    }

    /// Subtracts the counts of an earlier scrape. The result counts only the fsyncs between the two
    /// scrapes.
    pub(super) fn since(mut self, before: &Self) -> Self {
        for ((_, count), (_, before)) in self.0.iter_mut().zip(&before.0) {
            *count -= before;
        }
        self
    }

    /// Formats the bounds, in milliseconds, of the bucket that holds the slowest fsync.
    pub(super) fn slowest_bucket(&self) -> String {
        let all = self.0.last().map_or(0, |(_, count)| *count);
        let index = self.0.iter().position(|(_, count)| *count == all);
        let limit = |index: usize| self.0[index].0.parse::<f64>().unwrap_or(0.0) * 1e3;
        match index {
            Some(_) if all == 0 => "-".into(),
            None => "-".into(),
            Some(0) => format!("0 to {}", limit(0)),
            Some(index) if limit(index).is_finite() => {
                format!("{} to {}", limit(index - 1), limit(index))
            }
            Some(index) => format!("over {}", limit(index - 1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowest_fsync_is_in_the_last_bucket_that_grew() {
        let metrics = |counts: [u64; 4]| {
            let limits = ["0.001", "0.002", "0.004", "+Inf"];
            let lines = limits.iter().zip(counts);
            let lines = lines.map(|(limit, count)| format!("{BUCKET}{limit}\"}} {count}\n"));
            FsyncHistogram::parse(&lines.collect::<String>())
        };
        let before = metrics([1, 1, 1, 9]);
        let longest = |counts| metrics(counts).since(&before).slowest_bucket();
        assert_eq!(longest([1, 1, 1, 9]), "-");
        assert_eq!(longest([2, 2, 2, 10]), "0 to 1");
        assert_eq!(longest([2, 2, 3, 11]), "2 to 4");
        assert_eq!(longest([2, 2, 3, 12]), "over 4");
    }
}
