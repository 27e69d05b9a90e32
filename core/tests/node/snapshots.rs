//! Tests snapshot transfer to followers that need entries which the leader has purged.

use quorate_core::auth::Identity;
use quorate_core::boundary::{Input, MembersChange, Request, Response};
use quorate_core::lease;
use quorate_core::node::Recovered;
use quorate_core::types::Revision;
use quorate_core::watch::{Hub, HubConfig};
use quorate_core::{Index, LeaseId, MemberId, RequestError};
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::{etcdserverpb as pb, raftpb};

use super::cluster::{Cluster, TICK, member};

impl Cluster {
    /// Writes `puts` keys, then checkpoints every running member so that it purges its WAL. Returns
    /// the highest checkpoint index.
    pub(super) fn purge(&mut self, puts: u64) -> Index {
        for number in 0..puts {
            let leader = self.leader();
            let ticket = self.put(leader, &format!("key{number}"), "value");
            self.response(ticket).unwrap();
        }
        let mut purged = Index(0);
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let ticket = self.request(id, |_| Request::Checkpoint);
            match self.response(ticket) {
                Ok(Response::Checkpointed(index)) => purged = purged.max(index),
                other => panic!("expected a checkpoint: {other:?}"),
            }
        }
        self.step();
        purged
    }

    /// Returns a cluster and the ID of a stopped follower that is too far behind to catch up from
    /// the WAL.
    fn with_follower_needing_snapshot(size: u64) -> (Self, u64) {
        let mut cluster = Self::new(size);
        cluster.log_bytes_in_memory_max = 1000;
        for id in 1..=size {
            cluster.restart(id);
        }
        cluster.run_until("a leader", |cluster| {
            cluster
                .nodes
                .values()
                .any(quorate_core::node::Node::is_leader)
        });
        let leader = cluster.leader();
        let follower = if leader == 1 { 2 } else { 1 };
        cluster.nodes.remove(&follower);
        cluster.purge(30);
        (cluster, follower)
    }

    fn catch_up(&mut self, id: u64) {
        let leader = self.leader();
        let applied = self.status(leader).applied;
        self.run_until("the member catches up", |cluster| {
            cluster.status(id).applied >= applied
        });
        let (follower_view, leader_view) = (self.nodes[&id].view(), self.nodes[&leader].view());
        assert_eq!(
            follower_view.hash_kv(Revision(0)).unwrap().hash,
            leader_view.hash_kv(Revision(0)).unwrap().hash
        );
    }
}

#[test]
fn follower_behind_the_purged_wal_receives_a_snapshot() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
    cluster.restart(follower);
    cluster.catch_up(follower);
    assert_eq!(cluster.snapshots.len(), 1, "{:?}", cluster.snapshots);
    assert_eq!(cluster.snapshots[0].0, follower);
    assert_eq!(cluster.discarded_snapshots, 0);
    let ticket = cluster.put(follower, "after", "all");
    cluster.response(ticket).unwrap();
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
    // `Cluster::send_snapshot` asserts this property for every snapshot.
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
    for round in 1..=3 {
        let leader = cluster.leader();
        let next = MemberId(6 - leader - follower);
        let transfer = cluster.request(leader, |_| Request::TransferLeader(Some(next)));
        assert_eq!(
            cluster.response(transfer),
            Ok(Response::LeaderTransferred(next))
        );
        cluster.purge(30);
        cluster.restart(follower);
        cluster.catch_up(follower);
        assert_eq!(cluster.snapshots.len(), round);
        cluster.nodes.remove(&follower);
    }
}

#[test]
fn lease_permissions_apply_right_after_snapshot_install() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
    let leader = cluster.leader();
    let grant = cluster.grant(leader, 77, 600);
    cluster.response(grant).unwrap();
    super::put_leased_key(&mut cluster, leader);
    let mut apply = |fill: &dyn Fn(&mut pb::InternalRaftRequest)| {
        let ticket = cluster.propose(leader, |request| fill(request));
        cluster.response(ticket).unwrap();
    };
    for name in ["root", "alice"] {
        let add = pb::AuthUserAddRequest {
            name: name.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        apply(&|request| request.auth_user_add = Some(add.clone()));
    }
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    apply(&|request| request.auth_user_grant_role = Some(grant.clone()));
    apply(&|request| request.auth_enable = Some(pb::AuthEnableRequest {}));
    cluster.purge(0);
    cluster.restart(follower);
    cluster.run_until("the snapshot", |cluster| !cluster.snapshots.is_empty());
    cluster.catch_up(follower);
    let mut may_renew = |user: &str| {
        let identity = Identity {
            user: user.into(),
            revision: u64::MAX,
        };
        let (id, writes) = (Some(LeaseId(77)), true);
        let ticket = cluster.request(follower, |_| Request::PermitLease {
            who: identity,
            id,
            writes,
        });
        cluster.response(ticket).map(drop)
    };
    assert_eq!(may_renew("alice"), Err(RequestError::PermissionDenied));
    assert_eq!(may_renew("root"), Ok(()));
}

#[test]
fn an_installed_snapshot_is_not_acknowledged_before_it_is_durable() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
    let leader = cluster.leader();
    cluster.stalled_disks = vec![follower];
    cluster.restart(follower);
    cluster
        .nodes
        .retain(|id, _| [leader, follower].contains(id));
    cluster.run_until("the snapshot", |cluster| !cluster.snapshots.is_empty());
    let ticket = cluster.put(leader, "needs", "both");
    for _ in 0..300 {
        cluster.step();
    }
    assert!(
        !cluster.responses.contains_key(&ticket),
        "the write committed before the follower's snapshot was durable"
    );
    cluster.resume_disks();
    assert!(cluster.run_until_response(ticket));
}

impl Cluster {
    fn run_until_response(&mut self, ticket: u64) -> bool {
        self.run_until("a response", |cluster| {
            cluster.responses.contains_key(&ticket)
        });
        true
    }
}

#[test]
fn pending_physical_compaction_completes_on_snapshot_install() {
    let mut cluster = Cluster::new(3);
    cluster.log_bytes_in_memory_max = 1_000;
    for id in 1..=3 {
        cluster.restart(id);
    }
    cluster.run_until("a leader", |cluster| {
        let mut nodes = cluster.nodes.values();
        nodes.any(quorate_core::node::Node::is_leader)
    });
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    for value in ["old", "new"] {
        let put = cluster.put(follower, "key", value);
        cluster.response(put).unwrap();
    }
    // Pin the follower's store, so that the physical compaction cannot finish.
    let view = cluster.nodes[&follower].view();
    let reader = view.pin();
    let compaction = cluster.compact(follower, view.revision().0, true);
    (0..100).for_each(|_| cluster.step());
    assert!(!cluster.responses.contains_key(&compaction));
    // Pause the follower until it needs a snapshot.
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
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
    let before = cluster.disks[&follower].clone();
    cluster.restart(follower);
    cluster.catch_up(follower);
    let index = cluster.snapshots[0].1;
    // Simulate a crash after the snapshot file was installed, but before the WAL record was
    // written.
    let mut disk = before;
    disk.files = cluster.disks[&follower].files.clone();
    assert!(
        disk.snapshot_record
            .as_ref()
            .is_none_or(|record| record.index.0 < index)
    );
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
fn lost_snapshot_is_sent_again() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
    // Raft messages still arrive, so the leader learns that the follower needs a snapshot, but the
    // first two transfers fail.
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
    cluster.restart(1);
    cluster.run_until("the member becomes leader", |cluster| {
        cluster.nodes[&1].is_leader()
    });
    let purged = cluster.purge(30);
    let mut learner = member(2);
    learner.name.clear();
    learner.is_learner = true;
    cluster
        .change_members(1, MembersChange::Add(learner))
        .unwrap();
    cluster.disks.entry(2).or_default();
    cluster.start(2, Recovered::joining(lease::Config::default()));
    cluster.catch_up(2);
    let (_, index) = cluster.snapshots[0];
    assert!(
        index > purged.0,
        "the older checkpoint does not include the new member"
    );
    assert!(cluster.status(2).is_learner);
    while cluster.change_members(1, MembersChange::Promote(MemberId(2)))
        == Err(RequestError::LearnerNotReady)
    {
        cluster.step();
    }
}

#[test]
fn watches_continue_across_a_snapshot_without_gaps() {
    let (mut cluster, follower) = Cluster::with_follower_needing_snapshot(3);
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
    while let Some(response) = hub.next(stream, &view) {
        assert!(!response.canceled, "{response:?}");
        revisions.extend(
            response
                .events
                .iter()
                .map(|event| event.kv.as_ref().unwrap().mod_revision),
        );
    }
    let expected: Vec<_> = (start + 1..=start + 30).collect();
    assert_eq!(revisions, expected);
}

#[test]
fn snapshot_replaces_the_active_alarms() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    let set = |cluster: &mut Cluster, action: pb::alarm_request::AlarmAction, member_id| {
        let leader = cluster.leader();
        let alarm = pb::AlarmRequest {
            action: action as i32,
            member_id,
            alarm: pb::AlarmType::Nospace as i32,
        };
        let ticket = cluster.propose(leader, |request| request.alarm = Some(alarm));
        cluster.response(ticket).unwrap();
    };
    let mut cluster = Cluster::new(3);
    set(&mut cluster, Activate, 7);
    let follower = cluster.leader() % 3 + 1;
    cluster.run_until("the follower applies the alarm", |cluster| {
        cluster.status(follower).alarms.len() == 1
    });
    cluster.log_bytes_in_memory_max = 1000;
    cluster.nodes.remove(&follower);
    for id in [follower % 3 + 1, (follower + 1) % 3 + 1] {
        cluster.restart(id);
    }
    cluster.run_until("a leader", |cluster| {
        cluster
            .nodes
            .values()
            .any(quorate_core::node::Node::is_leader)
    });
    set(&mut cluster, Deactivate, 7);
    cluster.purge(30);
    set(&mut cluster, Activate, 8);
    cluster.purge(0);
    cluster.restart(follower);
    cluster.catch_up(follower);
    assert_eq!(cluster.snapshots.len(), 1, "{:?}", cluster.snapshots);
    let alarms = cluster.status(follower).alarms;
    let members: Vec<_> = alarms.iter().map(|alarm| alarm.member_id).collect();
    assert_eq!(members, [8]);
    let ticket = cluster.put(follower, "key", "value");
    assert_eq!(cluster.response(ticket), Err(RequestError::NoSpace));
}

#[test]
fn campaign_right_after_restart_needs_no_purged_entries() {
    let mut cluster = Cluster::new(3);
    cluster.purge(30);
    let leader = cluster.leader();
    let candidate = if leader == 1 { 2 } else { 1 };
    let put = cluster.put(candidate, "after", "the purge");
    cluster.response(put).unwrap();
    // Simulate a crash after the next checkpoint file was written, but before its WAL record.
    let mut disk = cluster.disks[&candidate].clone();
    let checkpoint = cluster.request(candidate, |_| Request::Checkpoint);
    let Ok(Response::Checkpointed(index)) = cluster.response(checkpoint) else {
        panic!("expected a checkpoint")
    };
    disk.files = cluster.disks[&candidate].files.clone();
    assert!(
        disk.snapshot_record
            .as_ref()
            .is_some_and(|record| record.index < index)
    );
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
    cluster.run_until("the member becomes leader", |cluster| {
        cluster.nodes[&candidate].is_leader()
    });
    let put = cluster.put(candidate, "after", "all");
    cluster.response(put).unwrap();
}
