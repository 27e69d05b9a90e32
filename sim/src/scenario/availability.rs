//! Measures availability as the clients see it, and checks it against the bounds in `[expect]`.
//!
//! A write outage starts when a client sends a write, and ends when any client's write succeeds or
//! the workload ends. Time in which no client tries to write therefore starts no outage.

use std::collections::BTreeMap;
use std::time::Duration;

use super::source::Parsed;
use super::table::Table;
use crate::runtime::units::Unit;

/// The values of `Failure::checker` for the two bounds.
pub(crate) const WRITE_OUTAGE: &str = "expect.max_write_outage";
pub(crate) const FAILED_REQUESTS: &str = "expect.max_failed_requests";

/// The availability in one run.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    requests: u64,
    failed: u64,
    /// The length and the start of the longest write outage.
    longest_ns: Option<(u64, u64)>,
    /// The start of the current write outage.
    since_ns: Option<u64>,
    /// The clients that are waiting for a result, and the space that each write needs.
    waiting: BTreeMap<usize, Option<u64>>,
    /// Whether a write has failed with NOSPACE in this outage, which a delete then does not end.
    pub(crate) lacks_space: bool,
}

impl Availability {
    /// Returns the longest write outage, or `None` if no client sent a write.
    pub fn write_outage(&self) -> Option<Duration> {
        Some(Duration::from_nanos(self.longest_ns?.0))
    }

    /// Returns the share of requests that failed or timed out, or `None` if there was no request.
    pub fn failed_share(&self) -> Option<f64> {
        (self.requests > 0).then(|| self.failed as f64 / self.requests as f64)
    }

    pub(crate) fn on_request(&mut self, now_ns: u64, client: usize, bytes: Option<u64>) {
        self.waiting.insert(client, bytes);
        self.since_ns = self.since_ns.or(bytes.and(Some(now_ns)));
    }

    /// Ends the client's request, unless it has ended already.
    pub(crate) fn on_result(&mut self, now_ns: u64, client: usize, has_failed: bool) {
        let Some(bytes) = self.waiting.remove(&client) else {
            return;
        };
        self.requests += 1;
        self.failed += u64::from(has_failed);
        if bytes.is_some_and(|it| it > 0 || !self.lacks_space) && !has_failed {
            self.lacks_space = false;
            self.end_outage(now_ns);
        }
    }

    pub(crate) fn end_outage(&mut self, now_ns: u64) {
        let outage = self.since_ns.map(|it| (now_ns.saturating_sub(it), it));
        self.longest_ns = self.longest_ns.max(outage);
        self.since_ns = self.waiting.values().any(Option::is_some).then_some(now_ns);
    }
}

/// The bounds that every run of a scenario must meet.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Bounds {
    outage_ns: Option<i64>,
    failed_ppm: Option<i64>,
}

impl Bounds {
    pub(super) fn read(table: &mut Table<'_>) -> Parsed<Self> {
        let mut read = |key, unit| table.take(key).map(|it| it.one_number(unit)).transpose();
        Ok(Self {
            outage_ns: read("max_write_outage", Unit::Duration(1))?,
            failed_ppm: read("max_failed_requests", Unit::Fraction)?,
        })
    }

    /// Returns the first bound that `seen` does not meet, and the evidence. A run in which nothing
    /// was measured meets no bound.
    pub(crate) fn check(self, seen: &Availability) -> Option<(&'static str, String)> {
        let unmeasured = |what| format!("no client sent a {what}; add a [[load]] that does");
        let outage = self.outage_ns.and_then(|max_ns| {
            let Some((length_ns, from_ns)) = seen.longest_ns else {
                return Some(unmeasured("write"));
            };
            let [length, from, max] = [length_ns, from_ns, max_ns as u64].map(Duration::from_nanos);
            (length > max).then(|| format!(
                "no write succeeded for {length:.3?} from {from:.3?}; `max_write_outage` is {max:?}"
            ))
        });
        let failures =
            self.failed_ppm.and_then(|ppm| {
                let Some(share) = seen.failed_share() else {
                    return Some(unmeasured("request"));
                };
                let (failed, all, max) = (seen.failed, seen.requests, ppm as f64 / 1e6);
                (share > max).then(|| format!(
                "{failed} of {all} requests failed ({share:.4}); `max_failed_requests` is {max}"
            ))
            });
        let outage = outage.map(|it| (WRITE_OUTAGE, it));
        outage.or(failures.map(|it| (FAILED_REQUESTS, it)))
    }
}
