//! Simulated watch clients. Each watches some keys on one member, and resumes on another member
//! after a disconnect.

use bytes::Bytes;
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::store::watch::StreamId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event as WatchEvent;

use super::call::{key, probe_key};
use super::side_watch::SideWatch;
use crate::case::load::{Group, Target, WatchStart, WatchWork, Work};
use crate::engine::check::ledger::Ledger;
use crate::engine::check::outcome::{Checked, Diagnose};
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::watch::{self, WatchChecker, WatchOutcome};
use crate::engine::check::{Facts, show};
use crate::engine::world::machine::Process;
use crate::runtime::random::{Purpose, Stream, mix};

/// The watch ID of a deliberately invalid create request, which every member must reject.
const INVALID_WATCH_ID: i64 = 1_000;
/// On average, one run out of this many waits at its end to check that idle watches receive a
/// progress notification. The other runs skip the check, because the notification takes a long time
/// to arrive.
const RUNS_PER_PROGRESS: u64 = 8;

/// A simulated client with one watch stream.
pub(crate) struct Watcher {
    pub(crate) stream: Stream,
    /// The typical delay before the watcher reads available responses.
    pub(crate) think_ns: u64,
    target: Target,
    /// Each time that the watcher has read its responses, it sends a progress request or reconnects
    /// with this probability, in parts per million.
    pub(crate) churn_ppm: u32,
    /// If set, the watcher connects only to this member. The simulator uses such a watcher to
    /// verify that the member delivers events after the faults end.
    pub(crate) probed_member: Option<MemberId>,
    /// The number of events received. If `probed_member` is set, the simulator resets this count
    /// whenever it starts waiting for the cluster to converge.
    pub(crate) events: u64,
    /// Whether the watcher is still waiting for a periodic progress notification.
    awaits_progress: bool,
    /// Where the watches start on the first connection. It is `None` afterward, because later
    /// connections resume where the watches left off.
    pub(crate) start: Option<WatchStart>,
    /// The watches on the stream. The watch at index `i` has the ID `i + 1`.
    pub(crate) watches: Vec<WatchChecker>,
    /// The start revision that each watch requested on the latest connection.
    pub(crate) start_revisions: Vec<i64>,
    pub(crate) progress_notify: bool,
    /// Whether the watcher allows large responses to be fragmented. `fragments` collects the events
    /// of an incomplete response.
    accepts_fragments: bool,
    fragments: Vec<WatchEvent>,
    /// Whether the watcher also sends create requests that the member must reject.
    sends_invalid_requests: bool,
    side_watch: SideWatch,
    /// The member and stream that the watcher is connected to.
    pub(crate) connection: Option<(MemberId, StreamId)>,
    /// Whether the simulator has already scheduled the event at which the watcher next reads from
    /// its watch stream.
    pub(crate) is_read_scheduled: bool,
}

impl Watcher {
    pub(crate) fn new(seed: u64, number: u64, group: &Group, work: WatchWork) -> Self {
        let mut stream = Stream::new(seed, Purpose::Client, 1_000 + number);
        let watch_count = stream.between(1, work.watches_max.max(1));
        let watches = (0..watch_count).map(|_| sample_watch(&mut stream, group.keys));
        let watches = watches.collect();
        let start = work
            .start
            .unwrap_or_else(|| WatchStart::sample(&mut stream));
        let mut behavior = Stream::new(seed, Purpose::Client, 1_000_000 + number);
        Self {
            accepts_fragments: behavior.chance(400_000),
            fragments: Vec::new(),
            sends_invalid_requests: behavior.chance(200_000),
            think_ns: group.think_ns,
            target: group.target,
            churn_ppm: work.restless_ppm,
            probed_member: None,
            events: 0,
            awaits_progress: false,
            start: Some(start),
            progress_notify: stream.chance(500_000),
            stream,
            watches,
            start_revisions: Vec::new(),
            side_watch: SideWatch::Absent,
            connection: None,
            is_read_scheduled: false,
        }
    }

    /// Creates a watcher that verifies that `probed_member` delivers events after the faults end.
    /// The watcher connects only to that member, and watches `probe_key()`. The simulator writes
    /// that key to check that members still serve requests.
    pub(crate) fn probe(seed: u64, number: u64, probed_member: MemberId) -> Self {
        let mut watcher = Self::new(seed, number, &Group::of(Work::Put), WatchWork::DEFAULT);
        watcher.probed_member = Some(probed_member);
        watcher.start = Some(WatchStart::Now);
        watcher.think_ns = 1_000_000;
        // Progress notifications take a long time to arrive, so only some runs wait for them.
        watcher.progress_notify = mix(seed).is_multiple_of(RUNS_PER_PROGRESS);
        watcher.watches = vec![WatchChecker {
            key: probe_key(),
            range_end: Bytes::new(),
            prev_kv: false,
            no_delete: false,
            next: 0,
        }];
        watcher
    }

    /// Resets the count of received events, so that the simulator's liveness check waits for this
    /// watcher to receive a new event. If `progress_notify` is set, the check also waits for a
    /// progress notification.
    pub(crate) fn reset_probe(&mut self) {
        self.events = 0;
        self.awaits_progress = self.progress_notify;
    }

    /// A resumed watch gets no progress notification before the next write, so a probe needs one.
    pub(crate) fn on_disconnected(&mut self) {
        if self.awaits_progress {
            self.reset_probe();
        }
    }

    /// Stops probing `member`, if this watcher does. The watcher may then connect to any member.
    pub(super) fn unpin(&mut self, member: MemberId) {
        if self.probed_member.take_if(|it| *it == member).is_some() {
            // A resumed watch gets no progress notification before the next write.
            self.awaits_progress = false;
        }
    }

    /// Chooses the member for the next connection.
    pub(crate) fn choose_member(
        &mut self,
        number: usize,
        members: Vec<MemberId>,
        leader: Option<MemberId>,
    ) -> MemberId {
        let leader = leader.filter(|_| members.len() > 1);
        let choose =
            || super::choose_member(self.target, number, members, leader, &mut self.stream);
        self.probed_member.unwrap_or_else(choose)
    }

    /// Opens a watch stream to `process`, and creates all of this client's watches on that stream.
    pub(crate) fn connect(&mut self, number: usize, process: &mut Process, now: Time) {
        let view = process.node.view();
        self.resolve_start_revisions(view.revision().0, view.compact_revision().0);
        let stream = process.hub.open(now);
        process.streams.insert(stream, number);
        for request in self.requests() {
            process.hub.handle(now, stream, request, &view);
        }
        self.connection = Some((process.member, stream));
    }

    /// Returns whether the stream may hold a watch other than those in `watches`.
    pub(crate) fn has_side_watch(&self) -> bool {
        self.side_watch != SideWatch::Absent
    }

    /// Sometimes creates or cancels an extra watch on the watcher's stream to `process`.
    pub(crate) fn toggle_side_watch(&mut self, process: &mut Process, now: Time) {
        if let Some((_, stream)) = self.connection
            && self.stream.chance(500_000)
            && let Some(request) = self.side_watch.toggle()
        {
            let view = process.node.view();
            process.hub.handle(now, stream, request, &view);
        }
    }

    pub(crate) fn disconnect(&mut self) {
        self.side_watch = SideWatch::Absent;
        self.connection = None;
        self.fragments.clear();
        self.is_read_scheduled = false;
    }

    /// Returns the watcher's stream, if it is connected to `member`.
    pub(crate) fn stream_on(&self, member: MemberId) -> Option<StreamId> {
        let (at, stream) = self.connection?;
        (at == member).then_some(stream)
    }

    fn requests(&self) -> impl Iterator<Item = pb::WatchRequest> {
        let valid = (1..).zip(&self.watches);
        let invalid = self.watches[..1].iter().flat_map(|watch| {
            let without_keys = WatchChecker {
                key: key(0),
                range_end: key(0),
                ..watch.clone()
            };
            let negative_revision = WatchChecker {
                next: -1,
                ..watch.clone()
            };
            // The last request repeats watch ID 1.
            [
                (INVALID_WATCH_ID, without_keys),
                (INVALID_WATCH_ID, negative_revision),
                (1, watch.clone()),
            ]
        });
        let invalid = invalid.filter(|_| self.sends_invalid_requests);
        let invalid = invalid.map(|(id, watch)| self.request(id, &watch));
        valid
            .map(|(id, watch)| self.request(id, watch))
            .chain(invalid)
    }

    fn request(&self, watch_id: i64, watch: &WatchChecker) -> pb::WatchRequest {
        let filter = watch.no_delete.then_some(FilterType::Nodelete as i32);
        let create = pb::WatchCreateRequest {
            key: watch.key.clone(),
            range_end: watch.range_end.clone(),
            start_revision: watch.next,
            progress_notify: self.progress_notify,
            filters: filter.into_iter().collect(),
            prev_kv: watch.prev_kv,
            watch_id,
            fragment: self.accepts_fragments,
        };
        pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        }
    }

    /// Sets each watch's start revision for a new connection, given the member's current and
    /// compact revisions.
    fn resolve_start_revisions(&mut self, revision: i64, compacted: i64) {
        let start = self.start.take();
        for watch in &mut self.watches {
            watch.next = match start {
                None => watch.next,
                Some(WatchStart::Now) => 0,
                Some(WatchStart::Beginning) => 1,
                Some(WatchStart::Past { behind_max }) => {
                    (revision - self.stream.below(behind_max.max(1)) as i64).max(1)
                }
                Some(WatchStart::Future {
                    ahead_min,
                    ahead_max,
                }) => revision + self.stream.between(ahead_min, ahead_max.max(ahead_min)) as i64,
                Some(WatchStart::Compacted) => (compacted - 1).max(1),
            };
        }
        self.start_revisions = self.watches.iter().map(|watch| watch.next).collect();
    }

    /// Handles a watch response: joins it with any earlier fragments, and checks the result against
    /// the committed log. A progress response with watch ID -1 applies to all watches on the
    /// stream.
    pub(crate) fn on_response(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        response: &pb::WatchResponse,
        bytes_max: usize,
    ) -> Checked<WatchOutcome> {
        let is_main =
            response.watch_id == -1 || (1..=self.watches.len() as i64).contains(&response.watch_id);
        if !is_main && self.side_watch.on_response(facts, ledger, response)? {
            return Ok(WatchOutcome::Active);
        }
        if self.accepts_fragments {
            watch::check_length(facts, response, bytes_max).shows(Symptom::OversizedFragment)?;
        }
        if response.fragment {
            self.fragments.extend(response.events.iter().cloned());
            return Ok(WatchOutcome::Active);
        }
        let is_rejection = response.created && response.canceled && response.watch_id == -1;
        if self.sends_invalid_requests && is_rejection {
            return Ok(WatchOutcome::Active);
        }
        let has_content = !response.events.is_empty() || response.created;
        self.awaits_progress &= has_content || response.watch_id == -1;
        let mut whole = response.clone();
        let last = std::mem::replace(&mut whole.events, std::mem::take(&mut self.fragments));
        whole.events.extend(last);
        let response = &whole;
        let is_for_all = response.watch_id == -1 && response.events.is_empty();
        let mut named: Vec<_> = (1..)
            .zip(&mut self.watches)
            .filter(|(id, _)| is_for_all || *id == response.watch_id)
            .collect();
        facts.check(Symptom::UnknownWatchId, !named.is_empty(), || {
            format!(
                "a response has watch ID {}, but its stream has no such watch",
                response.watch_id
            )
        })?;
        let mut status = WatchOutcome::Active;
        for (_, watch) in &mut named {
            status = watch.check_response(facts, ledger, response)?;
            if let (Some(header), [_, ..]) = (&response.header, &response.events[..]) {
                watch.check_header(facts, ledger, header.revision)?;
            }
            if let WatchOutcome::Compacted(revision) = status {
                watch.next = revision;
            }
        }
        Ok(status)
    }

    /// Returns the member that the watcher is connected to. For a disconnected watcher, returns the
    /// member that the watcher always connects to, or `None` if the watcher has no fixed member.
    pub(crate) fn member(&self, number: usize, members: &[MemberId]) -> Option<MemberId> {
        let pinned = (self.target == Target::Each).then(|| members[number % members.len()]);
        let pinned = self.probed_member.or(pinned);
        self.connection.map(|(member, _)| member).or(pinned)
    }

    /// Describes why the watcher has not caught up with the committed log, or returns `None` if it
    /// has.
    pub(crate) fn unmet_condition(&self, ledger: &Ledger) -> Option<String> {
        let unmet = |problem| Some(format!("a watcher {problem} {}", show::list(&self.watches)));
        if self.connection.is_none() {
            return unmet("is not connected to any member");
        }
        if self.awaits_progress {
            return unmet("has received no progress notification");
        }
        self.watches.iter().find_map(|watch| {
            let missed = watch.outstanding(ledger).next()?;
            Some(format!(
                "a watch is still waiting for an event: {watch} has not received {missed}"
            ))
        })
    }
}

pub(crate) fn watcher_on(number: usize, member: MemberId) -> String {
    format!("watcher {number} on {}", show::member(member))
}

/// Generates a watch with a random key range and options.
fn sample_watch(stream: &mut Stream, keys: u64) -> WatchChecker {
    let first = stream.below(keys);
    let range_end = match stream.below(4) {
        0 => Bytes::new(),
        1 => key(first + stream.between(1, 4)),
        _ => Bytes::from_static(b"\0"),
    };
    let is_everything = range_end[..] == [0] && stream.chance(200_000);
    WatchChecker {
        key: if is_everything {
            range_end.clone()
        } else {
            key(first)
        },
        range_end,
        prev_kv: stream.chance(400_000),
        no_delete: stream.chance(150_000),
        next: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::model::Model;

    #[test]
    fn response_with_unknown_watch_id_is_a_violation() {
        let work = WatchWork {
            watches_max: 3,
            ..WatchWork::DEFAULT
        };
        let group = Group::of(Work::Watch(work));
        let mut watcher = (0..20)
            .map(|number| Watcher::new(1, number, &group, work))
            .find(|watcher| watcher.watches.len() == 3)
            .unwrap();
        let ledger = Ledger::new(Model::new(1));
        let mut receive = |watch_id| {
            let response = pb::WatchResponse {
                watch_id,
                created: true,
                ..pb::WatchResponse::default()
            };
            watcher.on_response(&mut Facts::new(), &ledger, &response, 2 << 20)
        };
        assert_eq!(receive(1), Ok(WatchOutcome::Active));
        assert_eq!(receive(3), Ok(WatchOutcome::Active));
        assert_eq!(receive(4).unwrap_err().property(), "watch.delivery");
        assert_eq!(receive(0).unwrap_err().property(), "watch.delivery");
    }
}
