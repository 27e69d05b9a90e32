//! Checks that a watch stream receives all that it is owed: events, and requested and periodic
//! progress notifications.
//!
//! A client may read slowly, so the checks run only while its stream is *drained*: the client has
//! read every response, and the member has announced no further work. Nothing but a new revision or
//! a timer wakes a drained stream, so whatever it lacks then would be delayed indefinitely.

use std::time::Duration;

use quorate_core::types::Time;
use quorate_proto::etcdserverpb as pb;

use super::health::{Health, Pending};
use crate::check::Facts;
use crate::check::ledger::Ledger;
use crate::check::outcome::Checked;
use crate::check::symptoms::Symptom;
use crate::check::watch::WatchChecker;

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
        }
    }

    /// Records a progress request that the member must respond to, because all watches on the stream
    /// are synced.
    pub(crate) fn on_progress_request(&mut self) {
        self.is_progress_requested = true;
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
