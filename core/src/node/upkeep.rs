//! Background work: publishing member attributes, raising NOSPACE and incremental compaction.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::membershippb;

use super::context::Context;
use super::versions::cluster_version;
use crate::apply::v2;
use crate::boundary::Response;
use crate::checkpoint::MemberRecord;
use crate::consensus::Proposal;
use crate::types::{Ticket, Time};

/// The delay before an internal proposal that had no effect is retried.
pub(super) const PROPOSAL_RETRY: Duration = Duration::from_secs(2);
/// The number of rows that one compaction step removes, which takes about a millisecond.
const COMPACT_ROWS_PER_FLUSH: usize = 2000;
/// The interval between compaction steps on an idle node. It leaves half of the CPU to other
/// threads.
pub(super) const COMPACT_INTERVAL: Duration = Duration::from_millis(2);

/// The flags and retry timers of the background work. Proposals can be lost, so each is retried
/// until it is applied.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    is_published: bool,
    publish_due: Time,
    wants_no_space_alarm: bool,
    alarm_due: Time,
    /// The replies to physical compactions, held until their rows are removed.
    compactions: Vec<(Ticket, Response)>,
}

impl Upkeep {
    /// Whether this process's name and client URLs have been applied.
    pub(super) fn is_published(&self) -> bool {
        self.is_published
    }

    pub(super) fn on_published(&mut self) {
        self.is_published = true;
    }

    /// Proposes this member's name and client URLs, once after each start.
    pub(super) fn publish_when_due(&mut self, cx: &mut Context) {
        if self.is_published || cx.now < self.publish_due {
            return;
        }
        self.publish_due = cx.now.after(PROPOSAL_RETRY);
        let (name, client_urls) = (cx.config.name.clone(), cx.config.client_urls.clone());
        // etcd 3.4 panics on the v3 request. Version 3.0 only means that the leader is undecided.
        if cluster_version(&cx.state).is_some_and(|version| ((3, 1)..(3, 5)).contains(&version)) {
            let member = MemberRecord {
                id: cx.config.member,
                name,
                client_urls,
                ..MemberRecord::default()
            };
            let id = cx.ids.take();
            let proposal = Proposal::Request(v2::encode_publication(id, &member));
            return cx.proposals.queue(Ticket(id), proposal);
        }
        let set = membershippb::ClusterMemberAttrSetRequest {
            member_id: cx.config.member.0,
            member_attributes: Some(membershippb::Attributes { name, client_urls }),
        };
        cx.propose_internal(|request| request.cluster_member_attr_set = Some(set));
    }

    /// Records that this member rejected a write for lack of space, with no alarm active.
    pub(super) fn on_quota_exceeded(&mut self) {
        self.wants_no_space_alarm = true;
    }

    /// Records that NOSPACE is active, which covers all earlier rejections. A leftover request
    /// would raise the alarm again after an operator has freed space and disarmed it.
    pub(super) fn on_no_space_alarm(&mut self) {
        self.wants_no_space_alarm = false;
    }

    pub(super) fn raise_no_space_when_due(&mut self, cx: &mut Context) {
        if self.wants_no_space_alarm && cx.now >= self.alarm_due {
            self.alarm_due = cx.now.after(PROPOSAL_RETRY);
            cx.raise_alarm(cx.config.member, pb::AlarmType::Nospace);
        }
    }

    /// Holds the reply to a physical compaction. The compaction is applied, so it must not time
    /// out, however long removing its rows takes.
    pub(super) fn reply_after_compaction(&mut self, ticket: Ticket, response: Response) {
        self.compactions.push((ticket, response));
    }

    pub(super) fn run_compaction_step(&mut self, cx: &mut Context) {
        if cx.state.store.is_compacting() && cx.state.store.compact_step(COMPACT_ROWS_PER_FLUSH) {
            self.on_compaction_finished(cx);
        }
    }

    pub(super) fn on_compaction_finished(&mut self, cx: &mut Context) {
        for (ticket, response) in std::mem::take(&mut self.compactions) {
            cx.reply(ticket, Ok(response));
        }
    }
}
