//! The record of one run: the client's traffic as the proxy saw it, the faults, and the committed
//! history. This module is plain data, and does no I/O.

pub(crate) mod exchange;
#[cfg(test)]
pub(crate) mod fixture;
mod request;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::scenario::chaos::{Fault, Kind};

pub(crate) use self::request::{Keys, Request, directory};

/// The size at which a trace stops growing. It holds about 400,000 small requests.
const BYTES_MAX: usize = 256 << 20;
/// The approximate size of one record without its keys and values.
const RECORD_BYTES: usize = 512;

/// The time since the run started.
pub(crate) type Time = Duration;

/// A revision together with the number of restores that preceded it. Unlike plain revisions, these
/// never go backwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    pub(crate) restores: u32,
    pub(crate) number: i64,
}

/// Everything that was recorded in one run. Records refer to each other by index.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trace {
    pub(crate) connections: Vec<Connection>,
    /// The client's requests, in order of arrival.
    pub(crate) calls: Vec<Call>,
    pub(crate) watches: Vec<Watch>,
    pub(crate) faults: Vec<Injection>,
    /// The committed changes. A revision is missing if the recorder could not observe it.
    pub(crate) history: BTreeMap<Revision, Commit>,
    /// The highest revision that the recorder or the client has been told about.
    pub(crate) head: Revision,
    /// The end of the observed period.
    pub(crate) end: Time,
    /// The time at which the trace reached its size limit. Nothing later is recorded.
    pub(crate) truncated: Option<Time>,
    /// Whether the client may have read keys in a way that the proxy could not decode.
    pub(crate) has_opaque_reads: bool,
    bytes: usize,
}

/// A TCP connection from the client.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) member: usize,
    pub(crate) closed: Option<Time>,
}

/// One request and its outcome. Each keep-alive and each watch creation is a call too.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) connection: usize,
    pub(crate) member: usize,
    pub(crate) request: Request,
    pub(crate) sent: Time,
    /// Whether this is a gRPC call without a deadline. Other protocols do not reveal theirs.
    pub(crate) lacks_deadline: bool,
    /// The trace's head when the request arrived. The client cannot have seen a later revision.
    pub(crate) head: Revision,
    /// The member's response, which the client may never have received.
    pub(crate) reply: Option<Reply>,
    /// When the client received the response, gave up, or lost the connection.
    pub(crate) ended: Option<Time>,
    pub(crate) is_delivered: bool,
}

/// A summary of a member's response.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reply {
    pub(crate) at: Time,
    pub(crate) revision: Revision,
    pub(crate) error: Option<String>,
    /// Whether the request changed a key, and so created `revision`.
    pub(crate) wrote: bool,
    /// Whether a transaction took its `else` branch.
    pub(crate) compare_failed: bool,
    /// The last key of a range response that its limit cut short.
    pub(crate) truncated_at: Option<Bytes>,
    /// The ID of a newly granted lease.
    pub(crate) lease: Option<i64>,
    pub(crate) text: String,
}

/// A watch that a member has confirmed.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    /// The call that created the watch.
    pub(crate) call: usize,
    pub(crate) request: pb::WatchCreateRequest,
    pub(crate) created: Time,
    /// The first revision that the watch covers.
    pub(crate) start: Revision,
    /// The first revision that has not been delivered.
    pub(crate) next: Revision,
    /// The time and description of each response with events.
    pub(crate) deliveries: Vec<(Time, String)>,
    pub(crate) ended: Option<(Time, WatchEnd)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchEnd {
    /// The client canceled the watch or closed its stream.
    Closed,
    /// A fault or the member ended the stream.
    Broken,
    /// The member canceled the watch, because its next revision was compacted.
    Compacted,
}

/// A fault that was triggered.
#[derive(Clone, Debug)]
pub(crate) struct Injection {
    pub(crate) fault: Fault,
    /// The fault's index in the run's plan, or `None` if the HTTP API added it.
    pub(crate) planned: Option<usize>,
    /// The target, or else the member that handled the triggering message.
    pub(crate) member: usize,
    pub(crate) connection: Option<usize>,
    pub(crate) began: Time,
    pub(crate) ended: Option<Time>,
    /// The lease that the fault revoked before its TTL had passed.
    pub(crate) revoked: Option<i64>,
    /// The reason that the fault could not take effect.
    pub(crate) error: Option<String>,
}

/// The changes of one revision.
#[derive(Clone, Debug)]
pub(crate) struct Commit {
    pub(crate) at: Time,
    pub(crate) changes: Vec<Change>,
}

#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    /// The new value, or `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    pub(crate) lease: i64,
}

impl Trace {
    /// Accounts for a new record. Returns `false` if the trace is full.
    fn reserve(&mut self, now: Time, payload_bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(RECORD_BYTES + payload_bytes);
        if self.bytes > BYTES_MAX {
            self.truncated.get_or_insert(now);
        }
        self.truncated.is_none()
    }

    /// Records a connection and returns its index, or `None` if the trace is full.
    pub(crate) fn connect(&mut self, now: Time, member: usize) -> Option<usize> {
        self.reserve(now, 0).then(|| {
            self.connections.push(Connection {
                member,

                closed: None,
            });
            self.connections.len() - 1
        })
    }

    /// Records a committed revision, unless it is already known.
    pub(crate) fn commit(&mut self, now: Time, number: i64, changes: Vec<Change>) {
        let revision = self.observe(number);
        let size = |it: &Change| it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
        let bytes = changes.iter().map(size).sum();
        if !self.history.contains_key(&revision) && self.reserve(now, bytes) {
            self.history.insert(revision, Commit { at: now, changes });
        }
    }

    /// Records that the cluster was restored from a backup at revision `number`.
    pub(crate) fn restore(&mut self, number: i64) {
        let restores = self.head.restores + 1;
        self.head = Revision { restores, number };
    }

    /// Converts a revision that a member reported, and advances the head to it.
    fn observe(&mut self, number: i64) -> Revision {
        let revision = self.head.with_number(number);
        self.head = self.head.max(revision);
        revision
    }

    /// Sets the end of the observed period.
    pub(crate) fn finish(&mut self, now: Time) {
        self.end = self.truncated.unwrap_or(now);
    }

    /// Returns whether the client has asked to revoke `lease`.
    pub(crate) fn is_revoked(&self, lease: i64) -> bool {
        let mut calls = self.calls.iter().rev();
        calls.any(|call| call.request == Request::LeaseRevoke(lease))
    }

    /// Returns whether a fault revoked `lease`. A client cannot infer that from its own clock.
    pub(crate) fn is_revoked_by_fault(&self, lease: i64) -> bool {
        self.faults.iter().any(|it| it.revoked == Some(lease))
    }

    /// Returns those of `calls` that were sent after the previous one had ended. Requests that are
    /// in flight together are one attempt, because the client has not seen any of them fail.
    pub(crate) fn attempts(&self, calls: &[usize]) -> Vec<&Call> {
        let mut attempts: Vec<_> = calls.iter().map(|index| &self.calls[*index]).collect();
        attempts.dedup_by(|next, previous| !next.follows(previous));
        attempts
    }

    /// Returns the lease that the client was granted last.
    pub(crate) fn last_lease(&self) -> Option<i64> {
        self.calls
            .iter()
            .rev()
            .find_map(|call| call.success()?.lease)
    }

    /// Returns the faults that took effect.
    pub(crate) fn injected(&self) -> impl DoubleEndedIterator<Item = &Injection> {
        self.faults.iter().filter(|it| it.error.is_none())
    }

    /// Returns how much of the period `from..to` was free of the faults that `counts` selects.
    pub(crate) fn time_without(
        &self,
        from: Time,
        to: Time,
        counts: impl Fn(Kind) -> bool,
    ) -> Duration {
        let (mut free, mut position) = (Duration::ZERO, from);
        for fault in self.faults.iter().filter(|it| counts(it.fault.kind)) {
            free += fault.began.min(to).saturating_sub(position);
            position = position.max(fault.ended.unwrap_or(to));
        }
        free + to.saturating_sub(position)
    }
}

impl Call {
    /// Returns the response, if the client received it and it is not an error.
    pub(crate) fn success(&self) -> Option<&Reply> {
        let reply = self.reply.as_ref();
        reply.filter(|reply| self.is_delivered && reply.error.is_none())
    }

    /// Returns the error that the client received from the member.
    pub(crate) fn error(&self) -> Option<&str> {
        let reply = self.reply.as_ref().filter(|_| self.is_delivered);
        reply?.error.as_deref()
    }

    /// Returns whether the call has ended without a successful response.
    pub(crate) fn has_failed(&self) -> bool {
        self.ended.is_some() && self.success().is_none()
    }

    /// Returns whether the call was sent after `earlier` had ended.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        earlier.ended.is_some_and(|ended| ended <= self.sent)
    }

    /// Returns whether the request committed without the client being told.
    pub(crate) fn is_unacknowledged(&self) -> bool {
        self.committed().is_some() && self.has_failed()
    }

    /// Returns the revision that the request created, whether or not the client was told.
    pub(crate) fn committed(&self) -> Option<Revision> {
        let reply = self.reply.as_ref().filter(|reply| reply.wrote);
        reply.map(|reply| reply.revision)
    }
}

impl Watch {
    pub(crate) fn keys(&self) -> Keys<'_> {
        Keys(&self.request.key, &self.request.range_end)
    }

    /// Returns whether the watch's range and filters select `change`.
    pub(crate) fn selects(&self, change: &Change) -> bool {
        use pb::watch_create_request::FilterType;
        let filter = match change.value {
            Some(_) => FilterType::Noput,
            None => FilterType::Nodelete,
        };
        self.keys().contains(&change.key) && !self.request.filters.contains(&filter.into())
    }
}

impl Revision {
    /// Returns the revision `number` after the same number of restores.
    pub(crate) fn with_number(self, number: i64) -> Self {
        Self { number, ..self }
    }

    pub(crate) fn successor(self) -> Self {
        self.with_number(self.number.saturating_add(1))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.restores {
            0 => write!(f, "{}", self.number),
            _ => write!(f, "{} (after the restore)", self.number),
        }
    }
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.fault)?;
        if self.fault.kind.targets_member() {
            write!(f, " (m{})", self.member + 1)?;
        }
        if self.fault.kind == Kind::LeaseExpiry && self.revoked.is_some() {
            write!(f, " (revoked, because the TTL is long)")?;
        }
        match &self.error {
            Some(error) => write!(f, ", not injected: {error}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::fixture::{Run, ms, put};
    use super::*;

    #[test]
    fn overlapping_faults_are_subtracted_once() {
        let mut run = Run::new();
        run.at(100).fault(Kind::Crash, 0, 300);
        run.at(200).fault(Kind::Partition, 1, 100);
        run.at(900).fault(Kind::Crash, 0, 500);
        let trace = run.finish();
        assert_eq!(trace.time_without(ms(0), ms(1000), |_| true), ms(600));
        assert_eq!(trace.time_without(ms(250), ms(500), |_| true), ms(100));
        let partitions = |kind| kind == Kind::Partition;
        assert_eq!(trace.time_without(ms(0), ms(1000), partitions), ms(900));
    }

    #[test]
    fn a_full_trace_stops_recording_and_ends_there() {
        let mut run = Run::new();
        run.call(put("a", "1"));
        run.trace.bytes = BYTES_MAX;
        run.at(50).call(put("a", "2"));
        run.at(900);
        let trace = run.finish();
        assert_eq!((trace.calls.len(), trace.history.len()), (1, 1));
        assert_eq!(trace.end, ms(50));
    }
}
