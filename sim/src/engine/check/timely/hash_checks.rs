//! Checks the schedule of the leader's two periodic corruption checks.
//!
//! The compaction check does not compare every compaction, and neither does etcd's. A member keeps
//! only its last ten hashes, and only in memory. It has no usable hash for a compaction that
//! overlapped another one or that left no key. The leader also skips all compactions before one on
//! which the members agree. The guarantee is therefore that the leader requests the peers' hashes
//! for *the newest compaction of which it has a hash*, once per interval, until all have responded.

use std::time::Duration;

use quorate_core::decisions::corruption::PeerHash;
use quorate_core::primitives::types::{Revision, Time};
use quorate_core::protocol::interface::{Input, Output};
use quorate_core::store::mvcc::HashKv;

use super::NodeStep;
use super::health::{Health, Pending};
use crate::case::options::ComparisonOptions;
use crate::engine::check::outcome::{Checked, Diagnose};
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Facts, show};

/// The corruption check schedule of one process.
#[derive(Debug)]
pub(crate) struct HashCheckSchedule {
    full: Timer,
    compaction: Timer,
    /// Whether the node waits for hashes.
    is_gathering: bool,
    /// The revision of the compaction that is being compared, and the member's own hash of it.
    requested: Option<(Revision, Option<HashKv>)>,
    /// The newest compaction for which all peers have returned a comparable hash.
    compared: Revision,
    /// The compaction that the next check must reach, and the time since which it has been waiting.
    uncompared: Option<(Revision, Time)>,
    /// The time of the last step before which the member was not the leader, or had no peers.
    leader_since: Time,
    /// The number of further full comparisons that may belong to a repair instead of the schedule.
    unscheduled: u8,
}

#[derive(Debug)]
struct Timer {
    name: &'static str,
    interval: Option<Duration>,
    /// The start of the last check, or of the process.
    started_at: Time,
    pending: Pending,
}

impl HashCheckSchedule {
    pub(crate) fn new(options: ComparisonOptions, now: Time) -> Self {
        let timer = |name, interval| Timer {
            name,
            interval,
            started_at: now,
            pending: Pending::default(),
        };
        Self {
            full: timer("full", Some(options.everything).filter(|it| !it.is_zero())),
            compaction: timer("compaction", options.compactions),
            is_gathering: false,
            requested: None,
            compared: Revision(0),
            uncompared: None,
            leader_since: now,
            unscheduled: 0,
        }
    }

    pub(crate) fn on_input(&mut self, input: &Input) {
        let Input::HashesGathered(gathered) = input else {
            return;
        };
        self.is_gathering = false;
        let Some((revision, own)) = self.requested else {
            return;
        };
        let is_comparable = |peer: &PeerHash| {
            let theirs = peer.answer.as_ref().map(|it| it.hash.compact_revision);
            theirs.is_ok_and(|theirs| own.is_none_or(|own| own.compact_revision == theirs))
        };
        if gathered.peers.iter().all(is_comparable) {
            self.compared = self.compared.max(revision);
            self.uncompared.take_if(|(it, _)| *it <= revision);
        }
    }

    /// Records a rejoin request or an alarm. The member then compares hashes to find out whether it
    /// has diverged and whether a quorum has its data, which looks like a scheduled check.
    pub(crate) fn on_repair(&mut self) {
        self.unscheduled = 3;
    }

    pub(crate) fn is_repairing(&self) -> bool {
        self.unscheduled > 0
    }

    /// Records that the member had no peers until `now`. A check that came due had no effect.
    pub(crate) fn on_alone(&mut self, now: Time) {
        self.leader_since = now;
    }

    /// Checks that a check that starts in `step` is not early. `hashes` returns the member's
    /// compaction hashes.
    pub(crate) fn on_step(
        &mut self,
        facts: &mut Facts,
        step: &NodeStep<'_>,
        hashes: impl Fn() -> Vec<HashKv>,
    ) -> Checked {
        if !step.before.leads {
            self.leader_since = step.now;
        }
        for output in step.outputs {
            let Output::GatherHashes {
                revision, peers, ..
            } = output
            else {
                continue;
            };
            self.is_gathering = true;
            let previous = self.requested.take();
            let is_scheduled = !self.is_repairing();
            if !is_scheduled {
                self.leader_since = step.now;
            }
            let Some(revision) = *revision else {
                // The second hash of a full check involves no peers.
                if !peers.is_empty() && is_scheduled {
                    self.full.on_started(facts, step)?;
                } else if !peers.is_empty() {
                    self.unscheduled -= 1;
                }
                continue;
            };
            // A check that falls back to an older compaction is still the same check.
            if is_scheduled && previous.is_none_or(|(previous, _)| revision >= previous) {
                self.compaction.on_started(facts, step)?;
            }
            self.uncompared.take_if(|(newest, _)| revision >= *newest);
            let own = hashes().into_iter().find(|it| it.hash_revision == revision);
            self.requested = Some((revision, own));
        }
        Ok(())
    }

    /// Checks that no check is overdue on a leader that has peers.
    pub(crate) fn poll(
        &mut self,
        facts: &mut Facts,
        health: &Health,
        step: &NodeStep<'_>,
        hashes: impl FnOnce() -> Vec<HashKv>,
    ) -> Checked {
        if self.compaction.interval.is_some() {
            let revisions = hashes().into_iter().map(|it| it.hash_revision);
            let newest = revisions.max().filter(|it| *it > self.compared);
            self.uncompared.take_if(|(it, _)| newest < Some(*it));
            self.uncompared = self.uncompared.or(newest.map(|it| (it, step.now)));
        }
        // Only one check runs at a time, so a check that waits for hashes delays the next one.
        let waits_since = |since: Time| (!self.is_gathering).then(|| since.max(self.leader_since));
        let full = waits_since(self.full.started_at);
        let compaction = self.uncompared.and_then(|(_, since)| waits_since(since));
        self.full
            .poll(facts, health, step, full)
            .shows(Symptom::LateFullCheck)?;
        self.compaction.poll(facts, health, step, compaction)
    }
}

impl Timer {
    fn on_started(&mut self, facts: &mut Facts, step: &NodeStep<'_>) -> Checked {
        let waited = step.now.since(self.started_at);
        self.started_at = step.now;
        self.pending = Pending::default();
        let is_due = self.interval.is_some_and(|interval| waited >= interval);
        facts.check("timely.hash-check", is_due, || {
            let interval = self
                .interval
                .map_or("off".to_owned(), |it| format!("{it:?}"));
            format!(
                "{} started a {} corruption check early: it waited {waited:?}, but the interval \
                 is {interval}",
                show::member(step.member),
                self.name
            )
        })
    }

    fn poll(
        &mut self,
        facts: &mut Facts,
        health: &Health,
        step: &NodeStep<'_>,
        waits_since: Option<Time>,
    ) -> Checked {
        let Some(interval) = self.interval else {
            return Ok(());
        };
        let waited = step.now.since(waits_since.unwrap_or(step.now));
        let wait = (waited >= interval).then_some(Duration::ZERO);
        let is_late = self.pending.is_late(health, step.now_ns, wait);
        facts.check("timely.hash-check", !is_late, || {
            format!(
                "{} is overdue for a {} corruption check: it has waited {waited:?}, but the \
                 interval is {interval:?}",
                show::member(step.member),
                self.name
            )
        })
    }
}
