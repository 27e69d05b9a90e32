//! Shows why a lease-based lock needs a fencing token. The lock holder can pause for longer than
//! the lease's TTL, and then continue as if it still held the lock.
//!
//! Workers increment a counter under a lock. A worker's fencing token is the revision at which the
//! worker acquired the lock. In the fenced version, a write succeeds only if that token is still
//! current. In the unfenced version, writes are unconditional.
//!
//! `cargo run --release -p quorate-sim --example lock_without_fencing` finds a seed where the
//! unfenced version loses an update. The example then minimizes the failing run, writes an HTML
//! report, and prints a command that reproduces the failure.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_sim::embedded::{self, Client, Cluster, Error};

const LOCK: &str = "lock";
const COUNT: &str = "count";
const TTL_SECONDS: i64 = 2;

fn put(key: &'static str, value: String, lease: i64) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..pb::PutRequest::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

/// Returns a transaction condition that holds if the lock key was last modified at `revision`. With
/// revision 0, the condition holds if the lock is free.
fn lock_is_at(revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: LOCK.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..pb::Compare::default()
    }
}

/// Acquires the lock under `lease`, and returns the fencing token.
async fn lock(client: &Client, lease: i64) -> Result<i64, Error> {
    client.grant(lease, TTL_SECONDS).await?;
    loop {
        let acquire = pb::TxnRequest {
            compare: vec![lock_is_at(0)],
            success: vec![put(LOCK, lease.to_string(), lease)],
            failure: Vec::new(),
        };
        let response = client.txn(acquire).await?;
        if response.succeeded {
            return Ok(response.header.map_or(0, |header| header.revision));
        }
        client.sleep(Duration::from_millis(100)).await;
        client.keep_alive(lease).await?;
    }
}

/// Acquires the lock, increments the counter and releases the lock. If `fenced` is set, the write
/// is conditional on still holding the lock. Returns whether the write was applied.
async fn increment(client: &Client, lease: i64, fenced: bool) -> Result<bool, Error> {
    let token = lock(client, lease).await?;
    let count = client.get(COUNT).await?;
    let count: u64 = count.map_or(0, |kv| {
        std::str::from_utf8(&kv.value).unwrap().parse().unwrap()
    });
    client.sleep(Duration::from_millis(200)).await;
    let write = pb::TxnRequest {
        compare: if fenced {
            vec![lock_is_at(token)]
        } else {
            Vec::new()
        },
        success: vec![put(COUNT, (count + 1).to_string(), 0)],
        failure: Vec::new(),
    };
    let written = client.txn(write).await?.succeeded;
    // The revoke fails harmlessly if the lease has already expired.
    let _ = client.revoke(lease).await;
    Ok(written)
}

/// Checks that the counter includes every increment that succeeded.
fn check_no_lost_update(cluster: &mut Cluster, fenced: bool) {
    let increments = Rc::new(Cell::new(0));
    let rounds = cluster.draw("rounds", 1..=20) as i64;
    for worker in 1..=cluster.draw("workers", 2..=3) as i64 {
        let (client, increments) = (cluster.client(), Rc::clone(&increments));
        cluster.spawn(async move {
            for round in 0..rounds {
                if increment(&client, worker * 1000 + round, fenced).await == Ok(true) {
                    increments.set(increments.get() + 1);
                }
            }
        });
    }
    cluster.inject_faults(Duration::from_secs(1));
    assert!(
        cluster.run_until_idle(Duration::from_secs(600)),
        "the workers did not finish within ten simulated minutes"
    );
    cluster.end_faults();
    let client = cluster.client();
    let count = cluster.block_on(async move { client.get(COUNT).await });
    let count = count.expect("a healthy cluster serves reads");
    let count: u64 = count.map_or(0, |kv| {
        std::str::from_utf8(&kv.value).unwrap().parse().unwrap()
    });
    assert!(
        count >= increments.get(),
        "Lost update: {} increments succeeded, but the counter is {count}",
        increments.get()
    );
}

fn main() {
    embedded::check("fencing", 0..100, |cluster| {
        check_no_lost_update(cluster, true)
    });
    println!("With a fencing token, 100 seeds lose no update. Now the same test without one:");
    embedded::check("lease_alone", 0..100, |cluster| {
        check_no_lost_update(cluster, false)
    });
}

#[test]
fn fencing_token_prevents_lost_updates() {
    embedded::check("fencing", 0..30, |cluster| {
        check_no_lost_update(cluster, true)
    });
}

#[test]
#[should_panic(expected = "increments succeeded, but the counter is")]
fn lease_without_fencing_loses_an_update() {
    embedded::check("lease_alone", 0..100, |cluster| {
        check_no_lost_update(cluster, false)
    });
}
