//! Tests that a member near its memory limit rejects writes instead of aborting, and recovers.

use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt as _;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::requests::physical_compaction;
use quorate_testkit::{Cluster, Member, requests, retry};

use crate::quota::NO_SPACE;

/// A shell command that limits the member's memory. Thread stacks take most of the allowed memory,
/// which leaves about 50 MB for data.
const MEMORY_LIMIT: &str = "ulimit -d 430000";

/// Pads a key to 900 bytes. Unlike values, keys cannot be evicted.
fn long(key: &str) -> String {
    format!("{key:<900}")
}

fn put(key: &str) -> pb::PutRequest {
    requests::put(&long(key), "value")
}

/// Writes until a write is rejected.
async fn fill(member: &Member) {
    let mut kv = member.kv();
    for batch in 0..4000 {
        let puts = (0..128).map(|number| Request::RequestPut(put(&format!("k{batch}/{number}"))));
        if let Err(error) = kv.txn(requests::txn(puts)).await {
            assert_eq!(error.message(), NO_SPACE);
            assert_eq!(error.code(), tonic::Code::ResourceExhausted);
            return;
        }
    }
    panic!("wrote more than the limit");
}

/// Deletes everything, compacts, and waits until a write succeeds.
async fn free_and_write(member: &Member) {
    let mut kv = member.kv();
    let delete = Request::RequestDeleteRange(requests::delete("k", "l"));
    let deleted = kv.txn(requests::txn([delete])).await.unwrap();
    let revision = deleted.into_inner().header.unwrap().revision;
    kv.compact(physical_compaction(revision)).await.unwrap();
    retry::until_accepted(NO_SPACE, async || kv.clone().put(put("after")).await).await;
}

#[tokio::test]
async fn a_full_member_serves_reads_and_deletes_and_then_accepts_writes_again() {
    let member = Member::single().with_shell_setup(MEMORY_LIMIT).started();
    member.grant_lease(7).await;
    fill(&member).await;
    member.wait_for_log("memory is near its limit");
    assert!(member.has_key(&long("k0/0")).await);
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    member.lease().lease_revoke(revoke).await.unwrap();
    free_and_write(&member).await;
}

#[tokio::test]
async fn a_limited_member_stops_writes_through_others_and_clears_its_alarm_after_a_restart() {
    let mut members = Cluster::temporary(2);
    let limited = members.remove(1).with_shell_setup(MEMORY_LIMIT);
    members.push(limited);
    members.start();
    fill(&members[0]).await;
    members[1].kill();
    members[1].start();
    assert!(members[1].has_key(&long("k0/0")).await);
    free_and_write(&members[0]).await;
}

#[tokio::test]
async fn values_that_exceed_the_limit_are_written_and_loaded() {
    let member = Member::single().with_args(&["--unsafe-no-fsync"]);
    let mut member = member.with_shell_setup("ulimit -d 750000").started();
    let value = |number: usize| vec![number as u8; 1000];
    for batch in 0..3200_usize {
        let put =
            |number: usize| requests::put(&format!("k{batch}/{number}"), value(batch + number));
        let puts = (0..128).map(put).map(Request::RequestPut);
        member.kv().txn(requests::txn(puts)).await.unwrap();
    }
    member.kill();
    member.start();
    for batch in (0..3200).step_by(100) {
        assert!(member.get(&format!("k{batch}/0")).await.unwrap() == value(batch));
    }
    member.put("after", "value").await;
}

#[test]
fn a_member_starts_under_a_limit_just_above_the_default_arena_size() {
    for limit in ["ulimit -d 1100000", "ulimit -v 1200000"] {
        Member::single().with_shell_setup(limit).start();
    }
}

#[test]
fn a_failed_allocation_is_logged() {
    let mut member = Member::single().with_shell_setup(MEMORY_LIMIT).started();
    // Send many requests whose bodies never finish. The member buffers them all, and together they
    // exceed its memory limit.
    let mut request = b"POST /v3/kv/put HTTP/1.1\r\ncontent-length: 8000000\r\n\r\n".to_vec();
    request.resize(7_000_000, b' ');
    let send = |_| {
        let mut stream = TcpStream::connect(member.client_address()).ok()?;
        stream.write_all(&request).ok().map(|()| stream)
    };
    let _streams: Vec<_> = (0..100).map_while(send).collect();
    let (status, log) = member.wait_exit();
    assert_eq!(status.signal(), Some(libc::SIGABRT));
    // Search all lines for the out-of-memory report. It need not be the last line, because other
    // threads can still log before the process aborts.
    let is_report =
        |line: &str| line.contains(r#""level":"fatal""#) && line.contains("out of memory");
    assert!(log.lines().any(is_report), "{log}");
}
