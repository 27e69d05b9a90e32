//! Checks that a watch stream receives all that it is owed: events, and requested and periodic
//! progress notifications.
//!
//! A client may read slowly, so the checks run only while its stream is *drained*: the client has
//! read every response, and the member has announced no further work. Nothing but a new revision or
//! a timer wakes a drained stream, so whatever it lacks then would be delayed indefinitely.

use std::time::Duration;

use quorate_core::primitives::types::Time;
use quorate_proto::etcdserverpb as pb;

use super::health::{Health, Pending};
use crate::engine::check::Facts;
use crate::engine::check::ledger::Ledger;
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::watch::WatchChecker;

/// A member retains events for a client that pauses for a minute. This bound leaves room for the
/// granularity of its timer.
const PAUSE_MAX: Duration = Duration::from_millis(59_500);

/// The responses that a member owes to one watch stream.
#[derive(Debug)]
pub(crate) struct OwedResponses {
    /// A time before the stream was opened, on the member's clock.
    opened_after: Time,
    /// The interval of periodic progress notifications, if the watches requested them.
    interval: Option<Duration>,
    /// The member's revision when the stream was last drained.
    drained_revision: i64,
    is_progress_requested: bool,
    /// The state of the watch with the ID `i + 1` is at index `i`.
    watches: Vec<Notifications>,
    pub(crate) retention: OwedRetention,
}

/// The periodic progress notifications of one watch.
#[derive(Clone, Copy, Debug, Default)]
struct Notifications {
    received: u32,
    next: Pending,
}

impl OwedResponses {
    pub(crate) fn new(opened_after: Time, interval: Option<Duration>, watches: usize) -> Self {
        Self {
            opened_after,
            interval,
            drained_revision: 0,
            is_progress_requested: false,
            watches: vec![Notifications::default(); watches],
            retention: OwedRetention::default(),
        }
    }

    /// Records a progress request that the member must respond to, because all watches on the stream
    /// are synced.
    pub(crate) fn on_progress_request(&mut self) {
        self.is_progress_requested = true;
    }

    /// Withdraws that request, because a watch has fallen behind since. Returns whether there was one.
    pub(crate) fn on_watch_behind(&mut self) -> bool {
        std::mem::take(&mut self.is_progress_requested)
    }

    /// Checks that a progress notification is neither early nor outdated.
    pub(crate) fn on_response(
        &mut self,
        facts: &mut Facts,
        now: Time,
        response: &pb::WatchResponse,
    ) -> Checked {
        let position = usize::try_from(response.watch_id - 1).ok();
        let mut watch = position.and_then(|position| self.watches.get_mut(position));
        if let Some(watch) = &mut watch {
            watch.next = Pending::default();
        }
        if response.created || response.canceled || !response.events.is_empty() {
            return Ok(());
        }
        let revision = response.header.as_ref().map_or(0, |it| it.revision);
        let known = self.drained_revision;
        facts.check(Symptom::OutdatedProgress, revision >= known, || {
            format!(
                "a progress notification is outdated: it reports revision {revision}, but the \
                 stream had already caught up with revision {known}"
            )
        })?;
        let Some(watch) = watch else {
            self.is_progress_requested = false;
            return Ok(());
        };
        watch.received += 1;
        let (age, received) = (now.since(self.opened_after), watch.received);
        let is_due = self.interval.is_some_and(|it| it * received <= age);
        facts.check("timely.progress", is_due, || {
            let interval = self
                .interval
                .map_or("off".to_owned(), |it| format!("{it:?}"));
            format!(
                "a progress notification came early: it is number {received} within {age:?}, but \
                 the interval is {interval}"
            )
        })
    }

    /// Checks that a drained stream has received all events up to the member's `revision`, and the
    /// response to its progress request.
    pub(crate) fn check_drained(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        watches: &[WatchChecker],
        revision: i64,
    ) -> Checked {
        if self.is_progress_requested {
            facts.check("timely.progress", false, || {
                "a progress request got no response, although all watches were synced".to_owned()
            })?;
        }
        let checked = std::mem::replace(&mut self.drained_revision, revision);
        if revision <= checked {
            return Ok(());
        }
        for watch in watches {
            let missed = watch.first_undelivered(ledger, checked + 1..=revision);
            facts.check("timely.watch", missed.is_none(), || {
                format!(
                    "a watch event is being withheld: the member has applied revision {revision} \
                     and has nothing left to send, but {watch} has not received {}",
                    missed.map(ToString::to_string).unwrap_or_default()
                )
            })?;
        }
        Ok(())
    }

    /// Checks that no watch on a drained stream is overdue for a periodic notification. A watch is
    /// owed none until the member has reached the watch's start revision.
    pub(crate) fn check_periodic(
        &mut self,
        facts: &mut Facts,
        health: &Health,
        now_ns: u64,
        start_revisions: &[i64],
    ) -> Checked {
        let Some(interval) = self.interval.filter(|_| health.since_ns().is_some()) else {
            return Ok(());
        };
        // A watch skips the first notification after an event, and the timer has 10% of jitter.
        let wait = 2 * (interval + interval / 10);
        for (id, (watch, start)) in (1..).zip(self.watches.iter_mut().zip(start_revisions)) {
            let is_owed = *start <= self.drained_revision;
            let is_late = watch.next.is_late(health, now_ns, is_owed.then_some(wait));
            facts.check("timely.progress", !is_late, || {
                format!(
                    "a progress notification is overdue: watch {id} has been idle for more than \
                     {wait:?}, but the interval is {interval:?}"
                )
            })?;
        }
        Ok(())
    }
}

/// Checks that a compaction takes nothing from a stream that was up to date, and whose client reads.
#[derive(Debug, Default)]
pub(crate) struct OwedRetention {
    /// Whether the member must retain the stream's events: it was drained, and has not stalled since.
    is_protected: bool,
    /// When the client last read, unless it is waiting for the member.
    read_at: Option<Time>,
}

impl OwedRetention {
    pub(crate) fn on_drained(&mut self, now: Time) {
        self.is_protected = true;
        self.read_at = Some(now);
    }

    /// A snapshot may lack the history that the stream needs.
    pub(crate) fn on_snapshot(&mut self) {
        self.is_protected = false;
    }

    pub(crate) fn on_pull(&mut self, now: Time, waits: bool) {
        let has_stalled = self.read_at.is_some_and(|at| now.since(at) > PAUSE_MAX);
        self.is_protected &= !has_stalled;
        self.read_at = (!waits).then_some(now);
    }

    pub(crate) fn check(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        watches: &[WatchChecker],
        response: &pb::WatchResponse,
    ) -> Checked {
        let position = usize::try_from(response.watch_id - 1).ok();
        let (true, Some(watch)) = (self.is_protected, position.and_then(|it| watches.get(it)))
        else {
            return Ok(());
        };
        facts.check("watch.compacted", response.compact_revision == 0, || {
            format!("a compaction canceled a healthy watch: {watch} was up to date and being read")
        })?;
        let bare = response
            .events
            .iter()
            .filter(|it| watch.prev_kv && it.prev_kv.is_none());
        let lost = bare.filter_map(|it| it.kv.as_ref()).find(|kv| {
            kv.create_revision != kv.mod_revision
                && ledger.model().get(&kv.key, kv.mod_revision - 1).is_some()
        });
        facts.check("watch.delivery", lost.is_none(), || {
            format!(
                "a healthy watch lost a previous value: {watch} was up to date and being read, but \
                 received revision {} without `prev_kv`",
                lost.map_or(0, |kv| kv.mod_revision)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::{ledger_of, put};

    #[test]
    fn only_a_stalled_client_may_lose_events_or_previous_values() {
        let ledger = ledger_of([put("a", ""), put("a", "")]);
        let watches = [WatchChecker {
            key: "a".into(),
            range_end: "".into(),
            prev_kv: true,
            no_delete: false,
            next: 3,
        }];
        let kv = ledger.model().get(b"a", 3).cloned();
        let event = quorate_proto::mvccpb::Event {
            kv,
            ..Default::default()
        };
        for (compact_revision, events) in [(4, vec![]), (0, vec![event])] {
            let response = pb::WatchResponse {
                watch_id: 1,
                compact_revision,
                events,
                ..Default::default()
            };
            for waits in [false, true] {
                let mut owed = OwedRetention::default();
                owed.on_drained(Time(0));
                owed.on_pull(Time(0), waits);
                owed.on_pull(Time(0).after(2 * PAUSE_MAX), false);
                let checked = owed.check(&mut Facts::new(), &ledger, &watches, &response);
                assert_eq!(checked.is_err(), waits);
            }
        }
    }
}
