//! Tests of clients that stop reading in the middle of a large response. Such a client must not
//! make the member keep deleted files memory-mapped, because a mapped file still occupies disk
//! space.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Member, wait_until};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tonic::body::Body;
use tower::Service as _;

/// Number of values to write: enough to fill a WAL segment, but not to trigger a checkpoint.
const VALUES: u8 = 66;
const VALUE_BYTES: usize = 1_000_000;

async fn put(member: &Member, key: u8, value: Vec<u8>) {
    member.put(&char::from(key).to_string(), value).await;
}

async fn checkpoint(member: &Member) {
    put(member, VALUES, Vec::new()).await;
    member.defragment().await;
}

/// Waits until `condition` holds for the member's `/proc/PID/maps`.
pub(crate) async fn wait_for_maps(
    member: &Member,
    description: &str,
    condition: impl Fn(&str) -> bool,
) {
    let path = format!("/proc/{}/maps", member.process_id().unwrap());
    let maps = || std::fs::read_to_string(&path).unwrap();
    wait_until(description, async || condition(&maps())).await;
}

/// Sends a range request for all the test's keys, and returns the response body without reading it.
async fn start_range(member: &Member) -> Body {
    let range = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![VALUES].into(),
        ..Default::default()
    };
    let range = range.encode_to_vec();
    let frame = [&[0, 0, 0, 0, range.len() as u8], &range[..]].concat();
    let request = http::Request::post("/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(Bytes::from(frame))));
    let mut channel = member.channel();
    let ready = std::future::poll_fn(|context| channel.poll_ready(context));
    ready.await.unwrap();
    channel.call(request.unwrap()).await.unwrap().into_body()
}

#[tokio::test]
async fn a_stalled_list_releases_deleted_files_and_still_gets_every_value() {
    let wal = tempfile::tempdir().unwrap();
    let flags = [
        "--unsafe-no-fsync",
        "--wal-dir",
        wal.path().to_str().unwrap(),
    ];
    let member = Member::single().with_args(&flags).started();
    let mut noise = vec![0_u8; VALUE_BYTES];
    SmallRng::seed_from_u64(1).fill(&mut noise[..]);
    let value_of = |key: u8| [&[key], &noise[..]].concat();
    for key in 0..VALUES {
        put(&member, key, value_of(key)).await;
    }
    let is_segment_mapped = |maps: &str| maps.contains(".wal");
    wait_for_maps(&member, "--wal-dir backs values", is_segment_mapped).await;
    checkpoint(&member).await;
    let is_moved = |maps: &str| maps.contains("/snap/db") && !is_segment_mapped(maps);
    wait_for_maps(&member, "values leave the WAL", is_moved).await;

    let list = start_range(&member).await;
    checkpoint(&member).await;
    let is_released = |maps: &str| !maps.contains("/snap/db (deleted)");
    wait_for_maps(&member, "the old checkpoint is unmapped", is_released).await;

    let frame = list.collect().await.unwrap().to_bytes();
    let response = pb::RangeResponse::decode(frame.slice(5..)).unwrap();
    let values = response.kvs.iter().map(|kv| &kv.value[..]);
    assert!(values.eq((0..VALUES).map(value_of)));
}
