//! Background work: publishing member attributes, raising alarms, expiring leases and incremental
//! compaction.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::membershippb;

use super::Node;
use crate::apply::v2;
use crate::checkpoint::MemberRecord;
use crate::member::version::major_minor;
use crate::types::{Ticket, Time};

/// The delay before an internal proposal that had no effect is retried.
pub(super) const PROPOSAL_RETRY: Duration = Duration::from_secs(2);
/// The number of rows that one compaction step removes, which takes about a millisecond.
const COMPACT_ROWS_PER_FLUSH: usize = 2000;
/// The interval between compaction steps on an idle node. It leaves half of the CPU to other
/// threads.
pub(super) const COMPACT_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum number of lease revocations per flush. The lessor also rate-limits them.
const REVOKES_PER_FLUSH: usize = 500;

/// A sole voter delays its campaign while more entries than this are unapplied, because raft-rs
/// copies all of them when it campaigns.
const CAMPAIGN_UNAPPLIED_MAX: u64 = 10_000;

/// The flags and retry timers for the node's internal proposals.
#[derive(Debug)]
pub(super) struct Upkeep {
    pub(super) is_published: bool,
    pub(super) wants_no_space_alarm: bool,
    publish_due: Time,
    pub(super) version_due: Time,
    alarm_due: Time,
}

impl Upkeep {
    pub(super) fn new(now: Time) -> Self {
        Self {
            is_published: false,
            wants_no_space_alarm: false,
            publish_due: now,
            version_due: now,
            alarm_due: now,
        }
    }
}

impl Node {
    /// Runs all background work that is due. Called before each Raft step.
    pub(super) fn run_upkeep(&mut self) {
        self.update_leadership();
        self.expire_requests();
        self.run_compaction_step();
        self.checkpoint_when_due();
        self.serve_backup_requests();
        if self.exit_at.is_some() {
            return;
        }
        if !self.consensus.is_leader()
            && self.consensus.is_single_voter()
            && !self.has_large_apply_backlog()
        {
            self.consensus.campaign();
        }
        if !self.can_propose_internal() {
            return;
        }
        self.publish();
        self.raise_no_space();
        self.check_corruption_when_due();
        if self.consensus.is_leader() {
            self.expire_leases();
            self.update_cluster_version();
        }
    }

    /// Whether an internal proposal can succeed: this member is not removed, a leader is known, and
    /// no transfer is in progress.
    pub(super) fn can_propose_internal(&self) -> bool {
        self.exit_at.is_none()
            && self.consensus.leader().is_some()
            && !self.consensus.is_transferring()
    }

    fn has_large_apply_backlog(&self) -> bool {
        self.consensus.committed().0 > self.state.index.0 + CAMPAIGN_UNAPPLIED_MAX
    }

    fn run_compaction_step(&mut self) {
        if self.state.store.is_compacting() && self.state.store.compact_step(COMPACT_ROWS_PER_FLUSH)
        {
            self.reply_to_compactions();
        }
    }

    /// Proposes this member's name and client URLs after each start, and retries until the entry is
    /// applied.
    fn publish(&mut self) {
        if self.upkeep.is_published || self.now < self.upkeep.publish_due {
            return;
        }
        self.upkeep.publish_due = self.now.after(PROPOSAL_RETRY);
        // etcd 3.4 panics on the v3 request. Version 3.0 only means that the leader is undecided.
        let version = self.state.cluster_version.as_deref().and_then(major_minor);
        if version.is_some_and(|version| ((3, 1)..(3, 5)).contains(&version)) {
            let member = MemberRecord {
                id: self.config.member,
                name: self.config.name.clone(),
                client_urls: self.config.client_urls.clone(),
                ..MemberRecord::default()
            };
            let id = self.ids.take();
            return self
                .proposals
                .queue(Ticket(id), v2::encode_publication(id, &member));
        }
        let member_attributes = Some(membershippb::Attributes {
            name: self.config.name.clone(),
            client_urls: self.config.client_urls.clone(),
        });
        let set = membershippb::ClusterMemberAttrSetRequest {
            member_id: self.config.member.0,
            member_attributes,
        };
        self.propose_internal(pb::InternalRaftRequest {
            cluster_member_attr_set: Some(set),
            ..Default::default()
        });
    }

    fn raise_no_space(&mut self) {
        if !self.upkeep.wants_no_space_alarm || self.now < self.upkeep.alarm_due {
            return;
        }
        // Proposals can be lost, so retry until the alarm is applied.
        self.upkeep.alarm_due = self.now.after(PROPOSAL_RETRY);
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: self.config.member.0,
            alarm: pb::AlarmType::Nospace as i32,
        };
        self.propose_internal(pb::InternalRaftRequest {
            alarm: Some(alarm),
            ..Default::default()
        });
    }

    /// Proposes revocations of expired leases and any lease checkpoints that are due. They take
    /// effect only when applied.
    pub(super) fn expire_leases(&mut self) {
        if self.now < self.state.lessor.deadline() {
            return;
        }
        for id in self.state.lessor.expired(self.now, REVOKES_PER_FLUSH) {
            self.metrics.counts.leases_expired += 1;
            let lease_revoke = Some(pb::LeaseRevokeRequest { id: id.0 });
            self.propose_internal(pb::InternalRaftRequest {
                lease_revoke,
                ..Default::default()
            });
        }
        loop {
            let checkpoints = self.state.lessor.due_checkpoints(self.now);
            if checkpoints.is_empty() {
                break;
            }
            let lease_checkpoint = Some(pb::LeaseCheckpointRequest { checkpoints });
            self.propose_internal(pb::InternalRaftRequest {
                lease_checkpoint,
                ..Default::default()
            });
        }
    }
}
