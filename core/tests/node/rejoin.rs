//! Tests how the leader replaces a member that has lost its data, and how that member is promoted.

use std::time::Duration;

use quorate_core::files::checkpoint::DATABASE;
use quorate_core::machine::node::{LogContents, Recovered};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::repair::Cause;
use quorate_core::primitives::types::Term;
use quorate_core::protocol::interface::StopReason;
use quorate_core::store::lease;
use quorate_proto::etcdserverpb as pb;

use super::cluster::{Cluster, Disk, member};
use super::corruption::corrupt;
use super::members::add;

impl Cluster {
    /// Returns the state of member `id` as a restore with the same IDs would write it.
    fn restored(&mut self, id: u64) -> Recovered {
        let mut log = LogContents::default();
        (log.snapshot_index, log.snapshot_term) = (self.checkpoint(id), Term(1));
        (log.hard_state.term, log.hard_state.commit) = (1, log.snapshot_index.0);
        let file = self.disk(id).files.open(DATABASE).unwrap().content();
        Recovered::from_disk(file.ok(), log, lease::Config::default()).unwrap()
    }

    /// Returns three members. The first leads and has a wrong value.
    fn with_diverged_leader() -> Self {
        let mut cluster = Self::with_config(3, |it| it.auto_rejoin = true);
        cluster.put(1, "key", "value").unwrap();
        cluster.checkpoint(1);
        corrupt(&mut cluster, 1);
        let leader = cluster.wait_for_leader();
        cluster.assert_transfers(leader, 1);
        cluster
    }

    fn led_by_first(size: u64) -> Self {
        let mut cluster = Self::new(size);
        cluster.make_first_lead();
        cluster
    }

    fn make_first_lead(&mut self) {
        let leader = self.leader();
        if leader != 1 {
            self.assert_transfers(leader, 1);
        }
        self.connect_all();
    }
}

#[test]
fn a_voter_returns_as_a_voter_under_a_new_id() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.put(1, "key", "value").unwrap();
    let id = cluster.rejoin(3);
    assert_eq!(cluster.node(1).conf_state().learners, [id]);
    cluster.run_until("the promotion", |it| {
        it.nodes[&1].conf_state().voters == [1, 2, id]
    });
    assert_eq!(cluster.read(id, "key").as_deref(), Some("value"));
}

#[test]
fn a_learner_returns_as_a_learner() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.change_members(1, add(4, true)).unwrap();
    cluster.join(4);
    cluster.wait_until_published(4);
    let id = cluster.rejoin(4);
    cluster.wait_until_published(id);
    cluster.run_for(Duration::from_secs(5));
    assert_ne!(id, 4);
    assert_eq!(cluster.node(1).conf_state().learners, [id]);
}

#[test]
fn the_delay_between_rejoins_doubles_after_the_third() {
    let mut cluster = Cluster::led_by_first(3);
    let seconds = [(); 5].map(|()| {
        let (start, waiting) = (cluster.now, &mut cluster.lose_disk(3));
        cluster.poll_until(waiting, "joined");
        cluster.now.since(start).as_secs()
    });
    assert_eq!(seconds, [1, 0, 0, 10, 20]);
}

#[test]
fn a_voter_rejoins_although_a_spare_fills_the_learner_limit() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.change_members(1, add(4, true)).unwrap();
    let id = cluster.rejoin(3);
    cluster.wait_until_published(id);
    let members = cluster.node(id).conf_state();
    assert_eq!(
        (members.voters, members.learners),
        (vec![1, 2, id], vec![4])
    );
}

#[test]
fn a_member_that_loses_its_journal_after_its_removal_still_rejoins() {
    let mut cluster = Cluster::led_by_first(3);
    let waiting = &mut cluster.lose_disk(3);
    cluster.poll_until(waiting, "the leader is removing");
    let waiting = &mut cluster.lose_disk(3);
    cluster.poll_until(waiting, "joined");
}

#[test]
fn a_replacement_from_an_earlier_term_does_not_block_the_current_one() {
    let mut cluster = Cluster::led_by_first(7);
    let first = &mut cluster.lose_disk(7);
    cluster.poll_until(first, "the leader will replace");
    cluster.partitioned = vec![1];
    cluster.poll_until(first, "the leader is removing");

    let second = &mut cluster.lose_disk(6);
    cluster.poll_until(second, "joined");
    cluster.partitioned.clear();
    cluster.wait_until_caught_up(1);
    cluster.assert_transfers(cluster.leader(), 1);

    // `first` must now wait for the learner, which needs the leader to replace it once more.
    let second = &mut cluster.lose_disk(6);
    let has_joined = (0..300).any(|_| {
        cluster.poll(first);
        cluster.poll(second) == "joined"
    });
    assert!(has_joined);
}

#[test]
fn a_restored_member_prevents_a_bootstrap_before_its_first_election() {
    let mut cluster = Cluster::led_by_first(2);
    cluster.put(1, "key", "value").unwrap();
    let restored = cluster.restored(1);
    cluster.nodes.clear();
    cluster.network.clear();
    cluster.start(1, restored);
    let waiting = &mut cluster.lose_disk(3);
    let step = cluster.poll(waiting);
    assert!(step.starts_with("no leader has responded"), "{step}");
}

#[test]
fn a_member_stops_if_a_heartbeat_shows_that_it_has_lost_entries() {
    let mut cluster = Cluster::led_by_first(3);
    let mut old_copy = cluster.disk(3).clone();
    old_copy.files = old_copy.files.copy();
    cluster.put(3, "key", "value").unwrap();
    cluster.run_steps(10);
    cluster.disks.insert(3, old_copy);
    cluster.restart(3);
    let reason = cluster.wait_for_exit(3);
    let cause = reason.damage();
    assert!(matches!(cause, Some(Cause::Damaged(_))), "{cause:?}");
}

#[test]
fn a_disputed_leader_replaces_no_member_even_without_an_alarm() {
    let mut cluster = Cluster::with_diverged_leader();
    let waiting = &mut cluster.lose_disk(3);
    let last = (0..300)
        .map(|_| cluster.poll(waiting))
        .collect::<Vec<_>>()
        .pop()
        .unwrap();
    assert!(
        last.starts_with("the data of the leader and of member 2 differ"),
        "{last}"
    );
    assert_eq!(cluster.node(1).conf_state().voters, [1, 2, 3]);
}

#[test]
fn a_disputed_leader_sends_no_snapshot_that_would_outvote_the_correct_member() {
    let mut cluster = Cluster::with_diverged_leader();
    cluster.partitioned = vec![3];
    cluster.put_keys(30, &"v".repeat(100_000));
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 2,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    cluster.apply(1, |it| it.alarm = Some(alarm));
    cluster.checkpoint(1);
    cluster.partitioned.clear();
    cluster.run_for(Duration::from_secs(30));
    assert!(cluster.snapshots.is_empty() && cluster.stopped.is_empty());
    let action = pb::alarm_request::AlarmAction::Deactivate.into();
    cluster.apply(1, |it| {
        it.alarm = Some(pb::AlarmRequest { action, ..alarm })
    });
    cluster.run_until("a snapshot", |it| !it.snapshots.is_empty());
}

#[test]
fn a_rejoin_does_not_make_the_leader_remove_a_stopped_voter() {
    let mut cluster = Cluster::with_config(5, |it| {
        it.policies.replace_members_after = Duration::from_secs(4)
    });
    cluster.make_first_lead();
    cluster.nodes.remove(&5);
    cluster.set_connected(1, 5, false);
    cluster.run_for(Duration::from_secs(10));
    let id = cluster.rejoin(4);
    cluster.partitioned = vec![id];
    cluster.run_for(Duration::from_secs(2));
    cluster.partitioned.clear();
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(cluster.node(1).conf_state().voters, [1, 2, 3, 5, id]);
}

#[test]
fn a_member_waits_for_as_long_as_its_dns_record_is_stale() {
    let mut cluster = Cluster::led_by_first(3);
    let waiting = &mut cluster.lose_disk(3);
    waiting.is_at_address = false;
    assert!((0..600).all(|_| {
        cluster
            .poll(waiting)
            .starts_with("the leader does not reach")
    }));
    waiting.is_at_address = true;
    cluster.poll_until(waiting, "joined");
}

#[test]
fn a_restored_member_keeps_its_data_if_the_old_leader_reaches_it() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.put(3, "key", "saved").unwrap();
    let restored = cluster.restored(3);
    cluster.put(3, "key", "unwanted").unwrap();
    cluster.run_steps(10);
    cluster.start(3, restored);
    assert_eq!(cluster.wait_for_exit(3), StopReason::PartialRestore);
}

#[test]
fn a_member_whose_data_is_ahead_of_its_bootstrap_entries_has_lost_state() {
    let mut cluster = Cluster::led_by_first(3);
    let mut old_wal = cluster.disk(3).clone();
    old_wal.entries.retain(|_, it| it.term == 1);
    old_wal.hard_state.commit = old_wal.entries.len() as u64;
    cluster.put(3, "key", "value").unwrap();
    cluster.checkpoint(3);
    cluster.run_steps(10);
    old_wal.files = cluster.disk(3).files.copy();
    cluster.disks.insert(3, old_wal);
    cluster.restart(3);
    let reason = cluster.wait_for_exit(3);
    assert!(reason.damage().is_some(), "{reason:?}");
}

#[test]
fn a_first_member_that_bootstrapped_again_stops_and_keeps_any_new_writes() {
    for has_writes in [false, true] {
        let mut cluster = Cluster::new(1);
        for id in 2..=3 {
            cluster.connect_all();
            cluster.change_members(1, add(id, false)).unwrap();
            cluster.join(id);
            cluster.wait_until_published(id);
        }
        cluster.partitioned = vec![1];
        cluster.disks.insert(1, Disk::default());
        cluster.start(1, Recovered::fresh(&[member(1)], lease::Config::default()));
        cluster.run_for(Duration::from_secs(5));
        if has_writes {
            cluster.put(1, "key", "value").unwrap();
        }
        cluster.partitioned.clear();
        let StopReason::LostState(cause) = &cluster.wait_for_exit(1) else {
            panic!("the member has not lost its state")
        };
        assert!(cause.to_string().starts_with("split brain"));
        assert_eq!(matches!(cause, Cause::Conflict(_)), has_writes);
        assert_eq!(cluster.stopped.len(), 1);
    }
}

#[test]
fn a_member_rejoins_an_idle_cluster_that_compacted_its_latest_revision() {
    let mut cluster = Cluster::led_by_first(3);
    cluster.put(1, "key", "value").unwrap();
    cluster.compact(1, 2, true).unwrap();
    cluster.rejoin(3);
}
