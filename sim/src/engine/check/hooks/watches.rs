//! Feeds the watch streams to `timely::watches`, which checks what they are owed.

use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::store::watch::StreamId;
use quorate_proto::etcdserverpb as pb;

use super::Checkers;
use crate::engine::check::outcome::Checked;
use crate::engine::check::timely::watches::OwedResponses;
use crate::engine::clients::workload::watcher::{Watcher, watcher_on};
use crate::engine::world::machine::Process;
use crate::engine::world::setup::progress_interval;

impl Checkers {
    /// Records that the watcher with this number will read from its stream at `at_ns`.
    pub(crate) fn on_watch_read_scheduled(&mut self, number: usize, at_ns: u64) {
        let latest_ns = self.timeliness.watch_reads_ns.entry(number).or_default();
        *latest_ns = at_ns.max(*latest_ns);
    }

    /// Checks the drained streams of a member that has finished a step and served its watches.
    pub(crate) fn check_watch_streams(
        &mut self,
        now_ns: u64,
        process: &Process,
        watchers: &[Watcher],
    ) -> Checked {
        if self.exempts_altered(process.member) {
            return Ok(());
        }
        let (facts, timely) = (&mut self.facts, &mut self.timeliness);
        let timers = &mut timely.processes[&process.member];
        if timers.streams.len() > process.streams.len() {
            timers
                .streams
                .retain(|id, _| process.streams.contains_key(id));
        }
        if process.streams.is_empty() {
            timers.streams_checked_at = timers.stepped_at;
            return Ok(());
        }
        let is_hub_idle = process.are_watches_current(timers.stepped_at);
        let revision = self.ledger.revisions_at(process.node.applied().0);
        let (revision, _) = revision.expect("an applied index is committed");
        for (id, number) in &process.streams {
            let watcher = &watchers[*number];
            let owed = timers.streams.entry(*id).or_insert_with(|| {
                let interval = Some(progress_interval(&self.setup.options));
                let interval = interval.filter(|_| watcher.progress_notify);
                OwedResponses::new(timers.streams_checked_at, interval, watcher.watches.len())
            });
            if process.hub.watchers().1 > 0 && owed.on_watch_behind() {
                self.coverage
                    .count("progress request overtaken by a backlog");
            }
            let has_read = || timely.watch_reads_ns.get(number) < Some(&now_ns);
            if is_hub_idle && !watcher.is_read_scheduled && has_read() {
                owed.retention.on_drained(timers.stepped_at);
                let starts = &watcher.start_revisions;
                owed.check_drained(facts, &self.ledger, &watcher.watches, revision)
                    .and_then(|()| owed.check_periodic(facts, &timely.health, now_ns, starts))
                    .map_err(|it| it.with_context(&watcher_on(*number, process.member)))?;
            }
        }
        timers.streams_checked_at = timers.stepped_at;
        Ok(())
    }

    /// Records a progress request that `watcher` is about to send. As in etcd, a member ignores the
    /// request while a watch on the stream is behind, or waits for its start revision.
    pub(crate) fn on_progress_request(&mut self, now: Time, process: &Process, watcher: &Watcher) {
        let (revision, (_, behind)) = (process.node.view().revision().0, process.hub.watchers());
        // A side watch may have been compacted without the client knowing it yet.
        let has_started =
            !watcher.has_side_watch() && watcher.start_revisions.iter().all(|it| *it <= revision);
        let is_synced = has_started && behind == 0 && process.are_watches_current(now);
        let timers = &mut self.timeliness.processes[&process.member];
        let stream = watcher.stream_on(process.member).filter(|_| is_synced);
        if let Some(owed) = stream.and_then(|id| timers.streams.get_mut(&id)) {
            owed.on_progress_request();
        }
    }

    /// Records that a client was ready for a response, and whether the member made it wait.
    pub(crate) fn on_watch_pull(&mut self, now: Time, member: MemberId, id: StreamId, waits: bool) {
        if let Some(owed) = self.timeliness.processes[&member].streams.get_mut(&id) {
            owed.retention.on_pull(now, waits);
        }
    }

    /// Checks the timing of a response that `watcher` has read from `member`.
    pub(crate) fn check_watch_timing(
        &mut self,
        now: Time,
        member: MemberId,
        watcher: &Watcher,
        response: &pb::WatchResponse,
    ) -> Checked {
        let streams = &mut self.timeliness.processes[&member].streams;
        match watcher
            .stream_on(member)
            .and_then(|id| streams.get_mut(&id))
        {
            Some(owed) => {
                let facts = &mut self.facts;
                owed.retention
                    .check(facts, &self.ledger, &watcher.watches, response)?;
                owed.on_response(facts, now, response)
            }
            None => Ok(()),
        }
    }
}
