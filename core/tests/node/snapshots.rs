//! Tests that the leader sends a snapshot to a follower if the entries that the follower needs have
//! been purged.

use quorate_core::files::checkpoint::DATABASE;
use quorate_core::machine::node::Recovered;
use quorate_core::machine::replica::verify_checkpoint;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{Index, LeaseId, MemberId, Revision};
use quorate_core::protocol::interface::{Input, Request};
use quorate_core::state::auth::Identity;
use quorate_core::store::lease;
use quorate_core::store::watch::{Hub, HubConfig};
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::{etcdserverpb as pb, raftpb};

use super::cluster::{Cluster, TICK};
use super::members::add;

impl Cluster {
    /// Writes `puts` keys, then checkpoints every running member so that it purges its WAL. Returns
    /// the highest checkpoint index.
    pub(super) fn purge(&mut self, puts: u64) -> Index {
        self.put_keys(puts, "value");
        let checkpoints = self.ids().into_iter().map(|id| self.checkpoint(id));
        let purged = checkpoints.max().unwrap();
        self.step();
        purged
    }

    /// Returns a cluster and the ID of a stopped follower that is too far behind to catch up from
    /// the WAL.
    fn with_follower_needing_snapshot() -> (Self, u64) {
        let mut cluster = Self::new(3);
        cluster.log_bytes_in_memory_max = 1000;
        cluster.restart_all();
        let follower = cluster.follower();
        cluster.nodes.remove(&follower);
        cluster.purge(30);
        (cluster, follower)
    }

    fn catch_up(&mut self, id: u64) {
        let leader = self.leader();
        self.wait_until_caught_up(id);
        let hash = |id| self.nodes[&id].view().hash_kv(Revision(0)).unwrap().hash;
        assert_eq!(hash(id), hash(leader));
    }
}

#[test]
fn follower_behind_the_purged_wal_receives_a_snapshot() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    cluster.restart(follower);
    cluster.catch_up(follower);
    assert_eq!(cluster.snapshots.len(), 1, "{:?}", cluster.snapshots);
    assert_eq!(cluster.snapshots[0].0, follower);
    assert_eq!(cluster.discarded_snapshots, 0);
    cluster.put(follower, "after", "all").unwrap();
    assert_eq!(cluster.read(follower, "after").as_deref(), Some("all"));
    cluster.restart(follower);
    cluster.catch_up(follower);
    assert_eq!(
        cluster.snapshots.len(),
        1,
        "a restart must not need a second snapshot"
    );
}

#[test]
fn snapshot_term_never_exceeds_the_senders_term() {
    // The assertion is in `Cluster::send_snapshot`, which checks the term of every snapshot. This
    // test only causes snapshots in several terms.
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    for round in 1..=3 {
        let leader = cluster.leader();
        cluster.assert_transfers(leader, 6 - leader - follower);
        cluster.purge(30);
        cluster.restart(follower);
        cluster.catch_up(follower);
        assert_eq!(cluster.snapshots.len(), round);
        cluster.nodes.remove(&follower);
    }
}

#[test]
fn lease_permissions_apply_right_after_snapshot_install() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    let leader = cluster.leader();
    cluster.grant(leader, 77, 600);
    super::leases::put_leased_key(&mut cluster, leader);
    for name in ["root", "alice"] {
        let add = pb::AuthUserAddRequest {
            name: name.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        cluster.apply(leader, |request| request.auth_user_add = Some(add));
    }
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    cluster.apply(leader, |request| request.auth_user_grant_role = Some(grant));
    cluster.apply(leader, |request| {
        request.auth_enable = Some(pb::AuthEnableRequest {})
    });
    cluster.purge(0);
    cluster.restart(follower);
    cluster.run_until("the snapshot", |cluster| !cluster.snapshots.is_empty());
    cluster.catch_up(follower);
    let mut may_renew = |user: &str| {
        let who = Identity {
            user: user.into(),
            revision: u64::MAX,
        };
        let (id, writes) = (Some(LeaseId(77)), true);
        let permit = Request::PermitLease { who, id, writes };
        cluster.call(follower, permit).map(drop)
    };
    assert_eq!(may_renew("alice"), Err(RequestError::PermissionDenied));
    assert_eq!(may_renew("root"), Ok(()));
}

#[test]
fn an_installed_snapshot_is_not_acknowledged_before_it_is_durable() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    let leader = cluster.leader();
    cluster.stalled_disks = vec![follower];
    cluster.restart(follower);
    cluster.nodes.remove(&(6 - leader - follower));
    cluster.run_until("the snapshot", |cluster| !cluster.snapshots.is_empty());
    let ticket = cluster.start_put(leader, "needs", "both");
    cluster.run_steps(300);
    assert!(
        !cluster.responses.contains_key(&ticket),
        "the write committed before the follower's snapshot was durable"
    );
    cluster.resume_disks();
    cluster.response(ticket).unwrap();
}

#[test]
fn pending_physical_compaction_completes_on_snapshot_install() {
    let mut cluster = Cluster::new(3);
    cluster.log_bytes_in_memory_max = 1_000;
    let leader = cluster.restart_all();
    let follower = leader % 3 + 1;
    for value in ["old", "new"] {
        cluster.put(follower, "key", value).unwrap();
    }
    // Take a guard (`pin`) that keeps compaction from removing the follower's MVCC history, as a
    // long scan does. The physical compaction cannot finish while the guard is held.
    let view = cluster.nodes[&follower].view();
    let reader = view.pin();
    let compaction = cluster.start_compaction(follower, view.revision().0, true);
    cluster.run_steps(100);
    assert!(!cluster.responses.contains_key(&compaction));
    // Pause the follower while the others purge their WALs, so that it needs a snapshot when it
    // resumes.
    let paused = cluster.nodes.remove(&follower).unwrap();
    cluster.purge(30);
    cluster.nodes.insert(follower, paused);
    cluster.run_until("the snapshot", |cluster| !cluster.snapshots.is_empty());
    cluster.response(compaction).unwrap();
    drop(reader);
    cluster.catch_up(follower);
}

#[test]
fn crash_between_snapshot_install_and_wal_record_is_recovered() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    let before = cluster.disks[&follower].clone();
    cluster.restart(follower);
    cluster.catch_up(follower);
    let index = cluster.snapshots[0].1;
    // Simulate a crash after the snapshot file was installed, but before it was recorded in the
    // WAL: combine the follower's old WAL with its new files.
    let mut disk = before;
    disk.files = cluster.disks[&follower].files.clone();
    let record = disk.snapshot_record.as_ref();
    assert!(record.is_none_or(|record| record.index.0 < index));
    cluster.disks.insert(follower, disk);
    cluster.restart(follower);
    assert_eq!(
        cluster.status(follower).applied,
        Index(index),
        "recovery must use the snapshot, which is ahead of the WAL"
    );
    cluster.catch_up(follower);
}

#[test]
fn follower_with_a_half_installed_snapshot_completes_a_quorum() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    cluster.strict_reconfig_check = false;
    let leader = cluster.restart_all();
    let other = 6 - leader - follower;
    let known_commit = cluster.disks[&other].hard_state.commit;
    cluster.change_members(leader, add(4, true)).unwrap();
    cluster.put(leader, "key", "newer").unwrap();
    cluster.checkpoint(leader);
    // The follower crashes with that checkpoint as its `db` file, but without its WAL record.
    cluster.nodes.clear();
    let files = cluster.disks[&leader].files.clone();
    cluster.disks.get_mut(&follower).unwrap().files = files;
    // The next leader has the entries, but cannot checkpoint them before it has a quorum.
    cluster.disks.get_mut(&other).unwrap().hard_state.commit = known_commit;
    cluster.restart(other);
    cluster.restart(follower);
    cluster.run_until("the snapshot", |it| !it.snapshots.is_empty());
    cluster.put(other, "after", "all").unwrap();
    for _ in 0..2 {
        cluster.catch_up(follower);
        assert_eq!(cluster.read(follower, "key").as_deref(), Some("newer"));
        assert_eq!(cluster.node(follower).conf_state().learners, [4]);
        cluster.restart(follower);
    }
    assert_eq!(cluster.snapshots.len(), 1, "{:?}", cluster.snapshots);
}

#[test]
fn older_snapshot_from_a_later_term_stops_a_db_file_that_missed_a_rollback() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    let (mut abandoned, _) = Cluster::with_follower_needing_snapshot();
    abandoned.purge(100);
    let leader = abandoned.leader();
    cluster.disks.get_mut(&follower).unwrap().files = abandoned.disks[&leader].files.clone();
    cluster.assert_transfers(leader, 6 - leader - follower);
    cluster.purge(30);
    cluster.restart(follower);
    cluster.run_until("the stop", |it| !it.stopped.is_empty());
    assert!(format!("{:?}", cluster.stopped).contains("Diverged"));
}

#[test]
fn lost_snapshot_is_sent_again() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    // Lose the first two snapshot transfers. Raft messages are still delivered, so the leader
    // learns that the follower needs a snapshot.
    cluster.lost_snapshots = 2;
    cluster.restart(follower);
    cluster.catch_up(follower);
    assert_eq!(cluster.lost_snapshots, 0);
    assert_eq!(cluster.snapshots.len(), 1);
}

#[test]
fn new_member_receives_a_snapshot_that_includes_it() {
    let mut cluster = Cluster::new(1);
    cluster.log_bytes_in_memory_max = 1000;
    cluster.restart_all();
    let purged = cluster.purge(30);
    cluster.change_members(1, add(2, true)).unwrap();
    cluster.disks.entry(2).or_default();
    cluster.start(2, Recovered::joining(lease::Config::default()));
    cluster.catch_up(2);
    let (_, index) = cluster.snapshots[0];
    assert!(
        index > purged.0,
        "the older checkpoint does not include the new member"
    );
    assert!(cluster.status(2).is_learner);
    cluster.promote_when_ready(2);
}

#[test]
fn watches_continue_across_a_snapshot_without_gaps() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    cluster.partitioned = vec![follower];
    cluster.restart(follower);
    let mut hub = Hub::new(HubConfig {
        response_bytes_max: 1 << 20,
        progress_interval: TICK * 100,
        seed: 1,
    });
    let view = cluster.nodes[&follower].view();
    let start = view.revision().0;
    let stream = hub.open(cluster.now);
    let create = pb::WatchCreateRequest {
        key: b"key".to_vec().into(),
        range_end: b"kez".to_vec().into(),
        start_revision: start + 1,
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let request = pb::WatchRequest { request_union };
    hub.handle(cluster.now, stream, request, &view);
    cluster.partitioned.clear();
    cluster.catch_up(follower);
    let view = cluster.nodes[&follower].view();
    hub.advance(cluster.now, &view);
    let mut revisions = Vec::new();
    while let Some(response) = hub.next(stream, &view).map(|it| it.response) {
        assert!(!response.canceled, "{response:?}");
        let events = response.events.iter();
        revisions.extend(events.map(|event| event.kv.as_ref().unwrap().mod_revision));
    }
    let expected: Vec<_> = (start + 1..=start + 30).collect();
    assert_eq!(revisions, expected);
}

#[test]
fn snapshot_replaces_the_active_alarms() {
    let mut cluster = Cluster::new(3);
    cluster.set_no_space(cluster.leader(), 7, true);
    let follower = cluster.leader() % 3 + 1;
    cluster.run_until("the alarm", |it| it.status(follower).alarms.len() == 1);
    cluster.log_bytes_in_memory_max = 1000;
    cluster.nodes.remove(&follower);
    cluster.restart_all();
    cluster.set_no_space(cluster.leader(), 7, false);
    cluster.purge(30);
    cluster.set_no_space(cluster.leader(), 8, true);
    cluster.purge(0);
    cluster.restart(follower);
    cluster.catch_up(follower);
    assert_eq!(cluster.snapshots.len(), 1, "{:?}", cluster.snapshots);
    let alarms = cluster.status(follower).alarms;
    let members: Vec<_> = alarms.iter().map(|alarm| alarm.member_id).collect();
    assert_eq!(members, [8]);
    let put = cluster.put(follower, "key", "value");
    assert_eq!(put, Err(RequestError::NoSpace));
}

#[test]
fn campaign_right_after_restart_needs_no_purged_entries() {
    let mut cluster = Cluster::new(3);
    cluster.purge(30);
    let leader = cluster.leader();
    let candidate = cluster.follower();
    cluster.put(candidate, "after", "the purge").unwrap();
    // Simulate a crash after a checkpoint file was written, but before it was recorded in the WAL:
    // combine the WAL from before the checkpoint with the files from after it.
    let mut disk = cluster.disks[&candidate].clone();
    let index = cluster.checkpoint(candidate);
    disk.files = cluster.disks[&candidate].files.clone();
    let record = disk.snapshot_record.as_ref();
    assert!(record.is_some_and(|record| record.index < index));
    cluster.disks.insert(candidate, disk);
    cluster.restart(candidate);
    assert_eq!(cluster.status(candidate).applied, index);
    let message = raftpb::Message {
        r#type: raftpb::MessageType::MsgTimeoutNow.into(),
        from: leader,
        to: candidate,
        term: cluster.nodes[&leader].term().0,
        ..raftpb::Message::default()
    };
    let from = MemberId(leader);
    cluster.handle(candidate, Input::Receive { from, message });
    cluster.wait_until_leads(candidate);
    cluster.put(candidate, "after", "all").unwrap();
}

#[test]
fn failed_transfers_are_retried_with_a_bounded_exponential_backoff() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    cluster.lost_snapshots = 11;
    cluster.restart(follower);
    let times = (0..11).rev().map(|left| {
        cluster.run_until("an attempt", |it| it.lost_snapshots <= left);
        cluster.now
    });
    let times: Vec<_> = times.collect();
    let minimums = [0, 1, 2, 4, 8, 16, 32, 64, 80, 80].map(|ticks| TICK * ticks);
    for (pair, minimum) in times.windows(2).zip(minimums) {
        let delay = pair[1].since(pair[0]);
        assert!(
            (minimum..=minimum + 3 * TICK).contains(&delay),
            "expected {minimum:?}, found {delay:?}"
        );
    }
    cluster.catch_up(follower);
}

#[test]
fn an_idle_member_rewrites_a_damaged_checkpoint_at_the_same_index() {
    let mut cluster = Cluster::new(1);
    let index = cluster.purge(3);
    let files = &mut cluster.disk(1).files;
    let mut bytes = files.bytes(DATABASE);
    *bytes.last_mut().unwrap() ^= 1;
    files.put(DATABASE, &bytes);
    let damage = verify_checkpoint(files).unwrap_err();
    cluster.handle(1, Input::FileDamaged(damage.clone()));
    assert_eq!(cluster.node(1).damage(), [damage]);
    cluster.step();
    assert_eq!(cluster.node(1).damage(), []);
    assert_eq!(cluster.checkpoints, [index, index]);
    assert_eq!(verify_checkpoint(&mut cluster.disk(1).files), Ok(()));
}

#[test]
fn a_second_snapshot_waits_for_the_first_only_while_the_volume_has_space() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot();
    cluster.restart(follower);
    cluster.stalled_disks = vec![follower];
    cluster.run_until("the first snapshot", |it| !it.snapshots.is_empty());
    cluster.flush(follower);
    let leader = cluster.leader();
    let record = cluster.disk(leader).snapshot_record.clone().unwrap();
    let mut snapshot = raftpb::Snapshot::default();
    (snapshot.metadata.index, snapshot.metadata.term) = (record.index.0, record.term.0);
    snapshot.metadata.conf_state = record.conf_state;
    let message = raftpb::Message {
        r#type: raftpb::MessageType::MsgSnap.into(),
        from: leader,
        to: follower,
        term: record.term.0,
        snapshot: Some(snapshot),
        ..raftpb::Message::default()
    };
    cluster.send_snapshot(leader, MemberId(follower), message);
    cluster.flush(follower);
    (cluster.partitioned, cluster.discarded_snapshots) = (vec![follower], 0);
    for (volume, discarded) in [(1 << 30, 0), (40_000, 1)] {
        cluster.volumes.insert(follower, volume);
        cluster.step();
        assert_eq!(cluster.discarded_snapshots, discarded);
    }
}
