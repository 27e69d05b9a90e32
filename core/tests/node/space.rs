//! Tests how members handle a shortage of disk space or memory.

use std::time::Duration;

use quorate_core::decisions::availability::Condition;
use quorate_core::files::checkpoint::DATABASE;
use quorate_core::machine::node::space::Shortage;
use quorate_core::machine::node::space::plan::SpaceState;
use quorate_core::primitives::disk::Disk as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{
    DiskSpace, Input, MembersChange, MemoryPressure, PurgeDelay, Request, SpaceCommand,
};
use quorate_proto::etcdserverpb as pb;

use super::availability::{CUT, cluster, cluster_with};
use super::cluster::Cluster;
use super::members::{add, promote};

const SMALL: u64 = 600_000;
const SECOND: Duration = Duration::from_secs(1);

fn value() -> String {
    "v".repeat(4000)
}

impl Cluster {
    /// Reports the member's files. All entries count as closed segments.
    pub(crate) fn measure_space(&mut self, id: u64) {
        let Some(&capacity) = self.volumes.get(&id) else {
            return;
        };
        let disk = &self.disks[&id];
        let checkpoint = disk.files.file_bytes(DATABASE).unwrap_or(0);
        let closed_segments = disk
            .entries
            .values()
            .map(|it| it.payload().len() as u64)
            .sum();
        let space = DiskSpace {
            free: capacity.checked_sub(checkpoint + closed_segments).unwrap(),
            checkpoint,
            closed_segments,
            segment_max: 4096,
            ..DiskSpace::default()
        };
        self.handle(id, Input::SpaceMeasured(space));
    }

    fn has_alarm(&self, id: u64) -> bool {
        !self.status(id).alarms.is_empty()
    }

    fn delete_all_and_compact(&mut self, id: u64) {
        let delete = pb::DeleteRangeRequest {
            key: "key".into(),
            range_end: "kez".into(),
            prev_kv: false,
        };
        self.apply(id, |it| it.delete_range = Some(delete));
        self.compact(id, self.status(id).revision.0, true).unwrap();
    }

    fn exhaust_memory(&mut self, id: u64) {
        self.handle(id, Input::MemoryMeasured(MemoryPressure::Exhausted));
        self.run_until("the alarm", |it| it.has_alarm(1) && it.has_alarm(id));
        self.run_for(SECOND);
    }
}

#[test]
fn equal_volumes_raise_an_alarm_that_ends_after_a_deletion() {
    let mut cluster = cluster(3);
    cluster.volumes = (1..=3).map(|id| (id, SMALL)).collect();
    let error = (0..200).find_map(|it| cluster.put(1, &format!("key{it}"), &value()).err());
    assert_eq!(error, Some(RequestError::NoSpace));
    assert!(cluster.status(1).size_bytes > SMALL * 2 / 5);
    cluster.run_for(5 * SECOND);
    assert!(cluster.has_alarm(1));
    cluster.delete_all_and_compact(2);
    cluster.run_until("the alarm ends", |it| !it.has_alarm(3));
    cluster.put(3, "key", &value()).unwrap();
}

#[test]
fn one_small_volume_stops_only_its_member_until_the_data_shrinks() {
    // The WAL that the leader keeps for copies must not hold back the snapshot.
    let mut cluster = cluster_with(3, |it| {
        it.purge_delay = PurgeDelay {
            time: 600 * SECOND,
            bytes: u64::MAX,
        }
    });
    cluster.volumes = [(1, SMALL), (2, 100 * SMALL), (3, 100 * SMALL)].into();
    for number in 0..150 {
        cluster.put(2, &format!("key{number}"), &value()).unwrap();
    }
    cluster.run_for(5 * SECOND);
    assert!(cluster.leader() != 1 && !cluster.has_alarm(2));
    assert_eq!(
        cluster.node(1).availability().condition,
        Condition::DiskFull
    );
    cluster.checkpoint(cluster.leader());
    cluster.delete_all_and_compact(2);
    cluster.wait_until_caught_up(1);
    cluster.run_until("the recovery", |it| it.nodes[&1].space().shortage.is_none());
    cluster.put(1, "key", &value()).unwrap();
}

#[test]
fn a_full_learner_stores_entries_again_once_its_promotion_makes_it_necessary() {
    let mut cluster = cluster(1);
    cluster.change_members(1, add(2, true)).unwrap();
    cluster.join(2);
    cluster.volumes = [(2, SMALL)].into();
    while cluster.status(2).revision == cluster.status(1).revision {
        cluster.put(1, "key", &value()).unwrap();
        cluster.run_for(2 * SECOND);
    }
    assert_eq!(cluster.node(2).space().state, SpaceState::Aside);
    cluster.change_members(1, promote(2)).unwrap();
    cluster.delete_all_and_compact(1);
}

/// Returns a cluster whose member 3 has stepped aside.
fn cluster_with_a_full_follower() -> Cluster {
    let mut cluster = cluster(3);
    cluster.put_keys(20, &value());
    cluster.run_for(SECOND);
    cluster.volumes = [(3, 120_000)].into();
    cluster.run_until("member 3 is full", |it| {
        it.nodes[&3].space().state == SpaceState::Aside
    });
    cluster
}

#[test]
fn a_restarted_full_member_does_not_count_on_a_peer_that_is_down() {
    let mut cluster = cluster_with_a_full_follower();
    cluster.nodes.remove(&2);
    // The new process must never hear from member 2.
    cluster.network.clear();
    cluster.restart(3);
    cluster.run_for(10 * SECOND);
    assert!(cluster.has_alarm(1));
    cluster.delete_all_and_compact(1);
}

#[test]
fn a_member_that_has_stepped_aside_does_not_try_a_checkpoint_that_cannot_fit() {
    let mut cluster = cluster_with_a_full_follower();
    let started = cluster.checkpoints.len();
    let error = cluster.call(3, Request::Checkpoint).unwrap_err();
    assert!(error.to_string().contains("no space"), "{error}");
    assert_eq!(cluster.checkpoints.len(), started);
}

#[test]
fn a_full_member_that_the_cluster_needs_does_not_try_a_checkpoint_that_cannot_fit() {
    let mut cluster = cluster_with_a_full_follower();
    cluster.nodes.remove(&2);
    cluster.run_until("the alarm", |it| it.has_alarm(3));
    let error = cluster.call(3, Request::Checkpoint).unwrap_err();
    assert!(error.to_string().contains("no space"), "{error}");
}

#[test]
fn a_busy_leader_sends_a_full_follower_the_snapshot_that_fits() {
    for leader in [1, 2] {
        let mut cluster = cluster_with_a_full_follower();
        cluster.volumes = [(3, 150_000)].into();
        cluster.put_keys(20, &value());
        cluster.assert_transfers(1, leader);
        cluster.delete_all_and_compact(leader);
        cluster.checkpoint(leader);
        for _ in 0..10 {
            cluster.put(leader, "key", "").unwrap();
            cluster.run_for(SECOND / 2);
        }
        assert_eq!(cluster.status(3).revision, cluster.status(1).revision);
    }
}

#[test]
fn a_member_without_measurements_accepts_writes_once_its_full_peer_has_recovered() {
    let mut cluster = cluster_with_a_full_follower();
    cluster.exhaust_memory(1);
    cluster.handle(1, Input::MemoryMeasured(MemoryPressure::None));
    cluster.run_for(SECOND);
    cluster.volumes = [(3, SMALL)].into();
    cluster.run_for(5 * SECOND);
    cluster.put(1, "key", "value").unwrap();
}

#[test]
fn a_member_diverts_its_clients_once_its_hung_disk_has_no_space_for_more_entries() {
    let mut cluster = cluster(3);
    (cluster.volumes, cluster.stalled_disks) = ([(3, SMALL)].into(), vec![3]);
    cluster.put_keys(100, &value());
    cluster.run_for(2 * SECOND);
    assert!(cluster.status(3).revision < cluster.status(1).revision);
    assert_eq!(cluster.condition(3), Condition::DiskStalled);
}

#[test]
fn a_member_diverts_its_clients_once_a_large_entry_does_not_fit_in_its_hung_wal() {
    let mut cluster = cluster(3);
    let space = DiskSpace {
        free: SMALL,
        segment_max: 4096,
        ..DiskSpace::default()
    };
    cluster.handle(3, Input::SpaceMeasured(space));
    cluster.stalled_disks = vec![3];
    cluster.put_keys(1, "small");
    cluster.put_keys(1, &"v".repeat(SMALL as usize * 2 / 3));
    cluster.run_for(2 * SECOND);
    assert!(cluster.status(3).revision < cluster.status(1).revision);
    assert_eq!(cluster.condition(3), Condition::DiskStalled);
}

#[test]
fn the_small_writes_that_wait_for_a_slow_disk_fit_in_the_wal() {
    /// The WAL reserves at least this much for a write, whatever its entries.
    const WRITE_BYTES: u64 = 250;
    const FREE: u64 = 600_000;
    let mut cluster = Cluster::new(1);
    cluster.put_keys(1, "v");
    cluster.stalled_disks = vec![1];
    let space = DiskSpace {
        free: FREE,
        segment_max: 4096,
        ..DiskSpace::default()
    };
    cluster.handle(1, Input::SpaceMeasured(space));
    for _ in 0..2000 {
        cluster.start_put(1, "k", "v");
        cluster.flush(1);
    }
    let writes = cluster.pending_writes.len() as u64;
    // Up to half of the space is lost at the ends of segments.
    assert!((10..FREE / 2 / WRITE_BYTES).contains(&writes), "{writes}");
}

#[test]
fn a_checkpoint_that_a_crash_left_unrecorded_still_frees_the_wal() {
    let mut cluster = Cluster::new(1);
    cluster.put_keys(60, &value());
    let wal = cluster.disk(1).entries.clone();
    cluster.checkpoint(1);
    let disk = cluster.disk(1);
    (disk.entries, disk.snapshot_record) = (wal, None);
    cluster.volumes = [(1, 700_000)].into();
    cluster.restart(1);
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.node(1).space().shortage, None);
    cluster.put(1, "key", "value").unwrap();
}

#[test]
fn wal_that_a_crash_left_unpurged_does_not_make_a_member_full() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", &value()).unwrap();
    cluster.checkpoint(1);
    cluster.restart(1);
    let space = DiskSpace {
        free: 1000,
        checkpoint: cluster.disks[&1].files.file_bytes(DATABASE).unwrap(),
        closed_segments: SMALL,
        segment_max: 4096,
        ..DiskSpace::default()
    };
    cluster.handle(1, Input::SpaceMeasured(space));
    assert_eq!(cluster.node(1).space().shortage, None);
}

#[test]
fn failing_checkpoints_bound_the_wal_with_an_alarm() {
    let mut cluster = Cluster::new(1);
    (cluster.checkpoint_bytes_min, cluster.quota_bytes) = (100_000, -1);
    cluster.restart_all();
    (cluster.volumes, cluster.failing_checkpoints) = ([(1, 1 << 40)].into(), u64::MAX);
    let error = (0..2000).find_map(|_| {
        let _ = cluster.compact(1, cluster.status(1).revision.0, true);
        cluster.put(1, "key", &value()).err()
    });
    assert_eq!(error, Some(RequestError::NoSpace));
    assert_eq!(
        cluster.node(1).space().shortage,
        Some(Shortage::Checkpoints)
    );
    cluster.run_until("the alarm", |it| it.has_alarm(1));
    cluster.failing_checkpoints = 0;
    cluster.run_until("the alarm ends", |it| !it.has_alarm(1));
}

#[test]
fn memory_pressure_starts_a_checkpoint_and_rejects_nothing() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", &value()).unwrap();
    cluster.handle(1, Input::MemoryMeasured(MemoryPressure::Releasable));
    cluster.put(1, "key", &value()).unwrap();
    assert!(!cluster.checkpoints.is_empty() && !cluster.has_alarm(1));
}

#[test]
fn a_memory_alarm_ends_when_its_member_recovers_dies_or_is_removed() {
    let endings: [fn(&mut Cluster); 3] = [
        |it| it.handle(3, Input::MemoryMeasured(MemoryPressure::None)),
        |it| drop(it.nodes.remove(&3)),
        |it| {
            drop(
                it.change_members(1, MembersChange::Remove(MemberId(3)))
                    .unwrap(),
            )
        },
    ];
    for end in endings {
        let mut cluster = cluster(3);
        cluster.connect_all();
        cluster.exhaust_memory(3);
        assert_eq!(cluster.put(1, "key", ""), Err(RequestError::NoSpace));
        end(&mut cluster);
        cluster.run_until("the alarm ends", |it| !it.has_alarm(1));
    }
}

#[test]
fn an_alarm_is_raised_only_once_its_cause_would_survive_a_crash() {
    let mut cluster = Cluster::new(1);
    cluster.handle(1, Input::MemoryMeasured(MemoryPressure::Exhausted));
    cluster.run_steps(10);
    let record = (1, SpaceCommand::RecordAlarm(true));
    assert!(cluster.space_commands.contains(&record) && !cluster.has_alarm(1));
    cluster.handle(1, Input::AlarmRecorded(true));
    cluster.run_steps(10);
    assert!(cluster.has_alarm(1));
}

#[test]
fn an_alarm_that_no_shortage_caused_waits_for_the_operator() {
    let mut cluster = cluster(3);
    cluster.set_no_space(1, 3, true);
    cluster.run_for(5 * SECOND);
    cluster.nodes.remove(&3);
    cluster.run_for(20 * SECOND);
    assert!(cluster.has_alarm(1));
}

#[test]
fn an_alarm_that_arrives_long_after_its_shortage_still_ends() {
    for restarts in [false, true] {
        let mut cluster = cluster(3);
        cluster.delays.insert((3, 1), CUT);
        cluster.handle(3, Input::MemoryMeasured(MemoryPressure::Exhausted));
        cluster.handle(3, Input::AlarmRecorded(true));
        cluster.run_steps(10);
        cluster.handle(3, Input::MemoryMeasured(MemoryPressure::None));
        cluster.delays.clear();
        if restarts {
            cluster.restart_with(3, |it| it.owns_space_alarm = true);
        }
        cluster.put(1, "key", "value").unwrap();
        cluster.run_for(2 * cluster.config(3).request_timeout);
        let applied = cluster.status(1).applied;
        cluster.heal_links();
        assert!(cluster.status(1).applied > applied && !cluster.has_alarm(1));
    }
}

/// Returns a cluster whose member 3 has space for more entries, but not for a checkpoint.
fn with_a_wal_only_follower(mut cluster: Cluster) -> Cluster {
    cluster.put_keys(80, &value());
    cluster.run_for(SECOND);
    cluster.checkpoint(3);
    cluster.volumes = [(3, SMALL)].into();
    cluster.run_until("WalOnly", |it| {
        it.nodes[&3].space().state == SpaceState::WalOnly
    });
    cluster
}

impl Cluster {
    /// Adds to the WAL, but not to the data.
    fn churn(&mut self, count: usize) {
        for _ in 0..count {
            self.put(1, "key", &value()).unwrap();
            self.compact(1, self.status(1).revision.0, true).unwrap();
        }
    }

    /// Reports a volume on which member 1 has only its checkpoint, and `free` bytes.
    fn report_free(&mut self, free: u64) {
        let checkpoint = self.disks[&1].files.file_bytes(DATABASE).unwrap();
        let space = DiskSpace {
            free,
            checkpoint,
            segment_max: 4096,
            ..DiskSpace::default()
        };
        self.handle(1, Input::SpaceMeasured(space));
        self.step();
    }
}

#[test]
fn every_full_state_ends_when_space_returns_or_data_is_deleted() {
    use SpaceState::*;
    for state in [AtLimit, WalOnly, Aside, LastResort] {
        for deletes in [false, true] {
            let mut cluster = with_a_wal_only_follower(cluster(3));
            match state {
                AtLimit => {
                    cluster.volumes = [(3, cluster.status(3).size_bytes * 22 / 10 + 30_000)].into()
                }
                Aside => cluster.churn(80),
                LastResort => drop(cluster.nodes.remove(&2)),
                _ => {}
            }
            cluster.run_until(&format!("{state:?}"), |it| {
                it.nodes[&3].space().state == state
            });
            if deletes {
                cluster.delete_all_and_compact(1);
                cluster.checkpoint(1);
            } else {
                cluster.volumes = [(3, 3 * SMALL)].into();
            }
            cluster.run_for(10 * SECOND);
            assert_eq!(cluster.node(3).space().state, Normal, "{state:?} {deletes}");
            cluster.put(3, "key", "value").unwrap();
        }
    }
}

#[test]
fn a_follower_that_no_snapshot_fits_keeps_storing_entries() {
    let mut cluster = with_a_wal_only_follower(cluster(3));
    cluster.churn(20);
    cluster.wait_until_caught_up(3);
    cluster.checkpoint(1);
    cluster.nodes.remove(&2);
    cluster.delete_all_and_compact(1);
}

#[test]
fn a_member_that_only_its_wal_keeps_full_rejoins_if_it_may_and_is_not_needed() {
    for bits in 0..8 {
        let [may_rejoin, has_peer, data_fits] = [1, 2, 4].map(|it| bits & it != 0);
        let mut cluster = with_a_wal_only_follower(match may_rejoin {
            true => cluster_with(3, |it| it.auto_rejoin = true),
            false => cluster(3),
        });
        cluster.churn(80);
        cluster.nodes.retain(|id, _| has_peer || *id != 2);
        if data_fits {
            cluster.volumes = [(3, cluster.status(3).size_bytes * 22 / 10 + 45_000)].into();
        }
        cluster.run_for(20 * SECOND);
        assert_eq!(cluster.stopped.contains_key(&3), bits == 7, "{bits}");
    }
}

#[test]
fn defragment_waits_for_the_replaced_checkpoint_which_its_readers_must_release() {
    let mut cluster = Cluster::new(1);
    cluster.put_keys(80, &value());
    cluster.checkpoint(1);
    cluster.report_free(SMALL);
    cluster.put(1, "key", "1").unwrap();
    cluster.checkpoint(1);
    let release = (
        1,
        SpaceCommand::ReleaseReplacedFiles(cluster.status(1).applied),
    );
    let started = cluster.checkpoints.len();
    cluster.put(1, "key", "2").unwrap();
    let (ticket, request) = (
        quorate_core::primitives::types::Ticket(u64::MAX),
        Request::Checkpoint,
    );
    cluster.handle(1, Input::Request { ticket, request });
    cluster.run_steps(5);
    assert!(!cluster.space_commands.contains(&release));
    cluster.report_free(SMALL / 2);
    assert!(cluster.space_commands.contains(&release));
    assert_eq!(cluster.checkpoints.len(), started);
    cluster.report_free(SMALL);
    cluster.run_until("the checkpoint", |it| it.checkpoints.len() > started);
}

#[test]
fn a_long_wait_for_a_checkpoint_is_reported_without_an_alarm() {
    let mut cluster = Cluster::new(1);
    cluster.put_keys(80, &value());
    // A snapshot that never finishes holds the checkpoint's space.
    let unfinished = cluster.status(1).size_bytes + 30_000;
    let space = DiskSpace {
        unfinished,
        closed_segments: SMALL,
        segment_max: 4096,
        ..DiskSpace::default()
    };
    for _ in 0..5 {
        cluster.handle(1, Input::SpaceMeasured(space));
        cluster.run_for(SECOND);
    }
    let status = cluster.node(1).space();
    assert_eq!(
        (status.state, status.shortage),
        (SpaceState::SlowCheckpoint, Some(Shortage::Checkpoints))
    );
    assert!(status.is_stalled && !cluster.has_alarm(1));
    cluster.volumes = [(1, 3 * SMALL)].into();
    cluster.put(1, "key", "value").unwrap();
    assert!(!cluster.node(1).space().is_stalled);
}

#[test]
fn an_operators_alarm_outlasts_an_earlier_or_later_shortage() {
    for (is_first, restarts) in [(true, false), (false, false), (false, true)] {
        let mut cluster = Cluster::new(1);
        if !is_first {
            cluster.exhaust_memory(1);
        }
        cluster.set_no_space(1, 1, true);
        cluster.exhaust_memory(1);
        cluster.handle(1, Input::MemoryMeasured(MemoryPressure::None));
        if restarts {
            cluster.restart(1);
        }
        cluster.run_for(20 * SECOND);
        assert!(cluster.has_alarm(1));
    }
}

#[test]
fn the_marker_of_an_older_version_ends_its_alarm() {
    let mut cluster = Cluster::new(1);
    // Version 0.1.2 raises its alarm with the same entry as an operator.
    cluster.set_no_space(1, 1, true);
    cluster.restart_with(1, |it| it.owns_space_alarm = true);
    cluster.run_for(5 * SECOND);
    assert!(!cluster.has_alarm(1));
    assert!(
        cluster
            .space_commands
            .contains(&(1, SpaceCommand::RecordAlarm(false)))
    );
}
