//! A member's background work. It publishes the member's name and client URLs, and runs
//! compactions in small steps.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::membershippb;

use super::context::Context;
use super::versions::Versions;
use crate::files::checkpoint::MemberRecord;
use crate::primitives::sizes::Size;
use crate::primitives::types::{Revision, Ticket, Time};
use crate::protocol::consensus::Proposal;
use crate::protocol::interface::Response;
use crate::state::apply::v2;
use crate::store::request::fits_quota;

/// How long the node waits for one of its own proposals to take effect before it retries the
/// proposal.
pub(super) const PROPOSAL_RETRY: Duration = Duration::from_secs(2);
/// A member that applies a publication later than this many retries waits for a newer one.
const PUBLICATIONS_MAX: usize = 64;
/// The number of rows (key revisions) that one compaction step visits. A step of this size takes
/// about a millisecond.
const COMPACT_ROWS_PER_FLUSH: Size = Size::new("upkeep compact rows per flush", 2000);
/// The interval between compaction steps on an idle node. A step takes about half of the interval,
/// so other threads can run during the other half.
const COMPACT_INTERVAL: Duration = Duration::from_millis(2);
/// The pause after a compaction step while writes arrive. All members compact at the same time, so a
/// step after every batch of writes would slow down the whole cluster. There is no pause if a
/// request waits for the compaction, or if the data cannot grow by another third.
const COMPACT_PAUSE: Duration = Duration::from_millis(15);
/// A pause ends early enough for compaction to visit this many rows for each row that is written. It
/// visits a row up to three times, so it always outruns the writes.
const VISITS_PER_WRITTEN_ROW: u64 = 12;

/// The state of the publication, which is proposed until it is applied, and of compactions.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    is_published: bool,
    /// The latest proposals of this process that publish the member.
    publications: VecDeque<Ticket>,
    publish_due: Time,
    /// The delayed replies to compaction requests that set `physical`. Each reply is sent once the
    /// compaction to its revision has finished. The revisions are ascending.
    compactions: VecDeque<(Revision, Ticket, Response)>,
    /// The end of the pause after the last compaction step, and `Store::rows_written` at that step.
    pause_ends: Time,
    rows_written: u64,
}

impl Upkeep {
    /// Whether the entry that publishes this member's name and client URLs has been applied since
    /// startup.
    pub(super) fn is_published(&self) -> bool {
        self.is_published
    }

    /// Records that the request `ticket` has published this member. A request from an earlier
    /// process does not count: it may list other URLs, and does not show that a quorum is up.
    pub(super) fn on_published(&mut self, ticket: Ticket) {
        self.is_published |= self.publications.contains(&ticket);
    }

    /// Proposes an entry that publishes this member's name and client URLs. After each start, the
    /// proposal is retried periodically until the entry has been applied.
    pub(super) fn publish_when_due(&mut self, cx: &mut Context, versions: &Versions) {
        if !self.is_published {
            self.publish_again(cx, versions);
        }
    }

    /// Like [`Self::publish_when_due`], even if the attributes are published. The entry then only
    /// advances the log.
    pub(super) fn publish_again(&mut self, cx: &mut Context, versions: &Versions) {
        if cx.now < self.publish_due {
            return;
        }
        self.publish_due = cx.now.after(PROPOSAL_RETRY);
        if self.publications.len() == PUBLICATIONS_MAX {
            self.publications.pop_front();
        }
        self.publications
            .push_back(Self::propose_publication(cx, versions));
    }

    fn propose_publication(cx: &mut Context, versions: &Versions) -> Ticket {
        let (name, client_urls) = (cx.config.name.clone(), cx.config.client_urls.clone());
        // etcd 3.4 panics on `ClusterMemberAttrSetRequest`, and etcd 3.7 ignores the v2 request.
        if versions.has_member_before((3, 5), &cx.state) {
            let member = MemberRecord {
                id: cx.config.member,
                name,
                client_urls,
                ..MemberRecord::default()
            };
            let id = cx.ids.take();
            let proposal = Proposal::Request(v2::encode_publication(id, &member));
            cx.proposals.queue(Ticket(id), proposal);
            return Ticket(id);
        }
        let set = membershippb::ClusterMemberAttrSetRequest {
            member_id: cx.config.member.0,
            member_attributes: Some(membershippb::Attributes { name, client_urls }),
        };
        cx.propose_internal(|request| request.cluster_member_attr_set = Some(set))
    }

    /// Defers the reply to a physical compaction request until the compacted revisions have been
    /// removed. The request is already applied, so it must not time out, however long the removal
    /// takes.
    pub(super) fn reply_after_compaction(
        &mut self,
        revision: Revision,
        ticket: Ticket,
        response: Response,
    ) {
        self.compactions.push_back((revision, ticket, response));
    }

    /// `room_bytes` is how much the data can grow before the disk is full, if that is known.
    pub(super) fn run_compaction_step(&mut self, cx: &mut Context, room_bytes: Option<u64>) {
        let store = &mut cx.state.store;
        let (rows_max, rows_written) = (COMPACT_ROWS_PER_FLUSH.get(), store.rows_written());
        if !store.is_compacting() {
            self.rows_written = rows_written;
            return;
        }
        let new_rows = rows_written.abs_diff(self.rows_written);
        let is_outrun = new_rows * VISITS_PER_WRITTEN_ROW >= rows_max as u64;
        let size = store.size_bytes();
        let is_short = !fits_quota(size, size / 3, cx.config.quota_bytes)
            || room_bytes.is_some_and(|it| it < size / 3);
        let is_urgent = is_short || !self.compactions.is_empty();
        if cx.now < self.pause_ends && !is_outrun && !is_urgent {
            return;
        }
        store.compact_step(rows_max);
        self.rows_written = rows_written;
        self.pause_ends = match new_rows > 0 && !is_urgent && store.is_compacting() {
            true => cx.now.after(COMPACT_PAUSE),
            false => cx.now,
        };
        self.reply_to_finished_compactions(cx);
    }

    /// Returns when to run the next compaction step. A compaction that a reader blocks waits for the
    /// next Raft tick, to avoid spinning.
    pub(super) fn compaction_deadline(&self, cx: &Context) -> Time {
        let store = &cx.state.store;
        match store.is_compacting() && !store.is_compaction_blocked() {
            true => self.pause_ends.max(cx.now.after(COMPACT_INTERVAL)),
            false => Time::NEVER,
        }
    }

    pub(super) fn reply_to_finished_compactions(&mut self, cx: &mut Context) {
        let finished = cx.state.store.finished_compaction();
        let is_finished = |(revision, ..): &mut (Revision, _, _)| Some(*revision) <= finished;
        while let Some((_, ticket, response)) = self.compactions.pop_front_if(is_finished) {
            cx.reply(ticket, Ok(response));
        }
    }

    /// Returns the requests that wait here for their reply.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.compactions.iter().map(|it| it.1)
    }

    pub(super) fn check(&self, cx: &Context) {
        assert!(
            self.publications.len() <= PUBLICATIONS_MAX,
            "publications_are_bounded"
        );
        assert!(
            self.publish_due <= cx.now.after(PROPOSAL_RETRY),
            "internal_proposals_are_retried"
        );
        let store = &cx.state.store;
        for (revision, ..) in &self.compactions {
            assert!(
                store.is_compacting() && Some(*revision) > store.finished_compaction(),
                "awaited_compaction_is_in_progress"
            );
        }
    }
}
