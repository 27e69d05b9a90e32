//! Measures availability as the clients see it.
//!
//! A write outage starts when a client sends a write, and ends when any client's write succeeds.
//! Time in which no client tries to write therefore starts no outage.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::histogram::Histogram;

/// The availability in one run.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    pub(crate) requests: u64,
    pub(crate) failed: u64,
    /// The latencies of the requests that succeeded.
    pub(crate) latencies: Histogram,
    /// The longest write outage.
    pub(crate) outage: Option<Outage>,
    /// The number of Raft terms that began after the first election.
    pub(crate) elections: u64,
    /// For each lost lease, the time from its last renewal until its loss.
    pub(crate) lost_leases: Vec<Range<u64>>,
    /// The leases that are still alive, each with the time of its last renewal.
    pub(crate) leases: BTreeMap<u64, u64>,
    /// The time from the first failed request's start until the last one's end.
    pub(crate) failures_ns: Option<Range<u64>>,
    /// The start and the end of the slowest request that succeeded.
    pub(crate) slowest_ns: Option<Range<u64>>,
    /// When a fault began, if that was before the open-loop clients had started.
    pub(crate) early_fault_ns: Option<u64>,
    /// The planned end of the workload, once it has passed. Later requests only end the outage.
    overtime_from_ns: Option<u64>,
    /// The start of the current write outage.
    since_ns: Option<u64>,
    waiting: BTreeMap<u64, Request>,
    /// Whether the workload has ended, after which no outage starts.
    is_closed: bool,
    /// Whether a write has failed with NOSPACE in this outage, which a delete then does not end.
    pub(crate) lacks_space: bool,
}

/// A time in which clients tried to write, and no write succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outage {
    pub(crate) from_ns: u64,
    pub(crate) length_ns: u64,
    /// Whether the workload ended first, so that the length is only a lower bound.
    pub(crate) is_unfinished: bool,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    sent_ns: u64,
    /// The space that a write needs, or `None` for a read.
    bytes: Option<u64>,
}

impl Availability {
    /// Returns the longest write outage, or `None` if no client sent a write.
    pub fn write_outage(&self) -> Option<Duration> {
        Some(Duration::from_nanos(self.outage?.length_ns))
    }

    /// Returns the share of requests that failed or timed out, or `None` if there was no request.
    pub fn failed_share(&self) -> Option<f64> {
        (self.requests > 0).then(|| self.failed as f64 / self.requests as f64)
    }

    /// Starts the request `id`. `bytes` is the space that a write needs, or `None` for a read.
    pub fn on_request(&mut self, now_ns: u64, id: u64, bytes: Option<u64>) {
        let sent_ns = now_ns;
        self.waiting.insert(id, Request { sent_ns, bytes });
        self.since_ns = self.since_ns.or(bytes.and(Some(now_ns)));
    }

    /// Ends the request `id`, unless it has ended already.
    pub fn on_result(&mut self, now_ns: u64, id: u64, has_failed: bool) {
        let Some(Request { sent_ns, bytes }) = self.waiting.remove(&id) else {
            return;
        };
        if self.is_counted(sent_ns) {
            self.requests += 1;
            if has_failed {
                self.on_failure(sent_ns..now_ns);
            } else {
                self.on_success(sent_ns..now_ns);
            }
        }
        if !has_failed && bytes.is_some_and(|it| it > 0 || !self.lacks_space) {
            self.lacks_space = false;
            self.end_outage(now_ns, false);
        }
    }

    /// Records that a client has obtained or renewed the lease `id`.
    pub fn on_lease_renewed(&mut self, now_ns: u64, id: u64) {
        self.leases.insert(id, now_ns);
    }

    /// Records that a client has given up the lease `id`.
    pub fn on_lease_lost(&mut self, now_ns: u64, id: u64) {
        let renewed_ns = self.leases.remove(&id);
        self.lost_leases.extend(renewed_ns.map(|it| it..now_ns));
    }

    /// Returns whether the figures until `end_ns`, the planned end of the workload, are incomplete.
    /// That is so while a request or an outage from before then is open, or while a lease has not
    /// been renewed since the last fault began, at `fault_ns`.
    pub fn needs_overtime(&mut self, end_ns: u64, fault_ns: u64) -> bool {
        self.overtime_from_ns = Some(end_ns);
        let requests = self.waiting.values().map(|it| it.sent_ns);
        let is_open = requests.chain(self.since_ns).any(|it| it < end_ns);
        is_open || self.leases.values().any(|it| *it < fault_ns)
    }

    /// Marks the end of the workload. Requests that are in flight still count.
    pub fn close(&mut self, now_ns: u64, elections: u64) {
        if !self.is_closed {
            self.end_outage(now_ns, true);
            self.elections = elections;
            self.is_closed = true;
        }
    }

    /// Counts the requests that never got a result as failed.
    pub(crate) fn abandon_requests(&mut self) {
        let waiting = std::mem::take(&mut self.waiting).into_values();
        let abandoned = waiting.filter(|it| self.is_counted(it.sent_ns)).count() as u64;
        self.requests += abandoned;
        self.failed += abandoned;
    }

    fn on_failure(&mut self, request_ns: Range<u64>) {
        self.failed += 1;
        let all_ns = self.failures_ns.get_or_insert(request_ns.clone());
        *all_ns = all_ns.start.min(request_ns.start)..request_ns.end;
    }

    fn on_success(&mut self, request_ns: Range<u64>) {
        let length = |it: &Range<u64>| it.end - it.start;
        self.latencies.add(length(&request_ns));
        if self
            .slowest_ns
            .as_ref()
            .is_none_or(|it| length(it) < length(&request_ns))
        {
            self.slowest_ns = Some(request_ns);
        }
    }

    fn is_counted(&self, sent_ns: u64) -> bool {
        self.overtime_from_ns.is_none_or(|it| sent_ns < it)
    }

    fn end_outage(&mut self, now_ns: u64, is_unfinished: bool) {
        let Some(from_ns) = self.since_ns.filter(|_| !self.is_closed) else {
            return;
        };
        let length_ns = now_ns - from_ns;
        if self.outage.is_none_or(|it| it.length_ns < length_ns) {
            self.outage = Some(Outage {
                from_ns,
                length_ns,
                is_unfinished,
            });
        }
        let has_writes = self.waiting.values().any(|it| it.bytes.is_some());
        self.since_ns = has_writes.then_some(now_ns);
    }
}
