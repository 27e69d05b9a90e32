//! Tests of corruption detection: the periodic hash check raises the CORRUPT alarm, and the initial
//! check stops a diverged member from starting.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::checkpoint::{self, DATABASE, Job};
use quorate_core::disk::{Disk as _, DiskFile as _};
use quorate_core::mvcc::{Row, Store};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_server::disk::MmapDisk;
use tonic::Code;

use crate::cluster::{leader, start};
use crate::support::Member;

const CORRUPT: &str = "etcdserver: corrupt cluster";

async fn put(member: &Member, key: &str) -> Result<(), tonic::Status> {
    let put = pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from_static(b"value"),
        ..Default::default()
    };
    member.kv().await.put(put).await.map(|_| ())
}

/// Changes the newest value in a stopped member's checkpoint. The rewritten checkpoint is
/// well-formed, so only a comparison with peers can detect the change.
fn corrupt_newest_value(member: &Member) {
    let mut disk = MmapDisk::open(member.data_dir()).unwrap();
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
    let mut maintenance = member.maintenance().await;
    let response = maintenance.alarm(pb::AlarmRequest::default()).await;
    let alarms = response.unwrap().into_inner().alarms;
    let corrupt = alarms
        .iter()
        .filter(|it| it.alarm() == pb::AlarmType::Corrupt);
    corrupt.map(|it| it.member_id).collect()
}

async fn id_of(member: &Member) -> u64 {
    let mut maintenance = member.maintenance().await;
    let status = maintenance.status(pb::StatusRequest {}).await;
    let header = status.unwrap().into_inner().header;
    header.unwrap().member_id
}

#[tokio::test]
async fn diverged_member_raises_the_corrupt_alarm_and_writes_are_rejected() {
    let members = Member::cluster(3).into_iter();
    let with_periodic_check = |member: Member| member.with(&["--corrupt-check-time", "500ms"]);
    let mut members: Vec<_> = members.map(with_periodic_check).collect();
    start(&mut members);
    put(&members[0], "key").await.unwrap();
    let leader_index = leader(&members).await;
    let damaged = (leader_index + 1) % 3;
    let id = id_of(&members[damaged]).await;
    assert!(members[damaged].terminate().success());
    corrupt_newest_value(&members[damaged]);
    members[damaged].start();
    members[leader_index].wait_for_log("same compact revision then hashes must match");
    // The leader proposes the alarm before it logs that line, so the alarm precedes this request in
    // the Raft log.
    let alarms = corrupt_alarms(&members[leader_index]).await;
    assert_eq!(alarms, [id]);
    let rejected = put(&members[leader_index], "key").await.unwrap_err();
    assert_eq!(
        (rejected.code(), rejected.message()),
        (Code::DataLoss, CORRUPT)
    );
    let range = pb::RangeRequest {
        key: Bytes::from_static(b"key"),
        ..Default::default()
    };
    let read = members[leader_index].kv().await.range(range).await;
    let read = read.unwrap().into_inner();
    assert_eq!(read.kvs[0].value, "value");
}

#[tokio::test]
async fn diverged_member_fails_the_initial_corruption_check() {
    let members = Member::cluster(3).into_iter();
    let gate = ["--feature-gates", "InitialCorruptCheck=true"];
    let mut members: Vec<_> = members.map(|member| member.with(&gate)).collect();
    start(&mut members);
    put(&members[0], "key").await.unwrap();
    let id = id_of(&members[2]).await;
    assert!(members[2].terminate().success());
    members[2].start();
    members[2].wait_for_log("initial corruption checking passed; no corruption");
    assert!(members[2].terminate().success());
    corrupt_newest_value(&members[2]);
    members[2].launch();
    let (status, log) = members[2].wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("checkInitialHashKV failed"), "{log}");
    let reason = format!("{id:x} found data inconsistency with peers");
    assert!(log.contains(&reason), "{log}");
    assert!(corrupt_alarms(&members[0]).await.is_empty());
    put(&members[0], "key").await.unwrap();
}
