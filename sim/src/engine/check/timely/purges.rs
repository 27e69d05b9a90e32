//! Checks when a member releases WAL entries. A finished checkpoint releases all entries that it
//! covers, except those that the receiver of a recent snapshot needs to catch up. A damaged segment
//! is released in any case. With a purge delay, the release comes later, but within that delay.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::primitives::repair::{DamagedData, FileDamage};
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{Input, Output};

use super::NodeStep;
use crate::engine::check::outcome::Checked;
use crate::engine::check::{Facts, show};

/// How long a leader keeps the entries that follow a snapshot, after it has sent the snapshot.
const RETENTION: Duration = Duration::from_secs(30);

/// The WAL retention of one process.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The relevant inputs in the node's inbox, in order.
    inbox: Vec<Completion>,
    /// The latest snapshot for each receiver, unless its transfer failed.
    sent: BTreeMap<MemberId, SentSnapshot>,
    /// The entries before this index are already released.
    released_before: u64,
    /// The entries before this index must be released to drop the damaged segments.
    damaged_before: u64,
    /// Whether the member has so little disk space that it may keep no entries for a follower.
    pub(crate) is_short: bool,
    /// The member's purge delay.
    delay: Duration,
    /// The delayed releases, each as its deadline and the index that it must reach.
    owed: Vec<(Time, u64)>,
    /// The index of the previous checkpoint, whose delay can end at any time.
    previous: u64,
}

#[derive(Clone, Copy, Debug)]
enum Completion {
    Checkpoint { index: u64 },
    Transfer { to: MemberId, done: bool },
}

#[derive(Clone, Copy, Debug)]
struct SentSnapshot {
    index: u64,
    /// The sender's term. A leader that steps down owes the receiver nothing.
    term: u64,
    finished_at: Option<Time>,
}

impl Retention {
    pub(crate) fn new(delay: Duration) -> Self {
        Self {
            delay,
            ..Self::default()
        }
    }

    pub(crate) fn on_input(&mut self, input: &Input) {
        self.inbox.push(match *input {
            Input::Checkpointed { index, done: true } => Completion::Checkpoint { index: index.0 },
            Input::SnapshotSent { to, done } => Completion::Transfer { to, done },
            _ => return,
        });
    }

    pub(crate) fn on_damage(&mut self, damage: &FileDamage) {
        if let DamagedData::Segment(next_first) = damage.data {
            self.damaged_before = self.damaged_before.max(next_first.0 + 1);
        }
    }

    pub(crate) fn on_step(&mut self, facts: &mut Facts, step: &NodeStep<'_>) -> Checked {
        for completion in std::mem::take(&mut self.inbox) {
            match completion {
                Completion::Checkpoint { index } => self.check_release(facts, step, index)?,
                Completion::Transfer { to, done: false } => _ = self.sent.remove(&to),
                Completion::Transfer { to, done: true } => {
                    let sent = self.sent.entry(to);
                    sent.and_modify(|it| it.finished_at = Some(step.now));
                }
            }
        }
        for output in step.outputs {
            match output {
                Output::SendSnapshot { to, message } => {
                    let sent = SentSnapshot {
                        index: message.snapshot.as_ref().map_or(0, |it| it.metadata.index),
                        term: message.term,
                        finished_at: None,
                    };
                    self.sent.insert(*to, sent);
                }
                Output::Write(write) => {
                    let before = write.purge_before.map_or(0, |index| index.0);
                    self.released_before = self.released_before.max(before);
                }
                Output::Stop(_) => self.owed.clear(),
                _ => {}
            }
        }
        self.owed.retain(|it| it.1 > self.released_before);
        let Some(&(deadline, before)) = self.owed.first() else {
            return Ok(());
        };
        facts.check("timely.purge", step.now < deadline, || {
            format!(
                "{} kept WAL entries too long: the purge delay for the entries before index \
                 {before} has ended",
                show::member(step.member)
            )
        })
    }

    /// Checks the entries that the member releases because its checkpoint at `index` is durable.
    fn check_release(&mut self, facts: &mut Facts, step: &NodeStep<'_>, index: u64) -> Checked {
        let released = step.outputs.iter().find_map(|output| match output {
            Output::Write(write) if write.snapshot.as_ref()?.index.0 == index => write.purge_before,
            _ => None,
        });
        let released = released.map_or(0, |before| before.0);
        let is_recent = |it: &&SentSnapshot| {
            it.finished_at
                .is_none_or(|at| step.now.since(at) < RETENTION)
        };
        let recent = self.sent.values().filter(is_recent);
        let is_owed = |it: &&SentSnapshot| step.after.leads && it.term == step.after.term;
        let first_kept = |first: u64, it: &SentSnapshot| first.min(it.index + 1);
        let mut least = recent.clone().fold(index + 1, first_kept);
        let mut most = recent.filter(is_owed).fold(index + 1, first_kept);
        if !self.delay.is_zero() {
            self.owed.push((step.now.after(self.delay), least - 1));
            least = self.released_before;
            most = most.min(self.previous);
        }
        self.previous = index;
        let most = most.max(self.released_before);
        let most = most.max(self.damaged_before.min(index + 1));
        let most = if self.is_short { index + 1 } else { most };
        facts.check("timely.purge", (least..=most).contains(&released), || {
            let (how, limit) = match released < least {
                true => ("kept WAL entries too long", least),
                false => ("released WAL entries early", most),
            };
            format!(
                "{} {how}: after its checkpoint at index {index}, it keeps the entries from index \
                 {released}, but the first entry that is still needed is {limit}",
                show::member(step.member)
            )
        })
    }
}
