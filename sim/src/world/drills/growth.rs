//! Restores a backup as a cluster of one member, and adds a second member to it. The new cluster's
//! Raft log lacks the restored data, so the new member must get that data from a snapshot.

use quorate_core::boundary::{Input, MembersChange, Request};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::offline::{Backup, RestorePlan};
use quorate_core::types::MemberId;
use quorate_core::wal::Metadata;

use super::administration::{LEARNER, succeed};
use super::solo::{Progress, Solo, TASKS_MAX};
use super::{Drill, Unattended, step};
use crate::check::{Violation, state};
use crate::disk::{DiskFaults, SimDisk};
use crate::machine::Effect;

impl Drill<'_> {
    pub(super) fn grow_restored_cluster(&mut self, backup: Backup) -> Result<(), Violation> {
        let member = self.original.id;
        let plan = RestorePlan {
            members: vec![record(member, false)],
            own: Metadata {
                member,
                cluster: self.setup.cluster,
            },
            log: self.setup.wal_options(),
            bumped: None,
        };
        let disk = || SimDisk::new(self.stream.clone(), DiskFaults::default());
        let (mut restored, mut joining) = (self.spare(disk()), self.spare(disk()));
        (joining.id, joining.joins) = (LEARNER, true);
        let written = backup.restore(restored.disk.clone(), &plan, &mut Unattended);
        step("snapshot restore", written)?;

        let startup = self.open(&mut restored)?;
        let mut leader = Solo::new(restored);
        step("startup", leader.start(startup))?;
        let add = Request::ChangeMembers(MembersChange::Add(record(LEARNER, true)));
        succeed(GROWTH, leader.request(add))?;
        let startup = self.open(&mut joining)?;
        let mut learner = Solo::new(joining);
        learner.join(&leader, startup);
        step(GROWTH, catch_up(&mut leader, &mut learner))?;

        let data = |it: &Solo| it.node().view().range(&state::everything());
        let is_same = data(&learner) == data(&leader);
        self.expect(
            is_same,
            "growing a restored cluster gave the new member other data",
        )
    }
}

const GROWTH: &str = "growing a restored cluster";

fn record(id: MemberId, is_learner: bool) -> MemberRecord {
    MemberRecord {
        id,
        peer_urls: vec![format!("http://restored-{:x}:2380", id.0)],
        is_learner,
        ..MemberRecord::default()
    }
}

/// Runs both members, with a perfect network between them, until they have applied the same entries.
fn catch_up(leader: &mut Solo, learner: &mut Solo) -> Progress<()> {
    for _ in 0..TASKS_MAX {
        if learner.node().applied() == leader.node().applied() {
            return Ok(());
        }
        match leader.next_task_ns() <= learner.next_task_ns() {
            true => advance(leader, learner)?,
            false => advance(learner, leader)?,
        }
    }
    Err("the new member did not catch up".into())
}

/// Runs one task of `sender`, and delivers what it sends.
fn advance(sender: &mut Solo, receiver: &mut Solo) -> Progress<()> {
    let (now_ns, effects) = sender.run_next_task()?;
    let from = sender.machine.id;
    for effect in effects {
        let input = match effect {
            Effect::Send(_, message) => Input::Receive { from, message },
            Effect::SendSnapshot(to, mut message) => {
                let file = sender.machine.open_snapshot(&mut message)?;
                let received = receiver.machine.receive_snapshot(from, message, &file);
                let (_, input) = received.map_err(|error| format!("{error:?}"))?;
                let sent = Input::SnapshotSent { to, done: true };
                sender.machine.push_input(now_ns, sent);
                input
            }
            _ => continue,
        };
        receiver.machine.push_input(now_ns, input);
    }
    Ok(())
}
