//! Tests how a member rejects writes and raises the NOSPACE alarm when it exceeds its quota.

use std::num::NonZeroUsize;
use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::{Input, Response};
use quorate_proto::etcdserverpb::{self as pb, request_op::Request as Operation};
use quorate_proto::raftpb;

use crate::client::{put_request, txn};
use crate::cluster::Cluster;

impl Cluster {
    /// Completes the oldest WAL write that is waiting on a stalled disk, by telling its member that
    /// the write is durable.
    fn report_one_write(&mut self) {
        let (id, number) = self.pending_writes.remove(0);
        self.handle(id, Input::Written(number));
        self.flush(id);
    }
}

#[test]
fn earlier_rejections_do_not_raise_a_disarmed_alarm_again() {
    let mut cluster = Cluster::new(1);
    cluster.quota_bytes = 1;
    cluster.restart(1);
    cluster.wait_until_published(1);
    // Stall the disk to keep two writes in flight, so that both are rejected for exceeding the
    // quota before the NOSPACE alarm is applied.
    cluster.stalled_disks = vec![1];
    let first = cluster.start_put(1, "a", "1");
    cluster.flush(1);
    let second = cluster.start_put(1, "b", "1");
    cluster.flush(1);
    assert_eq!(cluster.pending_writes.len(), 2);
    cluster.report_one_write();
    assert_eq!(cluster.response(first), Err(RequestError::NoSpace));
    assert!(cluster.status(1).alarms.is_empty());
    cluster.report_one_write();
    assert_eq!(cluster.response(second), Err(RequestError::NoSpace));
    cluster.resume_disks();
    cluster.run_until("the alarm", |cluster| !cluster.status(1).alarms.is_empty());
    cluster.set_no_space(1, 1, false);
    assert!(cluster.status(1).alarms.is_empty());
    cluster.run_for(Duration::from_secs(5));
    assert!(cluster.status(1).alarms.is_empty());
    // A new rejection raises the alarm again.
    assert_eq!(cluster.put(1, "c", "1"), Err(RequestError::NoSpace));
    cluster.run_until("the alarm", |cluster| !cluster.status(1).alarms.is_empty());
}

#[test]
fn full_member_accepts_writes_after_installing_a_smaller_snapshot() {
    let mut cluster = Cluster::new(3);
    let size_of = |cluster: &Cluster, id| cluster.nodes[&id].view().size_bytes();
    let empty = size_of(&cluster, 1);
    cluster.quota_bytes = (empty + 20_000).cast_signed();
    cluster.log_bytes_in_memory_max = 1_000;
    let leader = cluster.restart_all();
    let follower = leader % 3 + 1;
    let large = "v".repeat(1_000);
    let mut revision = 0;
    while let Ok(Response::Put(response)) = cluster.put(leader, "key", &large) {
        revision = response.header.unwrap().revision;
    }
    // Wait for every member to raise its NOSPACE alarm.
    cluster.run_for(Duration::from_secs(5));
    assert!(!cluster.status(follower).alarms.is_empty());
    assert!(size_of(&cluster, follower) > empty + 15_000);
    // Pause the follower while the other members compact their stores and purge their WALs. When
    // the follower resumes, its store is still at the quota, and it needs a snapshot to catch up.
    let paused = cluster.nodes.remove(&follower).unwrap();
    cluster.compact(leader, revision, true).unwrap();
    for alarm in cluster.status(leader).alarms.iter() {
        cluster.set_no_space(leader, alarm.member_id, false);
    }
    cluster.purge(30);
    cluster.nodes.insert(follower, paused);
    cluster.run_until("a snapshot", |cluster| !cluster.snapshots.is_empty());
    cluster.put(follower, "key", "small").unwrap();
    assert!(size_of(&cluster, follower) < empty + 12_000);
    cluster.run_for(Duration::from_secs(5));
    assert!(cluster.status(follower).alarms.is_empty());
}

#[test]
fn replaying_compacted_history_raises_no_alarm() {
    let mut cluster = Cluster::new(3);
    cluster.quota_bytes = (cluster.nodes[&1].view().size_bytes() + 20_000).cast_signed();
    let leader = cluster.restart_all();
    for _ in 0..6 {
        for _ in 0..10 {
            cluster.put(leader, "key", &"v".repeat(1_000)).unwrap();
        }
        let revision = cluster.status(leader).revision.0;
        cluster.compact(leader, revision, true).unwrap();
    }
    cluster.restart(leader % 3 + 1);
    cluster.run_for(Duration::from_secs(5));
    assert!(cluster.status(leader).alarms.is_empty());
}

#[test]
fn replayed_request_that_outlasts_a_compaction_raises_no_alarm() {
    let mut cluster = Cluster::new(3);
    cluster.quota_bytes = (cluster.nodes[&1].view().size_bytes() + 20_000).cast_signed();
    let leader = cluster.restart_all();
    for _ in 0..15 {
        cluster.put(leader, "key", &"v".repeat(1_000)).unwrap();
    }
    let revision = cluster.status(leader).revision.0;
    cluster.compact(leader, revision, true).unwrap();
    // The compares make the transaction take several flushes.
    let compare = pb::Compare {
        key: "k".into(),
        range_end: "l".into(),
        result: pb::compare::CompareResult::Greater.into(),
        ..Default::default()
    };
    let put = Operation::RequestPut(put_request("other", &"v".repeat(8_000)));
    cluster.apply(leader, |it| it.txn = Some(txn(vec![compare; 500], [put])));
    // The next write makes the transaction's commit durable, so the replay includes it.
    cluster.put(leader, "last", "").unwrap();
    let follower = leader % 3 + 1;
    cluster.restart_with(follower, |it| it.rows_per_flush = NonZeroUsize::MIN);
    cluster.run_for(Duration::from_secs(5));
    assert!(cluster.status(leader).alarms.is_empty());
}

#[test]
fn lost_alarm_proposal_is_retried() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.wait_for_leader();
    let follower = leader % 3 + 1;
    cluster.quota_bytes = 1;
    cluster.restart(follower);
    cluster.put(leader, "a", "1").unwrap();
    let mut lost = 0;
    while lost == 0 {
        cluster.step();
        cluster.network.retain(|(from, _, message)| {
            let is_proposal = message.r#type == raftpb::MessageType::MsgProp as i32;
            let is_alarm = *from == follower && is_proposal;
            lost += u64::from(is_alarm);
            !is_alarm
        });
    }
    assert!(cluster.status(leader).alarms.is_empty());
    cluster.run_until("the alarm", |it| !it.status(leader).alarms.is_empty());
}
