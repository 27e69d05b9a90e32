//! Measures availability as the clients see it, separately for each `[[traffic]]` table.
//!
//! An outage starts when a client sends a write, and ends when any write of its table succeeds.
//! Time in which no client tries to write therefore starts no outage.
//!
//! The share of failed requests and the latencies cover the *fault windows*, from each fault's
//! start until `RECOVERY_NS` after its end. They then do not depend on how long the run was
//! healthy. A request that fails counts wherever it does, and so does any in a run without faults.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::histogram::Histogram;
use crate::case::deployment::TrafficWork;
use crate::case::options::Options;
use crate::case::options::length::RECOVERY_NS;
use crate::runtime::timeline::{FaultSpan, Series, Timeline};

/// The availability in one run.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    /// One group for each `[[traffic]]` table, and then one for the closed-loop clients.
    pub(crate) groups: Vec<Group>,
    /// The index of the closed-loop clients. Open-loop requests turn them into background load.
    pub(crate) load: Option<usize>,
    /// The number of Raft terms that began after the first election.
    pub(crate) elections: u64,
    /// When a fault began, if that was before the open-loop clients had started.
    pub(crate) early_fault_ns: Option<u64>,
    /// When every open-loop client has requested its lease.
    pub(crate) leases_requested_ns: u64,
    /// The time and the description of the first fault that could not do what its file says.
    pub(crate) conflict: Option<(u64, String)>,
    /// The faults that have begun, by their index in the plan.
    faults: BTreeMap<usize, FaultSpan>,
    active_faults: usize,
    /// The end of the latest fault window.
    recovered_ns: u64,
    /// The planned end of the workload, once it has passed. Later requests only end the outage.
    overtime_from_ns: Option<u64>,
    /// The end of the workload, after which no outage starts.
    closed_ns: Option<u64>,
}

/// The availability that one group of clients saw.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// The group's name in reports.
    pub(crate) label: String,
    /// Whether the group sends only reads, so that its outages are those of reads.
    pub(crate) is_read_only: bool,
    pub(crate) failed: u64,
    /// The latencies of the requests that succeeded.
    pub(crate) latencies: Histogram,
    /// The longest outage.
    pub(crate) outage: Option<Outage>,
    /// For each lost lease, the time from its last renewal until its loss.
    pub(crate) lost_leases: Vec<Range<u64>>,
    /// The leases that are still alive, each with the time of its last renewal.
    pub(crate) leases: BTreeMap<u64, u64>,
    /// The time from the first failed request's start until the last one's end.
    pub(crate) failures_ns: Option<Range<u64>>,
    /// The start and the end of the slowest request that succeeded.
    pub(crate) slowest_ns: Option<Range<u64>>,
    series: Series,
    /// The start of the current outage.
    since_ns: Option<u64>,
    waiting: BTreeMap<u64, Request>,
    /// Whether a write has failed with NOSPACE in this outage, which a delete then does not end.
    lacks_space: bool,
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
    /// The space that a write needs, or `None` if the request neither starts nor ends an outage.
    bytes: Option<u64>,
}

impl Availability {
    /// Starts to measure the clients of a run. A group's index is that of its `[[traffic]]` table.
    pub fn new(options: &Options) -> Self {
        let deployment = &options.deployment;
        let tables = (1..).zip(&deployment.traffic).map(|(number, it)| Group {
            label: format!("{number}: {}", deployment.describe(it)),
            is_read_only: matches!(it.work, TrafficWork::Requests(it) if it.value_bytes.is_none()),
            ..Group::default()
        });
        let mut groups = Vec::from_iter(tables);
        let has_load = groups.is_empty() || !options.load.groups.is_empty();
        let load = (has_load && deployment.request_rate() == 0).then_some(groups.len());
        groups.extend(load.map(|_| Group {
            label: "load".to_owned(),
            ..Group::default()
        }));
        Self {
            groups,
            load,
            ..Self::default()
        }
    }

    /// Returns the longest write outage of any group, or `None` if no client sent a write.
    pub fn write_outage(&self) -> Option<Duration> {
        let outages = self.groups.iter().filter_map(Group::write_outage);
        outages.map(|it| Duration::from_nanos(it.length_ns)).max()
    }

    /// Returns the highest share of a group's requests that failed or timed out, or `None` if there
    /// was no request.
    pub fn failed_share(&self) -> Option<f64> {
        let shares = self.groups.iter().filter_map(Group::failed_share);
        shares.reduce(f64::max)
    }

    /// Starts the request `id`. `bytes` is the space that a write needs, or `None` for a read.
    pub fn on_request(&mut self, now_ns: u64, group: usize, id: u64, bytes: Option<u64>) {
        let (group, sent_ns) = (&mut self.groups[group], now_ns);
        let bytes = bytes.or(group.is_read_only.then_some(1));
        group.waiting.insert(id, Request { sent_ns, bytes });
        group.since_ns = group.since_ns.or(bytes.and(Some(now_ns)));
    }

    /// Ends the request `id`, unless it has ended already.
    pub fn on_result(&mut self, now_ns: u64, index: usize, id: u64, has_failed: bool) {
        let Some(Request { sent_ns, bytes }) = self.groups[index].waiting.remove(&id) else {
            return;
        };
        let (is_counted, is_in_window) = (self.is_counted(sent_ns), self.is_in_window(sent_ns));
        let group = &mut self.groups[index];
        if has_failed {
            if is_counted {
                group.series.add_failure(sent_ns);
                group.on_failure(sent_ns..now_ns);
            }
            return;
        }
        if is_counted {
            group.series.add_success(sent_ns, now_ns - sent_ns);
        }
        if is_counted && is_in_window {
            group.on_success(sent_ns..now_ns);
        }
        if bytes.is_some_and(|it| it > 0 || !group.lacks_space) && self.closed_ns.is_none() {
            group.lacks_space = false;
            group.end_outage(now_ns, false);
        }
    }

    /// Records that a write has failed with NOSPACE.
    pub(crate) fn on_no_space(&mut self) {
        self.groups.iter_mut().for_each(|it| it.lacks_space = true);
    }

    /// Records that a client wants, has obtained or has renewed the lease `id`.
    pub fn on_lease_renewed(&mut self, now_ns: u64, group: usize, id: u64) {
        let group = &mut self.groups[group];
        if let Some(previous_ns) = group.leases.insert(id, now_ns) {
            group.series.add_success(now_ns, now_ns - previous_ns);
        }
    }

    /// Records that a client has given up the lease `id`.
    pub fn on_lease_lost(&mut self, now_ns: u64, group: usize, id: u64) {
        let group = &mut self.groups[group];
        if let Some(renewed_ns) = group.leases.remove(&id) {
            group.lost_leases.push(renewed_ns..now_ns);
            group.series.add_failure(now_ns);
        }
    }

    /// Opens the window of the fault with this `number`.
    pub fn on_fault_start(&mut self, now_ns: u64, number: usize, label: String) {
        if self.faults.is_empty() {
            for group in &mut self.groups {
                (group.latencies, group.slowest_ns) = (Histogram::default(), None);
            }
        }
        // A fault that had no effect can start again.
        self.on_fault_end(now_ns, number);
        self.active_faults += 1;
        let span = FaultSpan {
            label,
            from_ns: now_ns,
            until_ns: None,
        };
        self.faults.insert(number, span);
    }

    /// Starts the recovery from the fault with this `number`, if that is active.
    pub fn on_fault_end(&mut self, now_ns: u64, number: usize) {
        if let Some(fault) = self.faults.get_mut(&number)
            && fault.until_ns.is_none()
        {
            fault.until_ns = Some(now_ns);
            self.active_faults -= 1;
            self.recovered_ns = now_ns + RECOVERY_NS;
        }
    }

    /// Returns whether the figures until `end_ns`, the planned end of the workload, are incomplete.
    /// That is so while a request or an outage from before then is open, or while a lease has been
    /// neither lost nor renewed since.
    pub fn needs_overtime(&mut self, end_ns: u64) -> bool {
        self.overtime_from_ns = Some(end_ns);
        self.groups.iter().any(|group| {
            let requests = group.waiting.values().map(|it| it.sent_ns);
            let leases = group.leases.values().copied();
            let mut open = requests.chain(leases).chain(group.since_ns);
            open.any(|it| it < end_ns)
        })
    }

    pub(crate) fn is_in_overtime(&self) -> bool {
        self.overtime_from_ns.is_some()
    }

    /// Marks the end of the workload. Requests that are in flight still count.
    pub fn close(&mut self, now_ns: u64, elections: u64) {
        if self.closed_ns.is_none() {
            let groups = self.groups.iter_mut();
            groups.for_each(|it| it.end_outage(now_ns, true));
            self.elections = elections;
            self.closed_ns = Some(now_ns);
        }
    }

    /// Counts the requests that never got a result as failed.
    pub(crate) fn abandon_requests(&mut self) {
        for index in 0..self.groups.len() {
            let waiting = std::mem::take(&mut self.groups[index].waiting).into_values();
            let abandoned = waiting.filter(|it| self.is_counted(it.sent_ns)).count();
            self.groups[index].failed += abandoned as u64;
        }
    }

    /// Returns the course of the run for the group at `index`.
    pub(crate) fn timeline(&self, index: usize) -> Timeline {
        let group = &self.groups[index];
        // The requests of the overtime would look healthy, because the run ends before they fail.
        let end_ns = self.overtime_from_ns.or(self.closed_ns);
        Timeline {
            title: group.label.clone(),
            is_of_leases: group.lease_count() > 0,
            end_ns: end_ns.unwrap_or_default(),
            series: group.series.clone(),
            faults: self.faults.values().cloned().collect(),
        }
    }

    /// Returns the course of the run for each group.
    pub fn timelines(&self) -> Vec<Timeline> {
        Vec::from_iter((0..self.groups.len()).map(|index| self.timeline(index)))
    }

    fn is_counted(&self, sent_ns: u64) -> bool {
        self.overtime_from_ns.is_none_or(|it| sent_ns < it)
    }

    /// Returns whether a request that ends now has met a fault window, if the run has any yet.
    fn is_in_window(&self, sent_ns: u64) -> bool {
        self.faults.is_empty() || self.active_faults > 0 || sent_ns < self.recovered_ns
    }
}

impl Group {
    pub(crate) fn requests(&self) -> u64 {
        self.failed + self.latencies.count()
    }

    pub(crate) fn failed_share(&self) -> Option<f64> {
        let requests = self.requests();
        (requests > 0).then(|| self.failed as f64 / requests as f64)
    }

    pub(crate) fn write_outage(&self) -> Option<Outage> {
        self.outage.filter(|_| !self.is_read_only)
    }

    pub(crate) fn lease_count(&self) -> u64 {
        (self.leases.len() + self.lost_leases.len()) as u64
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

    fn end_outage(&mut self, now_ns: u64, is_unfinished: bool) {
        let Some(from_ns) = self.since_ns else {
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
