//! Simulated watch clients. Each watches some keys on one member, and resumes on another member
//! after a disconnect.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::types::MemberId;
use quorate_core::watch::StreamId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event as WatchEvent;

use super::workload::{key, probe_key};
use super::{Event, ProcessEvent, World, name};
use crate::check::ledger::Ledger;
use crate::check::watch::{self, WatchChecker, WatchOutcome};
use crate::check::{Facts, Violation, show};
use crate::load::{Group, Target, WatchStart, WatchWork, Work};
use crate::random::{Purpose, Stream, mix};
use crate::record::summary;
use crate::trace::line;

/// The maximum number of responses that a watcher reads in one event, before the member does other
/// work.
const RESPONSES_PER_READ: usize = 8;
/// The watch ID of a deliberately invalid create request, which every member must reject.
const INVALID_WATCH_ID: i64 = 1_000;
/// One in this many runs also requires idle watches to receive a progress notification before the
/// run ends.
const RUNS_PER_PROGRESS: u64 = 8;

/// A simulated client with one watch stream.
pub(super) struct Watcher {
    stream: Stream,
    /// The typical delay before the watcher reads available responses.
    think_ns: u64,
    target: Target,
    /// The probability that the watcher requests progress or reconnects after a read, in parts per
    /// million.
    churn_ppm: u32,
    /// The only member that this watcher connects to, if it is a probe that checks that member's
    /// watches during convergence.
    probed_member: Option<MemberId>,
    /// The number of events received. A probe watcher's count is reset when a convergence phase
    /// starts.
    pub(super) events: u64,
    /// Whether the watcher is still waiting for a periodic progress notification.
    awaits_progress: bool,
    /// The rule for choosing the start revisions. It is consumed by the first connection.
    start: Option<WatchStart>,
    /// The watches on the stream. The watch at index `i` has the ID `i + 1`.
    watches: Vec<WatchChecker>,
    /// The start revision that each watch requested on the latest connection.
    start_revisions: Vec<i64>,
    progress_notify: bool,
    /// Whether the watcher allows large responses to be fragmented. `fragments` collects the events
    /// of an incomplete response.
    accepts_fragments: bool,
    fragments: Vec<WatchEvent>,
    /// Whether the watcher also sends create requests that the member must reject.
    sends_invalid_requests: bool,
    /// The member and stream that the watcher is connected to.
    connection: Option<(MemberId, StreamId)>,
    /// Whether the watcher's next read is already in the event queue.
    is_read_scheduled: bool,
}

impl Watcher {
    pub(super) fn new(seed: u64, number: u64, group: &Group, work: WatchWork) -> Self {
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
            connection: None,
            is_read_scheduled: false,
        }
    }

    /// Creates a watcher that watches the probe key on one fixed member.
    fn probe(seed: u64, number: u64, probed_member: MemberId) -> Self {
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

    fn requests(&self) -> impl Iterator<Item = pb::WatchRequest> {
        let own = (1..).zip(&self.watches);
        let invalid = self.watches[..1].iter().flat_map(|watch| {
            let without_keys = WatchChecker {
                range_end: watch.key.clone(),
                ..watch.clone()
            };
            // Two invalid requests: an empty key range, and a duplicate of watch ID 1.
            [(INVALID_WATCH_ID, without_keys), (1, watch.clone())]
        });
        let invalid = invalid.filter(|_| self.sends_invalid_requests);
        let invalid = invalid.map(|(id, watch)| self.request(id, &watch));
        own.map(|(id, watch)| self.request(id, watch))
            .chain(invalid)
    }

    fn request(&self, watch_id: i64, watch: &WatchChecker) -> pb::WatchRequest {
        let filters = if watch.no_delete {
            vec![FilterType::Nodelete as i32]
        } else {
            Vec::new()
        };
        let create = pb::WatchCreateRequest {
            key: watch.key.clone(),
            range_end: watch.range_end.clone(),
            start_revision: watch.next,
            progress_notify: self.progress_notify,
            filters,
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
        let (start, stream) = (self.start.take(), &mut self.stream);
        for watch in &mut self.watches {
            watch.next = first_revision(start, watch.next, stream, (revision, compacted));
        }
        self.start_revisions = self.watches.iter().map(|watch| watch.next).collect();
    }

    /// Reassembles a watch response and checks it against the committed log. A progress response
    /// with watch ID -1 applies to all watches on the stream.
    fn on_response(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        response: &pb::WatchResponse,
        bytes_max: usize,
    ) -> Result<WatchOutcome, Violation> {
        if self.accepts_fragments {
            watch::check_length(facts, response, bytes_max)?;
        }
        if response.fragment {
            self.fragments.extend(response.events.iter().cloned());
            return Ok(WatchOutcome::Going);
        }
        if self.sends_invalid_requests
            && response.created
            && response.canceled
            && response.watch_id == -1
        {
            return Ok(WatchOutcome::Going);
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
        facts.expect("watch.delivery", !named.is_empty(), || {
            format!(
                "a response has watch ID {}, but its stream has no such watch",
                response.watch_id
            )
        })?;
        let mut status = WatchOutcome::Going;
        for (_, watch) in &mut named {
            status = watch.on_response(facts, ledger, response)?;
            if let WatchOutcome::Compacted(revision) = status {
                watch.next = revision;
            }
        }
        Ok(status)
    }

    /// Returns the member that the watcher is connected to, or else the member that it is pinned
    /// to.
    pub(super) fn member(&self, number: usize, members: &[MemberId]) -> Option<MemberId> {
        let pinned = (self.target == Target::Each).then(|| members[number % members.len()]);
        let pinned = self.probed_member.or(pinned);
        self.connection.map(|(member, _)| member).or(pinned)
    }

    /// Returns the connected member and the watches, or `None` while the watcher is disconnected.
    pub(super) fn connected_watches(&self) -> Option<(MemberId, &[WatchChecker])> {
        self.connection
            .map(|(member, _)| (member, &self.watches[..]))
    }

    /// Describes why the watcher has not caught up with the committed log, or returns `None` if it
    /// has.
    pub(super) fn unmet_condition(&self, ledger: &Ledger) -> Option<String> {
        if self.connection.is_none() {
            return Some(format!(
                "a watcher is not connected to any member {}",
                show::list(&self.watches)
            ));
        }
        if self.awaits_progress {
            return Some(format!(
                "a watcher has received no progress notification {}",
                show::list(&self.watches)
            ));
        }
        self.watches.iter().find_map(|watch| {
            let missed = watch.outstanding(ledger).next()?;
            Some(format!(
                "a watch is still waiting for an event: {watch} has not received {missed}"
            ))
        })
    }
}

fn watcher_on(number: usize, member: MemberId) -> String {
    format!("watcher {number} on {}", show::member(member))
}

/// Generates a watch with a random key range and options.
fn sample_watch(stream: &mut Stream, keys: u64) -> WatchChecker {
    let first = stream.below(keys);
    let range_end = match stream.below(4) {
        0 => Bytes::new(),
        1 => key(first + 3),
        _ => Bytes::from_static(b"\0"),
    };
    WatchChecker {
        key: key(first),
        range_end,
        prev_kv: stream.chance(400_000),
        no_delete: stream.chance(150_000),
        next: 0,
    }
}

/// Returns the start revision for a watch, given the store's current and compact revisions. If
/// `start` is `None`, the watch resumes at `next`.
fn first_revision(
    start: Option<WatchStart>,
    next: i64,
    stream: &mut Stream,
    (revision, compacted): (i64, i64),
) -> i64 {
    match start {
        None => next,
        Some(WatchStart::Now) => 0,
        Some(WatchStart::Beginning) => 1,
        Some(WatchStart::Past { behind_max }) => {
            (revision - stream.below(behind_max.max(1)) as i64).max(1)
        }
        Some(WatchStart::Future {
            ahead_min,
            ahead_max,
        }) => revision + stream.between(ahead_min, ahead_max.max(ahead_min)) as i64,
        Some(WatchStart::Compacted) => (compacted - 1).max(1),
    }
}

impl World {
    /// Starts or resets one probe watcher per member. Each member must then deliver an event to its
    /// probe.
    pub(super) fn start_probe_watchers(&mut self, members: &BTreeSet<MemberId>) {
        for &member in members {
            let is_probe = |watcher: &Watcher| watcher.probed_member == Some(member);
            let number = self.watchers.iter().position(is_probe).unwrap_or_else(|| {
                let number = self.watchers.len();
                let watcher = Watcher::probe(self.seed, number as u64, member);
                self.watchers.push(watcher);
                number
            });
            let watcher = &mut self.watchers[number];
            (watcher.events, watcher.awaits_progress) = (0, watcher.progress_notify);
            self.schedule(self.now_ns, Event::WatcherConnects(number));
        }
    }

    /// Lets the probe watcher of a removed member connect to other members.
    pub(super) fn unpin_probe_watcher(&mut self, member: MemberId) {
        for watcher in &mut self.watchers {
            watcher.probed_member = watcher.probed_member.filter(|probed| *probed != member);
        }
    }

    /// Returns whether `member` has delivered an event to its probe watcher.
    pub(super) fn has_delivered_watch_event(&self, member: MemberId) -> bool {
        let mut own = self
            .watchers
            .iter()
            .filter(|it| it.probed_member == Some(member));
        own.all(|watcher| watcher.events > 0)
    }

    pub(super) fn watcher_connects(&mut self, number: usize) {
        let members = self.members();
        let leader = self.leader();
        let watcher = &mut self.watchers[number];
        if watcher.connection.is_some() {
            return;
        }
        let leader = leader.filter(|_| members.len() > 1);
        let member = match (watcher.target, leader) {
            _ if watcher.probed_member.is_some() => {
                watcher.probed_member.expect("the match guard checked this")
            }
            (Target::Each, _) => members[number % members.len()],
            (Target::Leader, Some(leader)) => leader,
            (Target::Follower, Some(leader)) => {
                let followers = members.into_iter().filter(|member| *member != leader);
                *watcher.stream.pick(&followers.collect::<Vec<_>>())
            }
            _ => *watcher.stream.pick(&members),
        };
        let retry_ns = watcher.stream.with_tail(100_000_000);
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let now = machine.clock.read(self.now_ns);
        let Some(process) = machine.process.as_mut().filter(|_| !machine.is_paused) else {
            return self.schedule(self.now_ns + retry_ns, Event::WatcherConnects(number));
        };
        let view = process.node.view();
        let (start, revision) = (watcher.start, view.revision().0);
        watcher.resolve_start_revisions(revision, view.compact_revision().0);
        let stream = process.hub.open(now);
        process.streams.insert(stream, number);
        for request in watcher.requests() {
            process.hub.handle(now, stream, request, &view);
        }
        watcher.connection = Some((member, stream));
        let next = watcher.watches[0].next;
        self.cover_watch(start, next, revision);
        self.trace_member_event("is watched", member, next as u64);
        self.record_watcher_state(number);
        self.schedule_step(member, self.now_ns + 1_000);
    }

    /// Resets a watcher's connection state and schedules a reconnect.
    pub(super) fn on_watcher_disconnected(&mut self, number: usize) {
        let watcher = &mut self.watchers[number];
        watcher.connection = None;
        watcher.fragments.clear();
        watcher.is_read_scheduled = false;
        let after_ns = watcher.stream.with_tail(100_000_000);
        self.record_watcher_state(number);
        self.schedule(self.now_ns + after_ns, Event::WatcherConnects(number));
    }

    /// Advances the member's watch hub after a node step, and schedules a read for each stream that
    /// has responses ready.
    pub(super) fn serve_watches(
        &mut self,
        member: MemberId,
        advanced: bool,
    ) -> Result<(), Violation> {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let now = machine.clock.read(self.now_ns);
        let process = machine.process.as_mut().expect("the member is running");
        if advanced || process.hub.deadline() <= now {
            process.hub.advance(now, &process.node.view());
        }
        let ready: Vec<_> = process.hub.ready();
        let numbers: Vec<_> = ready
            .iter()
            .filter_map(|stream| process.streams.get(stream).copied())
            .collect();
        for number in numbers {
            self.schedule_watch_read(member, number);
        }
        Ok(())
    }

    /// Checks that each watch cursor on `member` is consistent with the events that its client has
    /// received.
    pub(super) fn inspect_watches(&self, member: MemberId) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let process = process.expect("the member is running");
        for (stream, number) in &process.streams {
            let Watcher {
                watches,
                start_revisions: requested,
                ..
            } = &self.watchers[*number];
            for (id, (watch, requested)) in (1..).zip(watches.iter().zip(requested)) {
                if let Some(cursor) = process.hub.cursor(*stream, id) {
                    watch
                        .check_cursor(&mut Facts::new(), &self.ledger, *requested, cursor)
                        .map_err(|it| it.with_context(&watcher_on(*number, member)))?;
                }
            }
        }
        Ok(())
    }

    fn schedule_watch_read(&mut self, member: MemberId, number: usize) {
        let is_injecting_faults = self.is_injecting_faults();
        let watcher = &mut self.watchers[number];
        let pause_ns = if is_injecting_faults {
            watcher.think_ns
        } else {
            1_000_000
        };
        if !std::mem::replace(&mut watcher.is_read_scheduled, true) {
            let after_ns = watcher.stream.with_tail(pause_ns);
            self.schedule_in_process(
                self.now_ns + after_ns,
                member,
                ProcessEvent::ReadWatchStream(number),
            );
        }
    }

    /// Reads and checks up to `RESPONSES_PER_READ` responses from the watcher's stream.
    pub(super) fn read_watch_stream(
        &mut self,
        member: MemberId,
        number: usize,
    ) -> Result<(), Violation> {
        self.watchers[number].is_read_scheduled = false;
        for _ in 0..RESPONSES_PER_READ {
            let watcher = &mut self.watchers[number];
            let Some((_, stream)) = watcher.connection.filter(|(at, _)| *at == member) else {
                return Ok(());
            };
            let machine = self
                .machines
                .get_mut(&member)
                .expect("the member has a machine");
            let process = machine.process.as_mut().expect("the member is running");
            let view = process.node.view();
            let Some(response) = process.hub.next(stream, &view) else {
                // The hub scans long histories in slices, so the stream may become ready again
                // immediately.
                self.schedule_step(member, self.now_ns + 1_000);
                self.maybe_churn_watcher(member, number);
                return Ok(());
            };
            let words = [6, member.0, number as u64];
            self.trace
                .event(self.now_ns, &words, &response.encode_to_vec(), || {
                    line(
                        &name(member),
                        format_args!("notifies watcher {number}"),
                        format_args!(
                            "watch {}: {}",
                            response.watch_id,
                            summary::watch(&response).text
                        ),
                    )
                });
            self.record_watch_response(number, &response);
            let watcher = &mut self.watchers[number];
            watcher.events += response.events.len() as u64;
            if self.corruption.any_altered() {
                continue; // The events may come from corrupted data, so skip the checks.
            }
            let bytes_max = self.options.load.watch_response_bytes_max;
            let status = watcher.on_response(&mut self.facts, &self.ledger, &response, bytes_max);
            let status = status.map_err(|it| it.with_context(&watcher_on(number, member)))?;
            self.record_watcher_state(number);
            match status {
                WatchOutcome::Going => {}
                WatchOutcome::Compacted(_) => {
                    self.count("watch compacted");
                    self.reconnect(member, stream, number);
                }
                WatchOutcome::Cancelled => {
                    let detail = format!(
                        "{} unexpectedly canceled a watch of watcher {number}, with the reason {}",
                        show::member(member),
                        show::quoted(response.cancel_reason.as_bytes())
                    );
                    return Err(Violation::new("watch.delivery", detail));
                }
            }
        }
        if self.maybe_churn_watcher(member, number) {
            return Ok(());
        }
        self.schedule_watch_read(member, number);
        Ok(())
    }

    /// Randomly makes a watcher request progress or reconnect. Returns whether the watcher is no
    /// longer connected to `member`.
    fn maybe_churn_watcher(&mut self, member: MemberId, number: usize) -> bool {
        let (now_ns, is_injecting_faults) = (self.now_ns, self.is_injecting_faults());
        let watcher = &mut self.watchers[number];
        let Some((_, stream)) = watcher.connection.filter(|(at, _)| *at == member) else {
            return true;
        };
        if !is_injecting_faults || !watcher.stream.chance(watcher.churn_ppm) {
            return false;
        }
        if watcher.stream.chance(300_000) {
            self.count("watcher left");
            self.reconnect(member, stream, number);
            return true;
        }
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let now = machine.clock.read(now_ns);
        let process = machine.process.as_mut().expect("the member is running");
        let view = process.node.view();
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
        };
        process.hub.handle(now, stream, request, &view);
        self.count("progress asked for");
        false
    }

    fn reconnect(&mut self, member: MemberId, stream: StreamId, number: usize) {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.as_mut().expect("the member is running");
        process.hub.close(stream);
        process.streams.remove(&stream);
        self.on_watcher_disconnected(number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Model;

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
        assert_eq!(receive(1), Ok(WatchOutcome::Going));
        assert_eq!(receive(3), Ok(WatchOutcome::Going));
        assert_eq!(receive(4).unwrap_err().property, "watch.delivery");
        assert_eq!(receive(0).unwrap_err().property, "watch.delivery");
    }
}
