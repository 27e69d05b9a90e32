//! Cases for maintenance RPCs and background jobs, which several dimensions share.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::{free_address, http, requests};

use super::dataset::at;
use crate::benchmarks::scaling::calls::{FEW, MANY, check, count, pipelined, read_stream, repeat};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::error::Context as _;
use crate::http2::Connection;

const WAL_SEGMENT_MEGABYTES: usize = 16;
const METRICS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of Raft entries after which etcd drops the start of its Raft log, given the value of
/// `--snapshot-catchup-entries`.
const ENTRIES_TO_TRUNCATE_LOG: usize = 300;
/// The number of compactions in [`compact_in_small_steps`]. etcd pauses after every 1,000 rows that
/// it visits, so each takes seconds in a large store.
const SMALL_COMPACTIONS: i64 = 3;

/// Calls the RPCs that report on the member, and those that are no-ops on a single member.
pub(super) fn status(fixture: &mut Fixture) -> Result<(), String> {
    let list = pb::MemberListRequest { linearizable: true };
    let alarm = pb::AlarmRequest::default();
    fixture.measure(|it| {
        let status: pb::StatusResponse =
            repeat(it, "Maintenance/Status", MANY, &pb::StatusRequest {})?;
        let listed: pb::MemberListResponse = repeat(it, "Cluster/MemberList", MANY, &list)?;
        check("members", listed.members.len(), 1)?;
        let alarms: pb::AlarmResponse = repeat(it, "Maintenance/Alarm", FEW, &alarm)?;
        check("alarms", alarms.alarms.len(), 0)?;
        let target_id = status.leader;
        let transfer = pb::MoveLeaderRequest { target_id };
        repeat::<pb::MoveLeaderResponse>(it, "Maintenance/MoveLeader", FEW, &transfer)?;
        let validate = pb::DowngradeRequest {
            action: DowngradeAction::Validate.into(),
            version: previous_minor_version(&status.version)?,
        };
        repeat::<pb::DowngradeResponse>(it, "Maintenance/Downgrade", FEW, &validate).map(drop)
    })
}

fn previous_minor_version(version: &str) -> Result<String, String> {
    let minor = version.split('.').nth(1).unwrap_or_default();
    let minor: i32 = minor.parse().context(format!("version {version}"))?;
    Ok(format!("3.{}", minor - 1))
}

/// Writes a key, so that the server cannot serve the next job from an existing checkpoint.
fn invalidate_checkpoint(fixture: &Fixture) -> Result<(), String> {
    let put = requests::put("other", "");
    repeat::<pb::PutResponse>(&mut fixture.connect()?, "KV/Put", 1, &put).map(drop)
}

pub(super) fn hash(fixture: &mut Fixture) -> Result<(), String> {
    invalidate_checkpoint(fixture)?;
    let response: pb::HashResponse =
        fixture.measure(|it| it.unary("Maintenance/Hash", &pb::HashRequest {}))?;
    check("has a hash", response.hash != 0, true)
}

pub(super) fn hash_kv(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let request = pb::HashKvRequest { revision };
    let response: pb::HashKvResponse =
        fixture.measure(|it| it.unary("Maintenance/HashKV", &request))?;
    check("has a hash", response.hash != 0, true)
}

pub(super) fn defragment(fixture: &mut Fixture) -> Result<(), String> {
    invalidate_checkpoint(fixture)?;
    fixture.measure(call_defragment)?;
    check_dataset(fixture)
}

fn call_defragment(connection: &mut Connection) -> Result<(), String> {
    let response = connection.unary("Maintenance/Defragment", &pb::DefragmentRequest {});
    response.map(|_: pb::DefragmentResponse| ())
}

pub(super) fn snapshot(fixture: &mut Fixture) -> Result<(), String> {
    invalidate_checkpoint(fixture)?;
    let (mut bytes, mut remaining) = (0, None);
    let add = |chunk: pb::SnapshotResponse| {
        bytes += chunk.blob.len();
        remaining = Some(chunk.remaining_bytes);
    };
    fixture.measure(|it| read_stream(it, "Maintenance/Snapshot", &pb::SnapshotRequest {}, add))?;
    check("remaining bytes", remaining, Some(0))?;
    let data = fixture.dataset;
    let data_bytes = data.keys * (data.key_padding + data.value_bytes);
    check("is as large as the data", bytes > data_bytes, true)
}

/// Measures the leader until a new learner has received a snapshot. The learner's cost is not
/// included.
pub(super) fn add_learner(fixture: &mut Fixture) -> Result<(), String> {
    truncate_raft_log(&mut fixture.connect()?)?;
    // Poll a metrics listener, because an etcd learner may take seconds longer to serve clients.
    let address = free_address();
    let flags = [format!("--listen-metrics-urls=http://{address}")];
    let has_snapshot = || {
        let metrics = http::send(&address, &http::get_request("/metrics")).context(&address)?;
        let is_received = |line: &str| {
            line.starts_with("etcd_network_snapshot_receive_success") && !line.ends_with(" 0")
        };
        check(
            "received a snapshot",
            metrics.text.lines().any(is_received),
            true,
        )
    };
    // Dropping the learner deletes its data, which must not happen during the measurement.
    let _learner = fixture.measure(|_| {
        let (mut learner, id) = fixture.server.start_learner(&flags)?;
        learner.poll(fixture.time_left(), METRICS_POLL_INTERVAL, has_snapshot)?;
        fixture.server.remove_member(id).map(|()| learner)
    })?;
    Ok(())
}

/// Makes the server drop the start of its Raft log, without growing the store. etcd does so after
/// enough entries. Quorate does so at a checkpoint, if the first WAL segment is full.
fn truncate_raft_log(connection: &mut Connection) -> Result<(), String> {
    // The put is logged but never executed, because a transaction without compares succeeds.
    let put = Request::RequestPut(requests::put("other", vec![0; 1_000_000]));
    let padding = pb::TxnRequest {
        failure: vec![requests::operation(put)],
        ..Default::default()
    };
    repeat::<pb::TxnResponse>(connection, "KV/Txn", WAL_SEGMENT_MEGABYTES + 1, &padding)?;
    let put = |_| requests::put("other", "");
    pipelined(connection, "KV/Put", ENTRIES_TO_TRUNCATE_LOG, put)?;
    call_defragment(connection)
}

/// Measures recovery from a crash.
pub(super) fn restart(fixture: &mut Fixture) -> Result<(), String> {
    fixture.measure_restart()?;
    check_dataset(fixture)
}

fn check_dataset(fixture: &Fixture) -> Result<(), String> {
    let keys = count(&mut fixture.connect()?, fixture.dataset.all())?;
    check("keys", keys, fixture.dataset.keys)
}

/// Runs several compactions that each advance by one revision, starting after `revision`.
pub(super) fn compact_in_small_steps(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let last = revision + SMALL_COMPACTIONS;
    fixture.measure(|it| (revision + 1..=last).try_for_each(|next| call_compact(it, next)))?;
    check_compacted(fixture, last)
}

/// Runs several compactions that each remove one version, in a store without other history.
pub(super) fn compact_few_versions(fixture: &mut Fixture) -> Result<(), String> {
    let (revision, mut connection) = (fixture.revision()?, fixture.connect()?);
    call_compact(&mut connection, revision)?;
    let put = |_| fixture.dataset.put(0);
    pipelined(&mut connection, "KV/Put", SMALL_COMPACTIONS as usize, put)?;
    compact_in_small_steps(fixture, revision)
}

/// Compacts all history.
pub(super) fn compact(fixture: &mut Fixture) -> Result<(), String> {
    let revision = fixture.revision()?;
    fixture.measure(|it| call_compact(it, revision))?;
    check_compacted(fixture, revision)
}

pub(super) fn call_compact(connection: &mut Connection, revision: i64) -> Result<(), String> {
    let response = connection.unary("KV/Compact", &requests::physical_compaction(revision));
    response.map(|_: pb::CompactionResponse| ())
}

fn check_compacted(fixture: &Fixture, revision: i64) -> Result<(), String> {
    let mut connection = fixture.connect()?;
    let mut read = |revision| count(&mut connection, at(revision, requests::get("other")));
    read(revision)?;
    check("is compacted", read(revision - 1).is_err(), true)
}
