//! Connects simulated watch clients (watchers) to members, and delivers and checks the watch
//! responses.

use quorate_core::primitives::types::MemberId;
use quorate_core::store::watch::StreamId;
use quorate_core::store::watch::deliver::{Offer, Pulled, ReplyBudget, WatchReply};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;

use super::watch_admission;
use super::workload::watcher::watcher_on;
use crate::engine::check::client::Failure;
use crate::engine::check::liveness::contract;
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::watch::WatchOutcome;
use crate::engine::world::World;
use crate::engine::world::event::{Event, ProcessEvent};
use crate::engine::world::trace_event::MemberEvent;
use crate::runtime::random::mix;
use crate::runtime::record::notes::Note;

/// The maximum number of responses that a watcher reads in one simulation event. The limit lets the
/// member do other work between reads.
const RESPONSES_PER_READ: usize = 8;
/// On average, one read in this many finds the member without memory for events.
const READS_PER_SHORTAGE: u64 = 16;
/// The time by which a watcher's pause may outlast the faults. Convergence allows for more.
const PAUSE_OVERRUN_NS: u64 = 16_000_000_000;

impl World {
    pub(crate) fn watcher_connects(&mut self, number: usize) {
        let cx = &mut self.cx;
        let (members, leader) = (cx.machines.members(), cx.leader());
        let watcher = &mut self.workload.watchers[number];
        if watcher.connection.is_some() {
            return;
        }
        let member = watcher.choose_member(number, members, leader);
        let retry_ns = watcher.stream.with_tail(100_000_000);
        let machine = &mut cx.machines[&member];
        let Some(process) = machine.process.as_mut().filter(|_| !machine.is_paused) else {
            return cx.schedule_after(retry_ns, Event::WatcherConnects(number));
        };
        let (start, revision) = (watcher.start, process.node.view().revision().0);
        watcher.connect(number, process, machine.clock.read(cx.now_ns));
        let next = watcher.watches[0].next;
        cx.checks.coverage.on_watch(start, next, revision);
        cx.recorder.note(Note::OpensWatch, member, next as u64);
        cx.recorder.watcher_state(number, watcher);
        cx.wake(member);
    }

    /// Resets a watcher's connection state and schedules a reconnect.
    pub(crate) fn on_watcher_disconnected(&mut self, number: usize) {
        let watcher = &mut self.workload.watchers[number];
        watcher.disconnect();
        let after_ns = watcher.stream.with_tail(100_000_000);
        self.cx.recorder.watcher_state(number, watcher);
        self.cx
            .schedule_after(after_ns, Event::WatcherConnects(number));
    }

    /// Schedules a client read for each of the member's watch streams in `ready`.
    pub(crate) fn serve_watches(&mut self, member: MemberId, ready: &[StreamId]) {
        self.wake_channels(member, ready);
        let process = self.cx.machines.process(member);
        let watchers = ready.iter().filter_map(|it| process.streams.get(it));
        for number in watchers.copied().collect::<Vec<_>>() {
            self.schedule_watch_read(member, number);
        }
    }

    fn schedule_watch_read(&mut self, member: MemberId, number: usize) {
        let watcher = &mut self.workload.watchers[number];
        let pause_ns = match self.cx.is_injecting_faults {
            true => watcher.think_ns,
            false => 1_000_000,
        };
        if !std::mem::replace(&mut watcher.is_read_scheduled, true) {
            let at_ns = self.cx.now_ns + watcher.stream.with_tail(pause_ns);
            let at_ns =
                at_ns.min(self.cx.now_ns.max(self.cx.setup.options.safety_ns) + PAUSE_OVERRUN_NS);
            self.cx
                .schedule_in_process(at_ns, member, ProcessEvent::ReadWatchStream(number));
        }
    }

    /// Reads and checks up to `RESPONSES_PER_READ` responses from the watcher's stream.
    pub(crate) fn read_watch_stream(&mut self, member: MemberId, number: usize) -> Checked {
        self.workload.watchers[number].is_read_scheduled = false;
        watch_admission::maybe_test(&mut self.cx, &self.workload, member, number)?;
        let now = self.cx.read_clock(member);
        let lacks_memory =
            self.cx.is_injecting_faults && mix(self.cx.now_ns).is_multiple_of(READS_PER_SHORTAGE);
        for _ in 0..RESPONSES_PER_READ {
            let watcher = &mut self.workload.watchers[number];
            let Some(stream) = watcher.stream_on(member) else {
                return Ok(());
            };
            let process = self.cx.machines.process_mut(member);
            let view = process.node.view();
            let mut is_denied = false;
            let admit = &mut |_: Offer<'_>| {
                is_denied = lacks_memory;
                !is_denied
            };
            let batch_bytes = usize::MAX;
            let budget = ReplyBudget { batch_bytes, admit };
            let reply = match process.hub.next_within(stream, &view, budget) {
                Some(Pulled::Reply(reply)) => Some(reply),
                // The simulated page cache can miss at the same step of every second attempt.
                Some(Pulled::Large(_)) => (0..4).find_map(|_| process.hub.next(stream, &view)),
                None => None,
            };
            process.hub.set_client_waiting(stream, is_denied);
            self.cx.checks.on_watch_pull(now, member, stream, is_denied);
            if is_denied {
                break;
            }
            let Some(WatchReply {
                response,
                is_damaged,
            }) = reply
            else {
                // No response is ready now. The watch server scans a long history a little at a
                // time, so wake the member to let that scan continue.
                self.cx.wake(member);
                self.maybe_churn_watcher(member, number);
                return Ok(());
            };
            // The server ends the stream, and the client resumes its watches.
            if is_damaged && process.awaits_values() {
                self.reconnect(member, stream, number);
                let (failure, now_ns) = (
                    (Failure::EndedWatch, Symptom::SpuriousCancellation),
                    self.cx.now_ns,
                );
                return contract::expect_cause(&mut self.cx, failure, member, now_ns, || {
                    format!("ended the stream of watcher {number}")
                });
            }
            self.cx
                .recorder
                .member_event(member, MemberEvent::NotifiesWatcher(number, &response));
            watcher.events += response.events.len() as u64;
            if self.cx.checks.exempts_altered(member) {
                continue; // The watcher later resumes from the last event that was checked.
            }
            let bytes_max = self.cx.setup.options.load.watch_response_bytes_max;
            let (facts, ledger) = (&mut self.cx.checks.facts, &self.cx.checks.ledger);
            let status = watcher.on_response(facts, ledger, &response, bytes_max);
            let status = status.map_err(|it| it.with_context(&watcher_on(number, member)))?;
            let timing = self
                .cx
                .checks
                .check_watch_timing(now, member, watcher, &response);
            timing.map_err(|it| it.with_context(&watcher_on(number, member)))?;
            self.cx.recorder.watcher_state(number, watcher);
            match status {
                WatchOutcome::Active => {}
                WatchOutcome::Compacted(_) => {
                    self.cx.count("watch canceled: revision compacted");
                    self.reconnect(member, stream, number);
                }
                WatchOutcome::Canceled => {
                    let detail = format!(
                        "{} unexpectedly canceled a watch of watcher {number}, with the reason {}",
                        show::member(member),
                        show::quoted(response.cancel_reason.as_bytes())
                    );
                    return violation(Symptom::SpuriousCancellation, detail);
                }
            }
        }
        if !self.maybe_churn_watcher(member, number) {
            self.schedule_watch_read(member, number);
        }
        Ok(())
    }

    /// With a small probability, makes a watcher send a progress request or reconnect. Returns
    /// whether the watcher is no longer connected to `member`.
    fn maybe_churn_watcher(&mut self, member: MemberId, number: usize) -> bool {
        let watcher = &mut self.workload.watchers[number];
        let Some(stream) = watcher.stream_on(member) else {
            return true;
        };
        if !self.cx.is_injecting_faults || !watcher.stream.chance(watcher.churn_ppm) {
            return false;
        }
        if watcher.stream.chance(300_000) {
            self.cx.count("watcher disconnected");
            self.reconnect(member, stream, number);
            return true;
        }
        let machine = &mut self.cx.machines[&member];
        let now = machine.clock.read(self.cx.now_ns);
        let process = machine.process_mut();
        let view = process.node.view();
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
        };
        self.cx.checks.on_progress_request(now, process, watcher);
        process.hub.handle(now, stream, request, &view);
        watcher.toggle_side_watch(process, now);
        self.cx.count("watch progress requested");
        false
    }

    fn reconnect(&mut self, member: MemberId, stream: StreamId, number: usize) {
        let process = self.cx.machines.process_mut(member);
        process.hub.close(stream);
        process.streams.remove(&stream);
        self.on_watcher_disconnected(number);
    }
}
