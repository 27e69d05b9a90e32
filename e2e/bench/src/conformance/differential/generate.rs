//! Generates random valid and invalid operations that exercise every request field. The key space
//! is small, so operations often touch the same keys.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::conformance::random::Sampler;

/// The servers' current and compacted revisions, which the generator uses to target boundary cases.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Revisions {
    pub(super) revision: i64,
    pub(super) compacted: i64,
}

/// A request that is sent to both servers.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    LeaseKeepAlive(pb::LeaseKeepAliveRequest),
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest),
    LeaseLeases,
    HashKv(pb::HashKvRequest),
    Alarm(pb::AlarmRequest),
    WatchCreate(pb::WatchCreateRequest),
    WatchCancel(i64),
}

impl Operation {
    /// Returns the operation's label in the report.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Range(_) => "range",
            Self::Put(_) => "put",
            Self::DeleteRange(_) => "delete",
            Self::Txn(_) => "txn",
            Self::Compact(_) => "compact",
            Self::LeaseGrant(_) => "lease grant",
            Self::LeaseRevoke(_) => "lease revoke",
            Self::LeaseKeepAlive(_) => "lease keep-alive",
            Self::LeaseTimeToLive(_) => "lease time-to-live",
            Self::LeaseLeases => "lease list",
            Self::HashKv(_) => "hashkv",
            Self::Alarm(_) => "alarm",
            Self::WatchCreate(_) => "watch create",
            Self::WatchCancel(_) => "watch cancel",
        }
    }
}

/// A seeded generator of random operations.
pub(super) struct Generator {
    random: SmallRng,
    next_watch: i64,
    /// The IDs of the watches that were created and not yet canceled. The generator limits their
    /// number, so that watches do not make up most of the work in a long run.
    open_watches: Vec<i64>,
    /// Whether the transaction being generated may contain deletes. If so, its puts never set
    /// `ignore_value` or `ignore_lease`, because etcd 3.7.1 panics if a transaction deletes a key
    /// and then puts it with either flag.
    txn_may_delete: bool,
}

const KEY_PARTS: [&[u8]; 6] = [b"a", b"b", b"c", b"\x00", b"\xff", b"zz"];
/// The minimum lease TTL in seconds. It outlasts any run, so results never depend on timing.
const TTL_MIN: i64 = 100_000;
/// The maximum number of concurrent watches.
const OPEN_WATCHES_MAX: usize = 60;

impl Sampler for Generator {
    fn random(&mut self) -> &mut SmallRng {
        &mut self.random
    }
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: SmallRng::seed_from_u64(seed),
            next_watch: 1,
            open_watches: Vec::new(),
            txn_may_delete: false,
        }
    }

    pub(super) fn next(&mut self, revisions: Revisions) -> Operation {
        match self.random.random_range(0..1000) {
            0..300 => Operation::Put(self.put(true)),
            300..520 => Operation::Range(self.range(revisions, false)),
            520..620 => Operation::DeleteRange(self.delete_range()),
            620..820 => {
                self.txn_may_delete = self.chance(60);
                Operation::Txn(self.txn(revisions, 0))
            }
            820..830 => Operation::Compact(self.compaction(revisions)),
            830..870 => Operation::LeaseGrant(pb::LeaseGrantRequest {
                id: self.lease(),
                ttl: TTL_MIN + self.random.random_range(0..1000) * 10,
            }),
            870..890 => Operation::LeaseRevoke(pb::LeaseRevokeRequest { id: self.lease() }),
            890..905 => Operation::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: self.lease() }),
            905..925 => {
                let keys = self.chance(50);
                Operation::LeaseTimeToLive(pb::LeaseTimeToLiveRequest {
                    id: self.lease(),
                    keys,
                })
            }
            925..935 => Operation::LeaseLeases,
            935..955 => Operation::HashKv(pb::HashKvRequest {
                revision: self.revision(revisions),
            }),
            955..960 => Operation::Alarm(pb::AlarmRequest {
                alarm: self.pick(&[0, 1, 2]),
                ..Default::default()
            }),
            960..985 if self.open_watches.len() < OPEN_WATCHES_MAX => {
                Operation::WatchCreate(self.watch(revisions))
            }
            _ => Operation::WatchCancel(self.watch_to_cancel()),
        }
    }

    /// Returns the ID of an open watch, or occasionally an ID that may be unknown or already
    /// canceled.
    fn watch_to_cancel(&mut self) -> i64 {
        if self.open_watches.is_empty() || self.chance(15) {
            return self.random.random_range(1..self.next_watch.max(2));
        }
        let index = self.random.random_range(0..self.open_watches.len());
        self.open_watches.swap_remove(index)
    }

    fn key(&mut self) -> Bytes {
        if self.chance(1) {
            return Bytes::new();
        }
        let mut key = Vec::new();
        for _ in 0..self.random.random_range(1..=3) {
            key.extend_from_slice(self.pick(&KEY_PARTS));
        }
        Bytes::from(key)
    }

    fn range_end(&mut self) -> Bytes {
        match self.random.random_range(0..10) {
            0..4 => Bytes::new(),
            4..6 => Bytes::from_static(b"\x00"),
            _ => self.key(),
        }
    }

    fn lease(&mut self) -> i64 {
        if self.chance(3) {
            self.pick(&[-7, i64::MAX, i64::MIN])
        } else {
            self.random.random_range(1..12)
        }
    }

    /// Returns a revision within or just outside the available history, or 0 for the latest
    /// revision.
    fn revision(&mut self, revisions: Revisions) -> i64 {
        match self.random.random_range(0..20) {
            0..10 => 0,
            10 => revisions.revision + self.random.random_range(1..4),
            11 => revisions.compacted,
            12 => revisions.compacted - 1,
            13 => revisions.compacted + 1,
            14 => revisions.revision,
            _ => self
                .random
                .random_range(revisions.compacted.max(1)..=revisions.revision.max(1)),
        }
    }

    fn put(&mut self, is_standalone: bool) -> pb::PutRequest {
        let may_ignore = is_standalone || !self.txn_may_delete;
        let ignore_value = may_ignore && self.chance(6);
        let ignore_lease = may_ignore && self.chance(6);
        let value_length = if self.chance(2) {
            5000
        } else {
            self.random.random_range(0..12)
        };
        let value: Vec<u8> = (0..value_length)
            .map(|_| self.random.random_range(b'a'..b'd'))
            .collect();
        let keeps_value = ignore_value && !self.chance(5);
        let has_lease = self.chance(20) && (!ignore_lease || self.chance(5));
        pb::PutRequest {
            key: self.key(),
            value: if keeps_value {
                Bytes::new()
            } else {
                Bytes::from(value)
            },
            lease: if has_lease { self.lease() } else { 0 },
            prev_kv: self.chance(30),
            ignore_value,
            ignore_lease,
        }
    }

    fn range(&mut self, revisions: Revisions, in_txn: bool) -> pb::RangeRequest {
        let mut request = pb::RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            ..pb::RangeRequest::default()
        };
        request.revision = if in_txn && self.chance(70) {
            0
        } else {
            self.revision(revisions)
        };
        if self.chance(40) {
            request.limit = self.pick(&[1, 2, 3, 7, 50, -1]);
        }
        if self.chance(40) {
            request.sort_order = self.random.random_range(0..3);
            request.sort_target = self.random.random_range(0..5);
            // If the request has a limit but no sort order, reset the sort target to the default.
            // With any other target, etcd would apply the limit before sorting, and return a wrong
            // result.
            if request.sort_order == 0 && request.limit > 0 {
                request.sort_target = 0;
            }
        }
        if self.chance(1) {
            request.sort_order = 9;
        }
        if self.chance(1) {
            request.sort_target = 8;
        }
        request.serializable = self.chance(30);
        request.keys_only = self.chance(15);
        request.count_only = self.chance(10);
        let bounds = [
            &mut request.min_mod_revision,
            &mut request.max_mod_revision,
            &mut request.min_create_revision,
            &mut request.max_create_revision,
        ];
        for bound in bounds {
            if self.random.random_ratio(8, 100) {
                *bound = self.random.random_range(-1..=revisions.revision.max(1));
            }
        }
        request
    }

    fn delete_range(&mut self) -> pb::DeleteRangeRequest {
        // Mostly delete single keys, because frequent range deletes would keep the store empty.
        let range_end = self.default_or(85, Self::range_end);
        pb::DeleteRangeRequest {
            key: self.key(),
            range_end,
            prev_kv: self.chance(40),
        }
    }

    /// Generates a delete with a bounded range, for use in a transaction. After an open-ended delete
    /// and a put, etcd 3.7 loses the key if it is compacted at that revision.
    fn delete_in_txn(&mut self) -> pb::DeleteRangeRequest {
        let mut delete = self.delete_range();
        if delete.range_end[..] == [0] {
            delete.range_end = Bytes::from_static(b"\xff");
        }
        delete
    }

    fn compaction(&mut self, revisions: Revisions) -> pb::CompactionRequest {
        let revision = match self.random.random_range(0..6) {
            0 => revisions.compacted,
            1 => revisions.revision + 1,
            2 => revisions.revision,
            _ => self
                .random
                .random_range(revisions.compacted.max(0)..=revisions.revision.max(1)),
        };
        pb::CompactionRequest {
            // After a compaction to revision 0, etcd returns a stale hash for the current revision.
            revision: if revision == 0 { -1 } else { revision },
            physical: self.chance(50),
        }
    }

    fn compare(&mut self, revisions: Revisions) -> pb::Compare {
        let target = self.random.random_range(0..5);
        let number = self.random.random_range(0..=revisions.revision.max(1));
        let union_variant = if self.chance(95) {
            target
        } else {
            self.random.random_range(0..5)
        };
        let target_union = match union_variant {
            0 => TargetUnion::Version(number % 4),
            1 => TargetUnion::CreateRevision(number),
            2 => TargetUnion::ModRevision(number),
            3 => TargetUnion::Value(Bytes::from_static(b"ab")),
            _ => TargetUnion::Lease(number % 12),
        };
        let has_target = self.chance(97);
        pb::Compare {
            result: self.random.random_range(0..4),
            target,
            key: self.key(),
            range_end: self.sometimes(20, Self::range_end),
            target_union: has_target.then_some(target_union),
        }
    }

    fn txn(&mut self, revisions: Revisions, depth: u32) -> pb::TxnRequest {
        let compares = self.random.random_range(0..3);
        pb::TxnRequest {
            compare: (0..compares).map(|_| self.compare(revisions)).collect(),
            success: self.operations(revisions, depth),
            failure: self.operations(revisions, depth),
        }
    }

    fn operations(&mut self, revisions: Revisions, depth: u32) -> Vec<pb::RequestOp> {
        let many = depth == 0 && self.random.random_ratio(1, 500);
        let count = if many {
            129
        } else {
            self.random.random_range(0..4)
        };
        (0..count)
            .map(|_| pb::RequestOp {
                request: self.operation(revisions, depth),
            })
            .collect()
    }

    fn operation(&mut self, revisions: Revisions, depth: u32) -> Option<Request> {
        Some(match self.random.random_range(0..100) {
            0..35 => Request::RequestRange(self.range(revisions, true)),
            35..75 => Request::RequestPut(self.put(false)),
            75..88 if self.txn_may_delete => Request::RequestDeleteRange(self.delete_in_txn()),
            88 if self.chance(20) => return None,
            _ if depth < 2 => Request::RequestTxn(self.txn(revisions, depth + 1)),
            _ => Request::RequestPut(self.put(false)),
        })
    }

    fn watch(&mut self, revisions: Revisions) -> pb::WatchCreateRequest {
        let watch_id = if self.chance(5) {
            self.random.random_range(1..self.next_watch.max(2))
        } else {
            self.next_watch
        };
        self.next_watch = self.next_watch.max(watch_id + 1);
        self.open_watches.push(watch_id);
        let filters = (0..2)
            .filter(|_| self.random.random_ratio(10, 100))
            .collect();
        let start_revision = match self.random.random_range(0..10) {
            0 => -1,
            1 => revisions.revision + 1,
            2 => revisions.revision + self.random.random_range(2..30),
            3..6 => 0,
            _ => self.revision(revisions),
        };
        pb::WatchCreateRequest {
            key: self.default_or(2, Self::key),
            range_end: self.range_end(),
            start_revision,
            progress_notify: false,
            filters,
            prev_kv: self.chance(40),
            watch_id,
            fragment: self.chance(20),
        }
    }
}
