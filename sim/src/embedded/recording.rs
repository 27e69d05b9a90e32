//! Records the events of a simulated cluster for failure reports. Recording is normally off, and is
//! turned on only for a run whose report is needed.

use std::collections::BTreeMap;
use std::thread;

use quorate_core::boundary::{self, Request};
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::report::{Report, command, standalone_failure, warn_of_other_build};
use super::{CallResult, ClientRequest, Cluster, Error, Outcome, State, environment, trial};
use crate::record::history::MemberState;
use crate::record::summary::{self, KeyRange};
use crate::record::{self, Event, EventKind, EventLocation, Operation, Position, Record};
use crate::run::{ASSERTED, catch_panics, start_panic_capture, take_panic_message};

/// A message counts as late if it takes more than this many times the maximum network latency.
const LATE_DELAY_FACTOR: u32 = 2;

/// Per-cluster state needed to record events.
#[derive(Debug, Default)]
pub(super) struct RecordingState {
    is_enabled: bool,
    /// Whether this cluster started recording events itself, instead of relying on
    /// `embedded::check` to do so. That happens if a test calls `Cluster::new` directly, and the
    /// environment variable `QUORATE_CASE` requests a report for the test's seed.
    is_standalone: bool,
    /// Number of simulation events processed so far.
    pub(super) events: u64,
    /// The number of the client that made each call. The map uses the same keys as `State::calls`.
    call_clients: BTreeMap<u64, usize>,
    watches: usize,
    members: BTreeMap<usize, MemberProgress>,
}

/// A member's most recently recorded Raft and WAL progress.
#[derive(Debug, Default)]
struct MemberProgress {
    position: Position,
    state: MemberState,
    /// WAL writes that are not yet durable, as (write number, last log index after the write).
    writes: Vec<(u64, u64)>,
}

impl RecordingState {
    /// Creates the recording state for a new cluster.
    ///
    /// Also starts recording events for an HTML report if both conditions hold:
    ///
    /// - The environment variable `QUORATE_CASE` is set to `seed`.
    /// - The test is not running under `embedded::check`.
    pub(super) fn new(seed: u64) -> Self {
        let is_standalone = !trial::is_active() && environment::wants_report(seed);
        if is_standalone {
            warn_of_other_build();
            catch_panics();
            start_panic_capture(false);
            record::begin();
        }
        Self {
            is_enabled: record::is_enabled(),
            is_standalone,
            ..Self::default()
        }
    }
}

/// Reports a panic in a test that does not run under `embedded::check`. Prints the seed of the
/// cluster and the command that reproduces the run. Also writes an HTML report if the environment
/// variable `QUORATE_CASE` is set to that seed.
impl Drop for Cluster {
    fn drop(&mut self) {
        let Ok(state) = self.state.try_borrow() else {
            return;
        };
        let is_standalone = state.recording.is_standalone;
        let record = is_standalone.then(|| (take_panic_message(), record::end()));
        if !thread::panicking() || trial::is_active() {
            return;
        }
        let (seed, events, now_ns) = (state.seed, state.recording.events, state.now_ns);
        match record {
            Some((message, mut record)) => {
                record.fail(ASSERTED, &message);
                let failing = standalone_failure(seed, events, now_ns, message);
                let report = Report {
                    name: None,
                    first: &failing,
                    minimized: &failing,
                    record: &record,
                };
                eprintln!("\n{}", report.text());
                match report.write_files() {
                    Ok(path) => eprintln!("HTML report: {}", path.display()),
                    Err(error) => eprintln!("cannot write the HTML report: {error}"),
                }
                eprintln!("To reproduce, run:");
            }
            None => eprintln!(
                "\nThe simulated cluster used seed {seed}. To minimize failures automatically, wrap the test \
                 in `quorate_sim::embedded::check`.\nTo reproduce this run and write an HTML report, run:"
            ),
        }
        eprintln!("{}", command(None, &seed.into()));
    }
}

impl State {
    /// Records an event, if recording is enabled.
    pub(super) fn record_event(&self, location: EventLocation, kind: impl FnOnce() -> EventKind) {
        if self.recording.is_enabled {
            let event = self.new_event(location, kind());
            record::add(|record| _ = record.push(event));
        }
    }

    /// Records a member event, such as a restart. `detail` is a related number, such as the index
    /// of a checkpoint, or 0 if there is none.
    pub(super) fn record_member_event(&self, member: usize, kind: &'static str, detail: u64) {
        let location = EventLocation::Member(self.members[member].id);
        self.record_event(location, || EventKind::Happens(kind, detail));
    }

    fn new_event(&self, location: EventLocation, kind: EventKind) -> Event {
        Event {
            number: self.recording.events,
            at_ns: self.now_ns,
            place: location,
            what: kind,
        }
    }

    /// Starts a new recording for this cluster, and adds the cluster's members to it. All earlier
    /// events are discarded, so if a test creates several clusters, the report shows only the last
    /// one.
    pub(super) fn record_start(&self) {
        if !self.recording.is_enabled {
            return;
        }
        let members = self.members.iter().zip(1..);
        let members = members.map(|(member, number)| (member.id, format!("m{number}")));
        let late_ns = (self.options.delay.1 * LATE_DELAY_FACTOR).as_nanos() as u64;
        record::add(|record| {
            *record = Record::default();
            record.members = members.collect();
            record.late_ns = late_ns;
        });
    }

    /// Registers the display name of a newly added member, such as `m4`, for reports.
    pub(super) fn record_new_machine(&self, member_index: usize) {
        if self.recording.is_enabled {
            let id = self.members[member_index].id;
            record::add(|record| record.add_member(id, || format!("m{}", member_index + 1)));
        }
    }

    /// Records that a member crashed or lost power.
    pub(super) fn record_exit(&mut self, member_index: usize, lost_power: bool) {
        if !self.recording.is_enabled {
            return;
        }
        let kind = if lost_power { "loses power" } else { "crashes" };
        self.record_member_event(member_index, kind, 0);
        self.recording.members.remove(&member_index);
        let id = self.members[member_index].id;
        record::add(|record| record.histories.members.set(record.now(), id, None));
    }

    /// Records that a Raft message was sent. `number` identifies the message, so that its arrival
    /// can later be linked to this event.
    pub(super) fn record_sent(
        &self,
        (from, to, number): (usize, MemberId, u64),
        message: &Message,
        is_cut: bool,
    ) {
        if self.recording.is_enabled {
            let from = self.members[from].id;
            let event = self.new_event(EventLocation::Member(from), EventKind::Sends(0));
            let lost = is_cut.then_some("dropped by a partition");
            record::add(|record| record.record_sent((from, to, number), message, event, lost));
        }
    }

    /// Records that a Raft message arrived, or was dropped at the receiving end.
    pub(super) fn record_arrival(&self, (from, to, number): (usize, usize, u64), is_cut: bool) {
        if self.recording.is_enabled {
            let (from, to_id) = (self.members[from].id, self.members[to].id);
            let event = self.new_event(EventLocation::Member(to_id), EventKind::Hears(0));
            let is_up = self.members[to].is_up();
            let lost = is_cut.then_some("dropped by a partition");
            let lost = lost.or_else(|| (!is_up).then_some("the receiver is down"));
            record::add(|record| record.record_arrival((from, to_id, number), event, lost));
        }
    }

    /// Records that a member queued a WAL write.
    pub(super) fn record_write(&mut self, member_index: usize, write: &boundary::Write) {
        if !self.recording.is_enabled {
            return;
        }
        let progress = self.recording.members.entry(member_index).or_default();
        if let Some(hard_state) = write.hard_state {
            progress.state.vote = Some(MemberId(hard_state.vote)).filter(|it| it.0 != 0);
        }
        let installed = write.install.as_ref().map(|install| install.index().0);
        let last = write.entries.last().map(|entry| entry.index).or(installed);
        progress.state.last = last.unwrap_or(progress.state.last);
        progress.writes.push((write.number.0, progress.state.last));
        let location = EventLocation::Member(self.members[member_index].id);
        let event = self.new_event(location, EventKind::Written(0));
        record::add(|record| record.record_write(write, event));
    }

    /// Records that a member's WAL writes are durable, up to and including the write with sequence
    /// number `number`.
    pub(super) fn record_write_completion(&mut self, member_index: usize, number: u64) {
        if !self.recording.is_enabled {
            return;
        }
        let progress = self.recording.members.entry(member_index).or_default();
        while let Some((_, last)) = progress.writes.first().filter(|(it, _)| *it <= number) {
            progress.state.durable = *last;
            progress.writes.remove(0);
        }
        let id = self.members[member_index].id;
        self.record_event(EventLocation::Member(id), || EventKind::Written(number));
    }

    /// Records that a member wrote a checkpoint at `index`.
    pub(super) fn record_checkpoint(&mut self, member_index: usize, index: u64) {
        if self.recording.is_enabled {
            self.record_member_event(member_index, "writes a checkpoint", index);
            let progress = self.recording.members.entry(member_index).or_default();
            progress.state.image = index;
            progress.state.checkpoints += 1;
        }
    }

    /// Records a member's Raft and store state after the member has processed a batch of inputs.
    pub(super) fn record_node_step(&mut self, member_index: usize) {
        if !self.recording.is_enabled {
            return;
        }
        let member = &self.members[member_index];
        let id = member.id;
        let progress = self.recording.members.entry(member_index).or_default();
        let Some(process) = &member.process else {
            return;
        };
        let (status, view) = (process.node.status(), process.node.view());
        let position = Position {
            term: status.term.0,
            committed: status.committed.0,
            applied: status.applied.0,
            leads: process.node.is_leader(),
        };
        let before = std::mem::replace(&mut progress.position, position);
        // `state.last`, the last log index, is updated from WAL writes, so it does not reflect
        // entries that were recovered from disk at a restart. The last log index is never below the
        // commit index, so use the commit index as a lower bound.
        let last = progress.state.last.max(status.committed.0);
        progress.state = MemberState {
            term: position.term,
            leads: position.leads,
            is_learner: status.is_learner,
            leader: status.leader,
            committed: position.committed,
            applied: position.applied,
            last,
            revision: view.revision().0,
            compacted: view.compact_revision().0,
            voters: process.node.conf_state().voters.len() as u64,
            ..progress.state.clone()
        };
        let state = progress.state.clone();
        if position != before {
            self.record_event(EventLocation::Member(id), || EventKind::Moves(position));
        }
        record::add(|record| {
            if position.applied != before.applied {
                record.record_content(id, &process.node);
            }
            record.histories.members.set(record.now(), id, Some(state));
        });
    }

    /// Records that a client sent a request to a member.
    pub(super) fn record_operation_start(
        &mut self,
        client: usize,
        slot: u64,
        member: usize,
        client_request: &ClientRequest,
    ) {
        if !self.recording.is_enabled {
            return;
        }
        if let Some(task) = self.tasks.iter().find(|task| task.is_polled.get()) {
            task.client.set(Some(client));
        }
        self.recording.call_clients.insert(slot, client);
        let origin = EventLocation::Client(client);
        let event = self.new_event(origin, EventKind::Begins(0));
        let operation = Operation::new(origin, self.members[member].id, summarize(client_request));
        record::add(|record| _ = record.begin_operation(slot, event, operation));
    }

    /// Calls `update` on the recorded operation for client call number `slot`. The arguments are
    /// the run's recording, the index of the operation in that recording, and the client that made
    /// the call. Does nothing if the call was not recorded.
    fn with_operation(&self, slot: u64, update: impl FnOnce(&mut Record, usize, EventLocation)) {
        let Some(client) = self.recording.call_clients.get(&slot) else {
            return;
        };
        let origin = EventLocation::Client(*client);
        record::add(|record| {
            if let Some(operation) = record.operation(origin, slot) {
                update(record, operation, origin);
            }
        });
    }

    /// Records that a request reached a member, which assigned it the request ID `ticket`.
    pub(super) fn record_request_arrival(&self, member_index: usize, slot: u64, ticket: u64) {
        self.with_operation(slot, |record, operation, origin| {
            let member = EventLocation::Member(self.members[member_index].id);
            let arrived = record.push(self.new_event(member, EventKind::Asked(operation)));
            record.operations[operation].asked = Some(arrived);
            record.set_ticket(origin, slot, ticket);
        });
    }

    /// Records that a member sent a response.
    pub(super) fn record_response(&self, member_index: usize, slot: u64, result: &CallResult) {
        self.with_operation(slot, |record, operation, _| {
            let member = EventLocation::Member(self.members[member_index].id);
            let responded = record.push(self.new_event(member, EventKind::Answers(operation)));
            record.operations[operation].answered = Some(responded);
            record.operations[operation].said = response_text(result);
        });
    }

    /// Records that a client received a response or timed out.
    pub(super) fn record_operation_end(&self, slot: u64, result: &CallResult) {
        self.with_operation(slot, |record, operation, origin| {
            let ended = record.push(self.new_event(origin, EventKind::Ends(operation)));
            record.operations[operation].ended = Some(ended);
            record.operations[operation].answer = response_text(result);
        });
    }

    /// Allocates the number that identifies a new watch in reports.
    pub(super) fn next_watch_number(&mut self) -> usize {
        self.recording.watches += 1;
        self.recording.watches
    }

    /// Records that a watch received a response.
    pub(super) fn record_watch_response(&self, watcher: usize, response: &pb::WatchResponse) {
        self.record_event(EventLocation::Watcher(watcher), || {
            EventKind::Told(record::WatchDelivery::new(watcher, response))
        });
    }
}

fn summarize(client_request: &ClientRequest) -> summary::Summary {
    let text = match client_request {
        ClientRequest::Propose(request) => return summary::proposal(request),
        ClientRequest::Read(range) => return summary::range(range),
        ClientRequest::Other(Request::LeaseRenew(lease)) => format!("renew lease {}", lease.0),
        ClientRequest::Other(Request::ChangeMembers(_)) => "change membership".to_owned(),
        ClientRequest::Other(_) => "other request".to_owned(),
    };
    let keys: Vec<KeyRange> = Vec::new();
    summary::Summary { text, keys }
}

/// Describes a call's result, or returns `None` if the outcome is unknown.
fn response_text(result: &CallResult) -> Option<String> {
    match result {
        Ok(Outcome::Response(response)) => Some(summary::response(response)),
        Ok(Outcome::Range(response)) => Some(summary::range_response(response)),
        Ok(Outcome::TimerExpired) | Err(Error::Unknown) => None,
        Err(error) => Some(error.to_string()),
    }
}
