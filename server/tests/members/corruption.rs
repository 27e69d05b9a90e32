//! Tests of corruption detection: the periodic hash check raises the CORRUPT alarm, and the initial
//! check stops a diverged member from starting.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::files::checkpoint::{self, DATABASE, Job};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::store::mvcc::{Row, Store};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_server::disk::MmapDisk;
use quorate_testkit::{Cluster, Member, assert_contains};
use tonic::Code;

use crate::assert_rejected;

const CORRUPT: &str = "etcdserver: corrupt cluster";

/// Changes the newest value in a stopped member's checkpoint. The rewritten checkpoint is
/// well-formed, so only a comparison with peers can detect the change.
pub(crate) fn corrupt_newest_value(member: &Member) {
    let mut disk = MmapDisk::open(&member.data_dir).unwrap();
    let db_file = disk.open(DATABASE).unwrap();
    let db_file = db_file.read().unwrap();
    let loaded = checkpoint::load(Bytes::copy_from_slice(&db_file)).unwrap();
    let mut rows: Vec<Row> = loaded.rows.map(|row| row.unwrap()).collect();
    let newest = rows.last_mut().unwrap();
    let mut record = KeyValue::decode(newest.key_value.clone()).unwrap();
    record.value = Bytes::from_static(b"other");
    newest.key_value = Bytes::from(record.encode_to_vec());
    let contents = loaded.contents;
    let rows = rows.into_iter().map(Ok::<_, ()>);
    let (store, _) =
        Store::restore(rows, contents.scheduled_compact, contents.finished_compact).unwrap();
    Job::new(contents, &store.view()).write(&mut disk).unwrap();
}

async fn corrupt_alarms(member: &Member) -> Vec<u64> {
    let alarms = member.alarms().await;
    let corrupt = alarms
        .iter()
        .filter(|it| it.alarm() == pb::AlarmType::Corrupt);
    corrupt.map(|it| it.member_id).collect()
}

#[tokio::test]
async fn diverged_member_raises_the_corrupt_alarm_and_writes_are_rejected() {
    let mut members = Cluster::temporary(3)
        .with_args(&["--corrupt-check-time=500ms"])
        .started();
    members[0].put("key", "value").await;
    let leader_index = members.leader().await;
    let diverged = (leader_index + 1) % 3;
    let id = members[diverged].id().await;
    members[diverged].terminate();
    corrupt_newest_value(&members[diverged]);
    members[diverged].start();
    members[leader_index].wait_for_log("same compact revision then hashes must match");
    // The leader proposes the alarm before it logs the hash mismatch. The request below, which
    // lists the alarms, also goes through the Raft log. It is therefore applied after the alarm,
    // and needs no retry.
    let alarms = corrupt_alarms(&members[leader_index]).await;
    assert_eq!(alarms, [id]);
    let rejected = members[leader_index].try_put("key", "value").await;
    assert_rejected(rejected, (Code::DataLoss, CORRUPT));
    assert_eq!(members[leader_index].get("key").await.unwrap(), "value");
}

#[tokio::test]
async fn diverged_member_fails_the_initial_corruption_check() {
    let gate = ["--feature-gates", "InitialCorruptCheck=true"];
    let mut members = Cluster::temporary(3).with_args(&gate).started();
    members[0].put("key", "value").await;
    let id = members[2].id().await;
    members[2].terminate();
    members[2].start();
    members[2].wait_for_log("initial corruption checking passed; no corruption");
    members[2].terminate();
    corrupt_newest_value(&members[2]);
    let log = members[2].assert_start_fails("checkInitialHashKV failed");
    let reason = format!("{id:x} found data inconsistency with peers");
    assert_contains(&log, &reason);
    assert!(corrupt_alarms(&members[0]).await.is_empty());
    members[0].put("key", "value").await;
}
