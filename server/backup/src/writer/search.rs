//! Selects the timeline that a leader writes to. A timeline is the backup of one Raft log. The
//! selection fences off deposed leaders and clones (other clusters with the same ID).
//!
//! Each leader that writes a backup keeps a progress record (`Head`) next to that backup. Before it
//! uploads entries, the leader announces its Raft log position in that record. A leader continues
//! an existing timeline only if its own Raft log contains every position announced for that
//! timeline. Otherwise, the leader starts a new timeline.
//!
//! In both cases, the leader first reads the existing backup, and then confirms its leadership with
//! a new linearizable read. Without that confirmation, a deposed leader would mistake its
//! successor's entries for those of another cluster.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;

#[cfg(feature = "museum")]
use quorate_core::bugs::{Bug, is_injected};

use super::origin::OriginLookup;
use super::seek::PositionLookup;
use super::session::Session;
use super::{Action, CLOCK_STEP_MIN_MS, Context, Notice, Outcome, unexpected};
use crate::catalog::{Catalog, Timeline};
use crate::head::{Fork, Head, Heads, Origin, Position, fingerprint};
use crate::inventory::Inventory;
use crate::moment::Moment;
use crate::object::{Kind, Object};
use crate::segment::Segment;

/// A new leader looks for an existing backup to continue. If Quorate 0.1.0 was the last writer of a
/// backup (see [`HeadlessTimeline`]), the leader must read its log segments to learn where it ends.
/// The leader examines at most `HEADLESS_MAX` such backups, and reads at most [`SEGMENTS_MAX`]
/// segments of each.
const HEADLESS_MAX: usize = 3;
const SEGMENTS_MAX: usize = 16;

/// The reason why a leader must select a timeline to write to. A timeline is the backup of one Raft
/// log, made up of snapshots and log segments.
#[derive(Debug)]
pub(super) enum SearchReason {
    /// The leader was just elected. It might be able to continue an existing timeline (the backup
    /// of one Raft log) instead of starting a new one.
    Elected,
    /// The leader cannot continue its timeline (the backup of one Raft log), because the next
    /// entries to upload have been purged from the WAL. The field is this leader's upload progress
    /// in that timeline.
    Gap(Head),
    /// Another backup writer has taken over the timeline (backup directory) that this leader was
    /// writing to. The other writer's term is the same or higher. If a quorum then confirms that
    /// this member is still the leader, the other writer must belong to a clone of the cluster.
    ///
    /// The `Head` records how far this leader got in uploading, and the `Fork` records where the
    /// two writers diverge.
    Overtaken(Head, Fork),
    /// This cluster is a clone of another cluster, so both have the same cluster ID. The original
    /// cluster has taken back the backup directory (timeline) that this leader was writing to. The
    /// field is the path of that directory.
    Cloned(String),
}

#[derive(Debug)]
pub(super) struct TimelineSearch {
    /// The monotonic time since which the backup has been lagging behind the cluster's writes.
    pub(super) since: Duration,
    reason: SearchReason,
    step: Step,
    heads: Heads,
    /// The monotonic time of the last read from the backup target.
    read_at: Duration,
    /// The existing backups that this leader might append to, instead of starting a new backup.
    /// Each is the backup of one Raft log, called a timeline. The most recently written backup is
    /// last.
    candidates: Vec<Candidate>,
    headless: Vec<HeadlessTimeline>,
    has_listed: bool,
    /// Whether the local log has another entry at a position that the newest timeline announces.
    has_other_entry: bool,
}

#[derive(Debug)]
enum Step {
    ReadHeads,
    Choose,
    Compare(PositionLookup),
    List,
    ReadSegment,
    FindOrigin(OriginLookup),
    Start(PositionLookup, Origin),
}

#[derive(Debug)]
struct Candidate {
    /// The progress record of the last leader that wrote to this candidate. A candidate is an
    /// existing backup of one Raft log. If the current leader chooses this candidate, it resumes
    /// the backup from this record.
    head: Head,
    /// The Raft log positions that earlier leaders recorded in this backup, and that the current
    /// leader has not verified yet. The current leader can continue the backup only if its own Raft
    /// log contains all of these positions.
    unchecked: Vec<Position>,
}

/// A timeline (the backup of one Raft log) that was last written by Quorate 0.1.0. That version
/// stores no `Head`, the record of a leader's upload progress. `head` is therefore reconstructed
/// from `segments`, the uploaded batches of Raft entries.
#[derive(Debug)]
struct HeadlessTimeline {
    head: Head,
    segments: Vec<Object>,
}

impl TimelineSearch {
    pub(super) fn new(reason: SearchReason, since: Duration) -> Box<Self> {
        Box::new(Self {
            since,
            reason,
            step: Step::ReadHeads,
            heads: Heads::default(),
            read_at: since,
            candidates: Vec::new(),
            headless: Vec::new(),
            has_listed: false,
            has_other_entry: false,
        })
    }

    pub(super) fn restart(&mut self) {
        let reason = std::mem::replace(&mut self.reason, SearchReason::Elected);
        *self = *Self::new(reason, self.since);
    }

    pub(super) fn poll(&mut self, context: &Context) -> Option<Action> {
        if matches!(self.step, Step::Choose) {
            let confirmed = context.confirmed;
            let is_confirmed = confirmed.is_some_and(|it| it.monotonic > self.read_at);
            #[cfg(feature = "museum")]
            let is_confirmed = is_confirmed || is_injected(Bug::DeposedLeader);
            if !is_confirmed {
                return None;
            }
            self.step = self.choose(context);
        }
        Some(match &self.step {
            Step::ReadHeads => Action::ReadHeads,
            Step::Compare(lookup) | Step::Start(lookup, _) => lookup.action(),
            Step::FindOrigin(lookup) => lookup.action(),
            Step::List => Action::List,
            Step::ReadSegment => Action::Read(self.headless.last()?.segments.last()?.path.clone()),
            Step::Choose => unreachable!("`choose` never returns `Step::Choose`"),
        })
    }

    fn choose(&mut self, context: &Context) -> Step {
        let applied = context.timestamps.applied();
        let is_possible = |it: &Position| it.index <= applied && it.fingerprint != 0;
        self.candidates
            .retain(|candidate| candidate.unchecked.iter().all(is_possible));
        match self.candidates.last().and_then(|it| it.unchecked.last()) {
            Some(position) => Step::Compare(PositionLookup::new(position.index)),
            None if matches!(self.reason, SearchReason::Elected) && !self.has_listed => Step::List,
            None => {
                let revision = context.timestamps.sample(applied).map(|it| it.revision);
                let first_served = context.first_served.filter(|_| self.is_other_log(context));
                Step::FindOrigin(OriginLookup::new(
                    applied,
                    revision.unwrap_or(0),
                    first_served,
                ))
            }
        }
    }

    fn newest_head(&self) -> Option<&Head> {
        self.heads.valid.iter().max_by_key(|head| head.heartbeat)
    }

    /// Returns whether the local log certainly differs from the newest one in the backup. This
    /// leader was confirmed after it read the heads, so no head of its own cluster is ahead of it.
    fn is_other_log(&self, context: &Context) -> bool {
        let is_ahead = |head: &Head| {
            let is_own = head.process() == context.settings.writer;
            let has_later_term = !is_own && head.term >= context.term();
            has_later_term || head.announced.index > context.timestamps.applied()
        };
        self.has_other_entry || self.newest_head().is_some_and(is_ahead)
    }

    pub(super) fn complete(
        &mut self,
        context: &mut Context,
        outcome: Outcome,
    ) -> Option<Box<Session>> {
        match (&mut self.step, outcome) {
            (Step::FindOrigin(lookup), Outcome::Entries(entries)) => {
                let origin = lookup.complete(&entries)?;
                self.step = Step::Start(PositionLookup::new(context.timestamps.applied()), origin);
                return None;
            }
            (Step::Start(lookup, origin), Outcome::Entries(entries)) => {
                let (position, origin) = (lookup.complete(&entries)?, *origin);
                return Some(self.start(context, position, origin));
            }
            (Step::Compare(lookup), Outcome::Entries(entries)) => {
                let position = lookup.complete(&entries)?;
                self.step = Step::Choose;
                return self.compare(context, position);
            }
            (Step::ReadHeads, Outcome::Heads(heads)) => {
                context.observe_heads(&heads);
                if matches!(self.reason, SearchReason::Elected) {
                    self.candidates = candidates(&heads, context);
                }
                self.heads = heads;
            }
            (Step::List, Outcome::Catalog(catalog)) => self.on_listing(context, catalog),
            (Step::ReadSegment, Outcome::Content(content)) => self.on_segment(content),
            (_, outcome) => unexpected(&outcome),
        }
        self.read_at = context.now.monotonic;
        self.step = if self.headless.is_empty() {
            Step::Choose
        } else {
            Step::ReadSegment
        };
        None
    }

    fn compare(&mut self, context: &mut Context, local_position: Position) -> Option<Box<Session>> {
        let mut candidate = self.candidates.pop()?;
        if candidate.unchecked.pop() != Some(local_position) {
            // A position without a fingerprint was purged from the WAL, which proves nothing.
            let newest = self.newest_head();
            let is_newest = newest.is_some_and(|it| it.timeline == candidate.head.timeline);
            self.has_other_entry |= is_newest && local_position.fingerprint != 0;
            return None;
        }
        if !candidate.unchecked.is_empty() {
            self.candidates.push(candidate);
            return None;
        }
        let head = Head {
            term: context.term(),
            writer: context.settings.writer,
            generation: 0,
            ..candidate.head
        };
        let step = context.now.wall.0.saturating_sub(head.complete_until);
        if step < 0 && step.unsigned_abs() >= CLOCK_STEP_MIN_MS {
            context.notices.push(Notice::ClockStep(step));
        }
        let checked = self
            .heads
            .for_timeline(&head.timeline)
            .map(|it| it.announced);
        let checked = checked.collect();
        Some(Session::resume(context, head, checked, self.since))
    }

    fn on_listing(&mut self, context: &mut Context, catalog: Catalog) {
        self.has_listed = true;
        let id = context.settings.cluster;
        let Some(cluster) = catalog.clusters.into_iter().find(|it| it.id == id) else {
            return;
        };
        let inventory = Inventory::new(cluster, &self.heads);
        let mut timelines: Vec<_> = inventory.timelines().iter().collect();
        timelines.sort_by_key(|it| Reverse(it.heartbeat));
        for summary in timelines {
            context.advance_clock(summary.heartbeat, context.now);
            let path = &summary.timeline.path;
            let mut segments = summary.timeline.segments.clone();
            segments.sort_by_key(Object::last);
            let segments = segments.split_off(segments.len().saturating_sub(SEGMENTS_MAX));
            let Some(last) = segments.last() else {
                continue;
            };
            let mut heads = self.heads.for_timeline(path);
            if heads.all(|head| head.announced.index < last.last())
                && may_write_to(&self.heads, path, context)
                && self.headless.len() < HEADLESS_MAX
            {
                let head = Head {
                    timeline: path.clone(),
                    lineage: summary.lineage.clone(),
                    lineage_start: summary.lineage_start,
                    end: last.last(),
                    complete_until: last.time.0,
                    needs_snapshot: summary.timeline.snapshots.is_empty(),
                    ..Head::default()
                };
                self.headless.push(HeadlessTimeline { head, segments });
            }
        }
    }

    fn on_segment(&mut self, content: Bytes) {
        let mut timeline = self
            .headless
            .pop()
            .expect("a segment is read only for a headless timeline");
        let object = timeline
            .segments
            .pop()
            .expect("the segment that was read is still listed");
        let Kind::Segment { first, last } = object.kind else {
            return;
        };
        let Ok(segment) = Segment::read(&object.path, content, first, last) else {
            return;
        };
        let position = &mut timeline.head.announced;
        if position.index == 0 {
            position.index = last;
            position.term = segment.entries.last().map_or(0, |entry| entry.term);
        }
        match segment.entries.iter().rev().find_map(fingerprint) {
            Some(found) => {
                position.fingerprint = found;
                self.candidates.push(Candidate {
                    unchecked: vec![*position],
                    head: timeline.head,
                });
            }
            None if timeline.segments.is_empty() => {}
            None => self.headless.push(timeline),
        }
    }

    fn start(&self, context: &mut Context, position: Position, origin: Origin) -> Box<Session> {
        let (settings, lineage_start) = (&context.settings, context.heartbeat);
        let name = Timeline::new_path(settings.cluster, settings.member, Moment(lineage_start));
        let timeline = format!("{name}-{:04x}", settings.writer & 0xffff);
        let mut head = Head {
            lineage: timeline.clone(),
            lineage_start,
            timeline,
            term: context.term(),
            writer: settings.writer,
            announced: position,
            origin: Some(origin),
            end: position.index,
            complete_until: context.confirmed.unwrap_or_default().wall.0,
            ..Head::default()
        };
        let predecessor = match &self.reason {
            SearchReason::Elected => None,
            SearchReason::Gap(old) => {
                context.notices.push(Notice::Lost(format!(
                    "entry {} was purged from the WAL before it was backed up",
                    old.end + 1
                )));
                Some(old)
            }
            SearchReason::Overtaken(old, fork) => {
                context.notices.push(Notice::Conflict(old.timeline.clone()));
                head.fork = Some(fork.clone());
                // A lineage is the set of backups that come from the same Raft log. The new backup
                // normally joins the lineage of the previous backup, `old`. In this case, however,
                // another cluster with the same ID has taken over `old`. If that cluster has
                // already started a later backup in the same lineage, start a new lineage instead.
                let mut heads = self.heads.valid.iter();
                let moved = heads.any(|it| it.lineage == old.lineage && it.timeline > old.timeline);
                Some(old).filter(|_| !moved)
            }
            SearchReason::Cloned(old) => {
                context.notices.push(Notice::Conflict(old.clone()));
                None
            }
        };
        if let Some(old) = predecessor {
            head.lineage = old.lineage.clone();
            head.lineage_start = old.lineage_start;
            head.origin = old.origin;
        }
        Session::start(context, head, self.since)
    }
}

/// Returns whether this leader may write to `timeline` (the backup of one Raft log), assuming that
/// the leader's own Raft log matches the timeline. Both of these must hold:
///
/// - No clone (a cluster started from a copy of the data) has taken over the timeline.
/// - Every other writer of the timeline has an earlier term than this leader.
fn may_write_to(heads: &Heads, timeline: &str, context: &Context) -> bool {
    let is_earlier = |head: &Head| {
        head.term < context.term()
            || (head.term, head.process()) == (context.term(), context.settings.writer)
    };
    heads.fork_of(timeline).is_none() && heads.for_timeline(timeline).all(is_earlier)
}

fn candidates(heads: &Heads, context: &Context) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for head in &heads.valid {
        // Resuming a timeline that already has a successor would make one cluster look like two.
        let mut others = heads.valid.iter();
        let is_superseded =
            others.any(|it| it.lineage == head.lineage && it.timeline > head.timeline);
        #[cfg(feature = "museum")]
        let is_superseded = is_superseded && !is_injected(Bug::SupersededTimeline);
        if is_superseded
            || heads.latest(&head.timeline) != Some(head)
            || !may_write_to(heads, &head.timeline, context)
        {
            continue;
        }
        // Each process that wrote to this timeline (the backup of one Raft log) has recorded the
        // last Raft log position that it might upload. Compare a recorded position with this
        // member's log only if it is at or after `head.end`, the last uploaded index. The
        // timeline's most recent writer has already verified the earlier positions.
        let announced = heads.for_timeline(&head.timeline).map(|it| it.announced);
        candidates.push(Candidate {
            head: head.clone(),
            unchecked: announced.filter(|it| it.index >= head.end).collect(),
        });
    }
    candidates.sort_by_key(|candidate| candidate.head.heartbeat);
    candidates
}
