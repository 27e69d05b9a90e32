//! Simulated client sessions. A session keeps a lease alive, and uses the lease to attach keys,
//! hold a lock or campaign in an election.
//!
//! Locks and elections follow etcd's `client/v3/concurrency` package. Each contender creates a key
//! under a common prefix, and names the key after its lease. The key with the lowest create
//! revision wins. Every other contender waits until all keys older than its own are gone. It then
//! confirms that its own key still exists, because its lease may have expired during the wait.
//!
//! A contender normally goes through the states `Granting`, `Acquiring`, `Waiting`, `Confirming`,
//! `Holding` and `Releasing`, and then returns to `Acquiring`. Instead of `Releasing`, it sometimes
//! enters `Abandoned`, lets its lease expire, and returns to `Granting`. It also returns to
//! `Granting` whenever it finds that its lease or its key is gone.

use bytes::Bytes;
#[cfg(feature = "museum")]
use quorate_core::bugs::{Bug, triggers};
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op;

use super::call::{
    Call, delete_key, equals, get_key, get_range, grant_lease, key, operation, put, put_key,
    revoke_lease, txn,
};
use super::client::ClientResult;
use crate::case::load::{SessionWork, Work};
use crate::engine::check::lock::LockAcquisition;
use crate::runtime::random::Stream;

const SECOND: u64 = 1_000_000_000;

/// The state machine of a client that holds a lease.
pub(crate) struct Session {
    number: u64,
    kind: SessionKind,
    work: SessionWork,
    /// The number of leases that the session has requested.
    lease_count: i64,
    lease: Option<Lease>,
    state: SessionState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionKind {
    /// The session holds a lease and attaches keys to it, but uses no lock or election.
    Lease,
    Lock,
    Election,
}

/// The client's view of its lease.
#[derive(Clone, Copy, Debug)]
struct Lease {
    id: i64,
    ttl_ns: u64,
    /// The time at which the client received the last grant or renewal response.
    renewed_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionState {
    /// Requesting a lease.
    Granting,
    /// Creating the session's key under the lock or election prefix.
    Acquiring,
    /// Waiting until no key with a lower create revision remains.
    Waiting { create_revision: i64 },
    /// Checking that the session's own key still exists.
    Confirming { create_revision: i64 },
    /// Holding the lock, or leading the election, until `until_ns`.
    Holding { create_revision: i64, until_ns: u64 },
    /// Deleting the session's key.
    Releasing,
    /// No longer renewing the lease, so that it expires. The session requests a new lease at
    /// `until_ns`.
    Abandoned { until_ns: u64 },
}

impl Session {
    /// Creates a simulated client's session, which holds a lease and can use it for a lock or an
    /// election. Returns `None` unless `work` is a lease, lock or election workload.
    pub(crate) fn new(number: u64, work: &Work) -> Option<Self> {
        let (kind, work) = match work {
            Work::Lease(work) => (SessionKind::Lease, *work),
            Work::Lock(work) => (SessionKind::Lock, *work),
            Work::Election(work) => (SessionKind::Election, *work),
            _ => return None,
        };
        Some(Self {
            number,
            kind,
            work,
            lease_count: 0,
            lease: None,
            state: SessionState::Granting,
        })
    }

    /// Returns the session's next request. The lease is renewed after a third of its TTL.
    pub(crate) fn next_call(&mut self, now_ns: u64, revision: i64, stream: &mut Stream) -> Call {
        let Some(lease) = self.lease else {
            return self.grant(stream);
        };
        if let SessionState::Abandoned { until_ns } = self.state {
            if now_ns < until_ns {
                return Call::TimeToLive(lease.id);
            }
            return self.grant(stream);
        }
        if now_ns >= lease.renewed_ns + lease.ttl_ns / 3 {
            return Call::Renew(lease.id);
        }
        match self.state {
            SessionState::Granting | SessionState::Acquiring if self.kind == SessionKind::Lease => {
                self.put_with_lease(&lease, stream)
            }
            SessionState::Granting | SessionState::Acquiring => self.acquire(&lease),
            SessionState::Waiting { create_revision } => Call::Read(pb::RangeRequest {
                max_create_revision: create_revision - 1,
                limit: 1,
                ..contenders(self.prefix(), SortOrder::Descend)
            }),
            SessionState::Confirming { .. } => Call::Read(get_key(self.own_key(&lease))),
            SessionState::Holding {
                create_revision,
                until_ns,
            } => {
                if now_ns >= until_ns {
                    self.release(now_ns, &lease, stream)
                } else if self.kind == SessionKind::Election {
                    self.proclaim(&lease, create_revision, revision)
                } else {
                    Call::TimeToLive(lease.id)
                }
            }
            SessionState::Releasing => delete_key(self.own_key(&lease)),
            SessionState::Abandoned { .. } => unreachable!("an abandoned session returns early"),
        }
    }

    /// Advances the session's state machine with an operation's result. If the result shows that
    /// the client holds the lock or leads the election, returns that claim for the checkers to
    /// verify.
    pub(crate) fn on_result(
        &mut self,
        now_ns: u64,
        call: &Call,
        client_result: &ClientResult<'_>,
        stream: &mut Stream,
    ) -> Option<LockAcquisition> {
        match client_result {
            ClientResult::Response(Response::LeaseGrant(granted)) => {
                self.state = SessionState::Acquiring;
                self.lease = Some(Lease {
                    id: granted.id,
                    ttl_ns: granted.ttl as u64 * SECOND,
                    renewed_ns: now_ns,
                });
                None
            }
            ClientResult::Response(Response::LeaseRenewed { ttl: 0 }) => self.lose_lease(),
            ClientResult::Response(Response::LeaseRenewed { .. }) => {
                if let (Some(lease), Call::Renew(id)) = (&mut self.lease, call)
                    && lease.id == *id
                {
                    lease.renewed_ns = now_ns;
                }
                None
            }
            ClientResult::Response(Response::Txn(response)) => {
                self.on_txn(now_ns, response, stream)
            }
            ClientResult::Response(Response::DeleteRange(_)) => {
                self.state = SessionState::Acquiring;
                None
            }
            ClientResult::Read(response) => self.on_read(now_ns, response, stream),
            _ => None,
        }
    }

    fn lose_lease(&mut self) -> Option<LockAcquisition> {
        self.lease = None;
        self.state = SessionState::Granting;
        None
    }

    fn on_txn(
        &mut self,
        now_ns: u64,
        response: &pb::TxnResponse,
        stream: &mut Stream,
    ) -> Option<LockAcquisition> {
        let revision = response.header.as_ref()?.revision;
        let ranges = response.responses.iter().filter_map(|operation| {
            match operation.response.as_ref()? {
                response_op::Response::ResponseRange(range) => Some(range),
                _ => None,
            }
        });
        let ranges: Vec<_> = ranges.collect();
        match self.state {
            SessionState::Acquiring => {
                let create_revision = if response.succeeded {
                    revision
                } else {
                    ranges.first()?.kvs.first()?.create_revision
                };
                let first = ranges.last()?.kvs.first()?.create_revision;
                if first == create_revision {
                    return self.on_acquired(now_ns, create_revision, revision, stream);
                }
                self.state = SessionState::Waiting { create_revision };
                None
            }
            SessionState::Holding {
                create_revision, ..
            } if self.kind == SessionKind::Election => {
                if !response.succeeded {
                    self.state = SessionState::Acquiring;
                    return None;
                }
                self.ownership_claim(
                    "election leader proclaimed a value",
                    create_revision,
                    revision,
                )
            }
            _ => None,
        }
    }

    fn on_read(
        &mut self,
        now_ns: u64,
        response: &pb::RangeResponse,
        stream: &mut Stream,
    ) -> Option<LockAcquisition> {
        let revision = response.header.as_ref()?.revision;
        match self.state {
            SessionState::Waiting { create_revision } if response.kvs.is_empty() => {
                #[cfg(feature = "museum")]
                if triggers(Bug::LockUnconfirmed) {
                    return self.on_acquired(now_ns, create_revision, revision, stream);
                }
                self.state = SessionState::Confirming { create_revision };
                None
            }
            SessionState::Confirming { create_revision } => match response.kvs.first() {
                Some(kv) if kv.create_revision == create_revision => {
                    self.on_acquired(now_ns, create_revision, revision, stream)
                }
                _ => self.lose_lease(),
            },
            _ => None,
        }
    }

    fn on_acquired(
        &mut self,
        now_ns: u64,
        create_revision: i64,
        revision: i64,
        stream: &mut Stream,
    ) -> Option<LockAcquisition> {
        let until_ns = now_ns + stream.with_tail(self.work.hold_ns);
        self.state = SessionState::Holding {
            create_revision,
            until_ns,
        };
        let kind = match self.kind {
            SessionKind::Election => "client won an election",
            _ => "lock acquired",
        };
        self.ownership_claim(kind, create_revision, revision)
    }

    fn ownership_claim(
        &self,
        kind: &'static str,
        create_revision: i64,
        revision: i64,
    ) -> Option<LockAcquisition> {
        let lease = self.lease.as_ref()?;
        Some(LockAcquisition {
            kind,
            prefix: self.prefix(),
            key: self.own_key(lease),
            created: create_revision,
            revision,
        })
    }

    fn grant(&mut self, stream: &mut Stream) -> Call {
        self.lease = None;
        self.state = SessionState::Granting;
        self.lease_count += 1;
        let id = (self.number as i64 + 1) * 1_000_000 + self.lease_count;
        grant_lease(id, stream.between(1, self.work.ttl_max) as i64)
    }

    /// Returns this simulated client's next request, which is usually a put that attaches a key to
    /// `lease`. Occasionally the client revokes the lease instead, or it stops renewing the lease
    /// and queries the remaining TTL.
    fn put_with_lease(&mut self, lease: &Lease, stream: &mut Stream) -> Call {
        if stream.chance(60_000) {
            if stream.chance(self.work.silent_ppm) {
                self.state = SessionState::Abandoned {
                    until_ns: lease.renewed_ns + 2 * lease.ttl_ns,
                };
                return Call::TimeToLive(lease.id);
            }
            self.lose_lease();
            return revoke_lease(lease.id);
        }
        put(put_key(
            key(stream.below(6)),
            lease.id.to_string(),
            lease.id,
        ))
    }

    fn acquire(&mut self, lease: &Lease) -> Call {
        self.state = SessionState::Acquiring;
        let put = put_key(self.own_key(lease), self.number.to_string(), lease.id);
        txn(lock_txn(self.prefix(), put))
    }

    /// Returns a transaction like etcd's `Election.Proclaim`. It updates the value of the session's
    /// election key, provided that the key still has `create_revision`, as it did when the session
    /// won the election.
    fn proclaim(&self, lease: &Lease, create_revision: i64, revision: i64) -> Call {
        let own_key = self.own_key(lease);
        let put = put_key(
            own_key.clone(),
            format!("{} at {revision}", self.number),
            lease.id,
        );
        txn(pb::TxnRequest {
            compare: vec![equals(
                own_key,
                TargetUnion::CreateRevision(create_revision),
            )],
            success: vec![operation(Request::RequestPut(put))],
            failure: Vec::new(),
        })
    }

    fn release(&mut self, now_ns: u64, lease: &Lease, stream: &mut Stream) -> Call {
        if stream.chance(self.work.silent_ppm) {
            self.state = SessionState::Abandoned {
                until_ns: now_ns + 2 * lease.ttl_ns,
            };
            return Call::TimeToLive(lease.id);
        }
        self.state = SessionState::Releasing;
        delete_key(self.own_key(lease))
    }

    fn prefix(&self) -> Bytes {
        Bytes::from_static(match self.kind {
            SessionKind::Election => b"office/",
            _ => b"lock/",
        })
    }

    fn own_key(&self, lease: &Lease) -> Bytes {
        let mut key = self.prefix().to_vec();
        key.extend(format!("{:x}", lease.id).bytes());
        key.into()
    }
}

/// Returns the transaction that queues a contender with `put`, unless its key exists. The second
/// operation of either branch reads the lock's owner.
pub fn lock_txn(prefix: Bytes, put: pb::PutRequest) -> pb::TxnRequest {
    let own_key = put.key.clone();
    let first = operation(Request::RequestRange(pb::RangeRequest {
        limit: 1,
        ..contenders(prefix, SortOrder::Ascend)
    }));
    pb::TxnRequest {
        compare: vec![equals(own_key.clone(), TargetUnion::CreateRevision(0))],
        success: vec![operation(Request::RequestPut(put)), first.clone()],
        failure: vec![operation(Request::RequestRange(get_key(own_key))), first],
    }
}

/// Returns a read of the keys that compete for a lock or an election, sorted by create revision.
pub fn contenders(prefix: Bytes, order: SortOrder) -> pb::RangeRequest {
    let mut range_end = prefix.to_vec();
    *range_end.last_mut().expect("a prefix is not empty") += 1;
    pb::RangeRequest {
        sort_order: order as i32,
        sort_target: SortTarget::Create as i32,
        ..get_range(prefix, range_end.into())
    }
}
