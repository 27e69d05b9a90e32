//! Restores a backup as a cluster of one member, and adds a second member to it. The new cluster's
//! Raft log lacks the restored data, so the new member must get that data from a snapshot. It
//! is then promoted.

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::maintenance::offline::{Backup, RestorePlan};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, MembersChange, Request};

use super::administration::{LEARNER, learner, succeed};
use super::{Drill, step};
use crate::engine::check::outcome::{Checked, Diagnose};
use crate::engine::check::source_hints::Hint;
use crate::engine::check::source_hints::modules::{CONSENSUS, NODE_RECOVER, OFFLINE};
use crate::engine::check::state;
use crate::engine::recovery::offline::approve;
use crate::engine::recovery::solo::{Progress, Solo, TASKS_MAX, step_together};
use crate::runtime::disk::{DiskFaults, SimDisk};

impl Drill<'_> {
    pub(super) fn grow_restored_cluster(&mut self, backup: Backup) -> Checked {
        let member = self.original.id;
        let plan = RestorePlan {
            members: vec![record(member, false)],
            ..self.setup.restore_plan(member)
        };
        let disk = || SimDisk::new(self.stream.clone(), DiskFaults::default());
        let (mut restored, mut joining) = (self.spare(disk()), self.spare(disk()));
        joining.id = LEARNER;
        joining.joins = true;
        let written = backup.restore(restored.disk.clone(), &plan, &mut approve());
        step("snapshot restore", written)?;

        let startup = self.open(&mut restored)?;
        let mut leader = Solo::new(restored);
        step("startup", leader.start(startup)).hinted(None)?;
        let add = Request::ChangeMembers(MembersChange::Add(record(LEARNER, true)));
        succeed(GROWTH, leader.request(add)).hinted(REPLICATION)?;
        let startup = self.open(&mut joining)?;
        let mut learner = Solo::new(joining);
        learner.boot(leader.now_ns, startup);
        let mut members = [leader, learner];
        step(GROWTH, catch_up(&mut members)).hinted(REPLICATION)?;

        let data = |it: &Solo| it.node().view().range(&state::everything());
        let is_same = data(&members[0]) == data(&members[1]);
        self.expect(
            is_same,
            "growing a restored cluster gave the new member other data",
        )
        .hinted(REPLICATION)?;
        self.promote_caught_up_learner(&mut members[0])
    }

    /// Promotes [`LEARNER`] without the leader's check of its progress. It must be connected.
    fn promote_caught_up_learner(&mut self, solo: &mut Solo) -> Checked {
        step(
            PROMOTION,
            solo.wait_for("publish itself", |it| it.is_published),
        )?;
        let promote = Request::PromoteCaughtUp(LEARNER);
        let error = step(PROMOTION, solo.request(promote.clone()))?.err();
        let is_rejected = error == Some(RequestError::LearnerNotReady);
        self.expect(is_rejected, "a disconnected learner was promoted")?;

        let connected = Input::PeerActivity {
            member: LEARNER,
            is_active: true,
        };
        solo.machine.push_input(solo.now_ns, connected);
        succeed(PROMOTION, solo.request(promote))?;
        let is_voter = learner(&solo.node().status()).is_some_and(|it| !it.is_learner);
        self.expect(is_voter, "a promoted learner is not a voter")
    }
}

const GROWTH: &str = "growing a restored cluster";
const PROMOTION: &str = "promoting a learner";
const REPLICATION: Hint = Hint::new(
    "replication after a restore",
    &[CONSENSUS, OFFLINE, NODE_RECOVER],
);

fn record(id: MemberId, is_learner: bool) -> MemberRecord {
    MemberRecord {
        id,
        peer_urls: vec![format!("http://restored-{:x}:2380", id.0)],
        is_learner,
        ..MemberRecord::default()
    }
}

/// Runs both members until they have applied the same entries.
fn catch_up(members: &mut [Solo; 2]) -> Progress<()> {
    for _ in 0..TASKS_MAX {
        if members[0].node().applied() == members[1].node().applied() {
            return Ok(());
        }
        step_together(members, u64::MAX)?;
    }
    Err("the new member did not catch up".into())
}
