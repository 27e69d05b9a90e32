//! Tests automatic membership management, which uses the same conf changes and safety checks as an
//! operator's requests.

use std::time::Duration;

use quorate_core::decisions::policy::Step;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;

use super::cluster::{Cluster, TICK};
use super::members::{add, promote};

impl Cluster {
    /// Runs the cluster, starting one put per step, until `done` returns true. The puts are needed
    /// because a leader can detect a slow disk only while it writes entries.
    fn run_with_writes_until(&mut self, condition: &str, mut done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..10_000 {
            if done(self) {
                return;
            }
            let leader = self.nodes.iter().find(|(_, node)| node.is_leader());
            if let Some((&leader, _)) = leader {
                self.start_put(leader, "key", "value");
            }
            self.step();
        }
        panic!("timed out waiting for: {condition}");
    }

    fn take_steps(&mut self) -> Vec<Step> {
        self.decisions
            .drain(..)
            .inspect(|decision| assert!(decision.reason.ends_with(|last: char| last != ' ')))
            .map(|decision| decision.step)
            .collect()
    }
}

#[test]
fn learner_is_promoted_automatically() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.connect_all();
    cluster.change_members(leader, add(4, true)).unwrap();
    cluster.join(4);
    cluster.run_for(Duration::from_secs(20));
    assert!(cluster.status(4).is_learner);
    cluster.configure = Some(|it| it.policies.promote_learners_after = Duration::from_secs(3));
    cluster.restart_all();
    cluster.connect_all();
    cluster.run_until("the learner votes", |cluster| !cluster.status(4).is_learner);
    assert_eq!(cluster.take_steps(), [Step::Promote(MemberId(4))]);
}

#[test]
fn standby_learner_replaces_a_failed_member() {
    let mut cluster = Cluster::with_config(3, |it| {
        it.policies.replace_members_after = Duration::from_secs(5)
    });
    let leader = cluster.leader();
    cluster.connect_all();
    cluster.change_members(leader, add(4, true)).unwrap();
    cluster.join(4);
    cluster.connect_all();
    let lost = leader % 3 + 1;
    cluster.nodes.remove(&lost);
    for id in cluster.ids() {
        cluster.set_connected(id, lost, false);
    }
    cluster.run_until("the failed member is removed", |cluster| {
        let members = &cluster.status(leader).members;
        members.iter().all(|member| member.id != lost)
    });
    assert_eq!(
        cluster.take_steps(),
        [Step::Promote(MemberId(4)), Step::Remove(MemberId(lost))]
    );
    assert_eq!(
        cluster.change_members(leader, promote(4)),
        Err(RequestError::MemberNotLearner)
    );
}

#[test]
fn leader_with_a_stalled_disk_transfers_leadership() {
    let mut cluster = Cluster::with_config(3, |it| it.policies.leave_slow_disk_after = TICK * 5);
    let leader = cluster.leader();
    cluster.stalled_disks.push(leader);
    cluster.run_with_writes_until("another leader", |cluster| {
        let others = cluster.nodes.iter();
        let mut others = others.filter(|(id, _)| **id != leader);
        others.any(|(_, node)| node.is_leader())
    });
    assert!(matches!(cluster.take_steps()[..], [Step::HandOver(_)]));
}
