//! Restores a backup as a cluster of one member, and adds a second member to it. The new cluster's
//! Raft log lacks the restored data, so the new member must get that data from a snapshot.

use quorate_core::checkpoint::MemberRecord;
use quorate_core::internal::interface::{MembersChange, Request};
use quorate_core::offline::{Backup, RestorePlan};
use quorate_core::types::MemberId;

use super::administration::{LEARNER, succeed};
use super::{Drill, step};
use crate::check::outcome::{Checked, Diagnose};
use crate::check::source_hints::Hint;
use crate::check::source_hints::modules::{CONSENSUS, NODE_RECOVER, OFFLINE};
use crate::check::state;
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

        let data = |it: &Solo| it.node().view().read_range(&state::everything());
        let is_same = data(&members[0]) == data(&members[1]);
        self.expect(
            is_same,
            "growing a restored cluster gave the new member other data",
        )
        .hinted(REPLICATION)
    }
}

const GROWTH: &str = "growing a restored cluster";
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
