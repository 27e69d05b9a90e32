//! The dimensions of the Lease service: the number of leases, and the keys attached to one lease.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::requests;

use super::auth::{self, USER};
use super::{Case, Dataset, Dimension, store};
use crate::benchmarks::scaling::calls::{
    FEW, MANY, check, count, pipelined, receive, repeat, sequential,
};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, watcher};
use crate::benchmarks::threads::concurrently;
use crate::http2::Connection;

/// A TTL that outlasts any fixture.
const LONG_TTL_SECONDS: i64 = 36_000;
/// The smallest TTL that the servers grant with the default election timeout.
const SHORT_TTL_SECONDS: i64 = 2;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(300);
/// The number of short leases that are granted before keys are attached to them. The batch must
/// complete within the TTL.
const EXPIRY_BATCH: usize = 100;
/// The number of repetitions of a call for which etcd checks the permission on every attached key.
const NON_ROOT_CALLS: usize = 5;

/// Each key of the dataset has its own lease.
pub(super) const LEASES: Dimension = Dimension {
    name: "leases",
    base_size: 3_000,
    fill: |it| {
        it.dataset = Dataset::small(it.size);
        let mut connection = it.connect()?;
        grant(&mut connection, 0..it.size)?;
        it.dataset.write_with_leases(&mut connection, lease_id)
    },
    cases: &[
        Case::constant("keep one alive", |it| keep_first_alive(it, "root", MANY)),
        Case::linear("keep all alive", |it| {
            it.measure(|client| keep_alive(client, 0..it.size))
        }),
        Case::constant("TimeToLive", |it| time_to_live(it, "root", MANY, Some(1))),
        Case::linear("Leases", list),
        Case::constant("put", |it| put(it, "root", MANY)),
        Case::constant("grant and revoke", grant_and_revoke),
        store::RESTART,
        store::SNAPSHOT,
        // etcd expires at most 1,000 leases per second, so expiring all would take too long.
        Case::linear("grant and expire a tenth more", expire_many),
        Case::linear("revoke a fifth", revoke_many),
    ],
};

/// All keys of the dataset share one lease. Auth is enabled, because a user other than `root` needs
/// permission on all keys of a lease to use it.
pub(super) const KEYS_PER_LEASE: Dimension = Dimension {
    name: "keys-per-lease",
    base_size: 20_000,
    fill: |it| {
        it.dataset = Dataset::small(it.size);
        let mut connection = it.connect()?;
        grant(&mut connection, 0..1)?;
        it.dataset
            .write_with_leases(&mut connection, |_| lease_id(0))?;
        auth::create_accounts(it)?;
        auth::enable(it)
    },
    cases: &[
        Case::constant("put", |it| put(it, "root", MANY)),
        Case::constant("put, non-root", |it| put(it, USER, NON_ROOT_CALLS)),
        Case::constant("keep alive", |it| keep_first_alive(it, "root", MANY)),
        Case::constant("keep alive, non-root", |it| {
            keep_first_alive(it, USER, NON_ROOT_CALLS)
        }),
        Case::constant("TimeToLive", |it| time_to_live(it, "root", FEW, None)),
        Case::linear("TimeToLive with keys, non-root", |it| {
            time_to_live(it, USER, 1, Some(it.size))
        }),
        store::RESTART,
        Case::linear("revoke, non-root", revoke_first),
        Case::linear("expiry", expire_one),
    ],
};

/// Returns the ID of the lease with this index. An ID of 0 would mean no lease.
pub(super) fn lease_id(index: usize) -> i64 {
    index as i64 + 1
}

/// Grants leases that do not expire during the benchmark.
pub(super) fn grant(connection: &mut Connection, indexes: Range<usize>) -> Result<(), String> {
    grant_with_ttl(connection, indexes, LONG_TTL_SECONDS)
}

fn grant_with_ttl(
    connection: &mut Connection,
    indexes: Range<usize>,
    ttl: i64,
) -> Result<(), String> {
    pipelined(connection, "Lease/LeaseGrant", indexes.len(), |number| {
        let id = lease_id(indexes.start + number);
        pb::LeaseGrantRequest { ttl, id }
    })
}

fn revoke(index: usize) -> pb::LeaseRevokeRequest {
    let id = lease_id(index);
    pb::LeaseRevokeRequest { id }
}

/// Renews the given leases on one new stream.
fn keep_alive(
    connection: &mut Connection,
    indexes: impl ExactSizeIterator<Item = usize>,
) -> Result<(), String> {
    let stream = connection.open_stream(&connection.method("Lease/LeaseKeepAlive", &[]));
    let total = indexes.len();
    for id in indexes.map(lease_id) {
        connection.send(stream, &pb::LeaseKeepAliveRequest { id }, false);
    }
    receive(connection, total, |it: pb::LeaseKeepAliveResponse| {
        check("the lease is alive", it.ttl > 0, true).map(|()| 1)
    })
}

/// Connects as `user`. For `root`, this also works while auth is disabled.
fn connect(fixture: &Fixture, user: &str) -> Result<Connection, String> {
    match user {
        "root" => fixture.connect(),
        _ => fixture.connect_as(user),
    }
}

fn keep_first_alive(fixture: &Fixture, user: &str, repetitions: usize) -> Result<(), String> {
    let mut connection = connect(fixture, user)?;
    fixture.measure(|_| keep_alive(&mut connection, std::iter::repeat_n(0, repetitions)))
}

/// Queries the first lease. If `keys` is set, requests the attached keys and expects that many.
fn time_to_live(
    fixture: &Fixture,
    user: &str,
    repetitions: usize,
    keys: Option<usize>,
) -> Result<(), String> {
    let mut connection = connect(fixture, user)?;
    let request = pb::LeaseTimeToLiveRequest {
        id: lease_id(0),
        keys: keys.is_some(),
    };
    let response: pb::LeaseTimeToLiveResponse = fixture.measure(|_| {
        repeat(
            &mut connection,
            "Lease/LeaseTimeToLive",
            repetitions,
            &request,
        )
    })?;
    check("granted TTL", response.granted_ttl, LONG_TTL_SECONDS)?;
    check("keys", response.keys.len(), keys.unwrap_or(0))
}

fn list(fixture: &mut Fixture) -> Result<(), String> {
    let response: pb::LeaseLeasesResponse =
        fixture.measure(|it| repeat(it, "Lease/LeaseLeases", FEW, &pb::LeaseLeasesRequest {}))?;
    check("leases", response.leases.len(), fixture.size)
}

/// Rewrites the first key, which stays attached to the first lease.
fn put(fixture: &Fixture, user: &str, repetitions: usize) -> Result<(), String> {
    let mut connection = connect(fixture, user)?;
    let put = |_| leased_put(&fixture.dataset, 0);
    fixture.measure(|_| sequential(&mut connection, "KV/Put", repetitions, put))
}

/// Builds a put that attaches a key to the lease with the same index.
fn leased_put(dataset: &Dataset, index: usize) -> pb::PutRequest {
    pb::PutRequest {
        lease: lease_id(index),
        ..dataset.put(index)
    }
}

fn grant_and_revoke(fixture: &mut Fixture) -> Result<(), String> {
    let first = fixture.size;
    fixture.measure(|it| {
        grant(it, first..first + MANY)?;
        pipelined(it, "Lease/LeaseRevoke", MANY, |number| {
            revoke(first + number)
        })
    })
}

fn revoke_many(fixture: &mut Fixture) -> Result<(), String> {
    let revoked = fixture.size / 5;
    fixture.measure(|it| pipelined(it, "Lease/LeaseRevoke", revoked, revoke))?;
    let keys = count(&mut fixture.connect()?, fixture.dataset.all())?;
    check("remaining keys", keys, fixture.size - revoked)
}

fn revoke_first(fixture: &mut Fixture) -> Result<(), String> {
    let mut connection = fixture.connect_as(USER)?;
    fixture.measure(|_| sequential(&mut connection, "Lease/LeaseRevoke", 1, revoke))?;
    check_empty(fixture)
}

fn check_empty(fixture: &Fixture) -> Result<(), String> {
    let keys = count(&mut fixture.connect()?, fixture.dataset.all())?;
    check("remaining keys", keys, 0)
}

/// Grants short leases with one key each, and waits for the deletion of those keys.
fn expire_many(fixture: &mut Fixture) -> Result<(), String> {
    let (data, indexes) = (fixture.dataset, fixture.size..fixture.size * 11 / 10);
    let mut stream =
        WatchStream::with_watchers(fixture, 1, |_| watcher(data.range(indexes.clone())))?;
    fixture.measure_twice(|connection| {
        for first in indexes.clone().step_by(EXPIRY_BATCH) {
            let batch = first..indexes.end.min(first + EXPIRY_BATCH);
            grant_with_ttl(connection, batch.clone(), SHORT_TTL_SECONDS)?;
            let puts = batch.map(|index| Request::RequestPut(leased_put(&data, index)));
            connection.unary::<pb::TxnResponse>("KV/Txn", &requests::txn(puts))?;
        }
        // Each key is put once and deleted once.
        stream.expect_events(2 * indexes.len())
    })
}

/// Attaches all keys to a short lease, and keeps that lease alive until the measurement starts.
fn expire_one(fixture: &mut Fixture) -> Result<(), String> {
    let (data, mut renewer) = (fixture.dataset, fixture.connect()?);
    grant_with_ttl(&mut renewer, 1..2, SHORT_TTL_SECONDS)?;
    let is_abandoned = AtomicBool::new(false);
    let renew = || {
        while !is_abandoned.load(Ordering::Relaxed) {
            keep_alive(&mut renewer, 1..2)?;
            thread::sleep(KEEP_ALIVE_INTERVAL);
        }
        Ok::<_, String>(())
    };
    let attach_and_wait = || {
        data.write_with_leases(&mut fixture.connect()?, |_| lease_id(1))?;
        let mut stream = WatchStream::with_watchers(fixture, 1, |_| watcher(data.get(0)))?;
        fixture.measure(|_| {
            is_abandoned.store(true, Ordering::Relaxed);
            stream.expect_events(1)
        })
    };
    let (renewed, expired) = concurrently(renew, || {
        let expired = attach_and_wait();
        is_abandoned.store(true, Ordering::Relaxed);
        expired
    });
    renewed.and(expired)?;
    check_empty(fixture)
}
