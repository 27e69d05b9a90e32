//! The workload generator: samples each simulated client's next operation.

use bytes::Bytes;
use quorate_core::lease::TTL_MAX;
use quorate_core::request::check_txn;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;

use super::call::{
    Call, compact, delete, delete_key, equals, get_key, grant_lease, key, operation, put, put_key,
    revoke_lease, txn,
};
use super::client::Client;
use crate::case::load::Work;

/// The number of lease IDs that are reserved for each client, so that different clients use
/// different IDs.
pub(crate) const LEASES_PER_CLIENT: u64 = 100_000;
/// The probability that a request field gets an extreme or invalid value, in parts per million.
const BOUNDARY_PPM: u32 = 40_000;
/// A comparison uses at most this much of a value, so that requests stay small.
const COMPARED_BYTES_MAX: usize = 4_000;
/// The key prefix of the registers, which are the keys whose history is checked for
/// linearizability. Registers sort before all other workload keys. A range delete that starts at
/// another workload key therefore never removes a register, even if the range has no upper bound.
const REGISTER_PREFIX: &str = "cell-";

/// Returns the key of the register with this number. A register is a key whose history is checked
/// for linearizability.
fn register(number: u64) -> Bytes {
    Bytes::from(format!("{REGISTER_PREFIX}{number}"))
}

fn read(range: pb::RangeRequest, serializable: bool) -> Call {
    if serializable {
        Call::SerializableRead(range)
    } else {
        Call::Read(range)
    }
}

impl Client {
    /// Generates the client's next operation, according to its workload.
    pub(crate) fn next_call(&mut self, now_ns: u64) -> Call {
        if let Some(session) = &mut self.session {
            return session.next_call(now_ns, self.revision_seen, &mut self.stream);
        }
        match self.group.work {
            Work::Mixed {
                compaction_ppm,
                lease_ppm,
                lease_ttl_max,
            } => {
                if self.stream.chance(compaction_ppm) {
                    self.sample_compaction(12)
                } else if self.stream.chance(lease_ppm) {
                    self.sample_lease_call(lease_ttl_max)
                } else {
                    self.sample_mixed_call()
                }
            }
            Work::Put => put(self.sample_put()),
            Work::Get { is_local } => read(self.sample_get(), is_local),
            Work::Range { is_local } => self.sample_read(is_local),
            Work::Delete => delete(self.sample_delete()),
            Work::Txn => txn(self.sample_txn()),
            Work::ReadTxn => Call::ReadTxn(self.sample_read_txn()),
            Work::Swap => self.sample_cas_call(),
            Work::Register => self.sample_register_call(),
            Work::Compaction { behind_max } => self.sample_compaction(behind_max),
            Work::Checkpoint => Call::Checkpoint,
            Work::Backup => Call::Backup,
            Work::Auth | Work::Login => self.sample_auth_call(),
            Work::Selection => read(self.sample_filtered_range(), self.stream.chance(500_000)),
            Work::Bulk => self.sample_bulk_call(),
            Work::Lease(_) | Work::Lock(_) | Work::Election(_) | Work::Watch(_) => {
                unreachable!("sessions and watchers generate their own requests")
            }
        }
    }

    fn sample_mixed_call(&mut self) -> Call {
        match self.stream.below(100) {
            0..=29 => put(self.sample_put()),
            30..=42 => self.sample_read(false),
            43 | 44 => Call::ReadTxn(self.sample_read_txn()),
            45..=56 => self.sample_read(true),
            57..=66 => delete(self.sample_delete()),
            67..=80 => {
                let request = self.sample_put();
                txn(self.compare_and_swap(request))
            }
            81..=97 => txn(self.sample_txn()),
            98 => Call::Backup,
            _ => Call::Checkpoint,
        }
    }

    /// Alternates between reading a key and a compare-and-swap on that key.
    fn sample_cas_call(&mut self) -> Call {
        if let Some(key) = self.cas_key.take() {
            let request = self.sample_put();
            return txn(self.compare_and_swap(pb::PutRequest { key, ..request }));
        }
        let get = self.sample_get();
        self.cas_key = Some(get.key.clone());
        Call::Read(get)
    }

    /// Generates a put, read, compare-and-swap or delete of a single key. The linearizability
    /// checker treats each of these keys as a register. No other workload writes to them, so their
    /// history can be checked without the Raft log.
    fn sample_register_call(&mut self) -> Call {
        let key = register(self.stream.below(self.group.keys));
        let value = Bytes::from(format!("{}.{}", self.number, self.operation));
        let request = put_key(key.clone(), value, 0);
        match self.stream.below(100) {
            0..=29 => put(request),
            30..=59 => Call::Read(get_key(key)),
            60..=64 => {
                let compare = self.unchanged_since_read(key);
                Call::ReadTxn(pb::TxnRequest {
                    compare: vec![compare],
                    ..pb::TxnRequest::default()
                })
            }
            65..=89 => txn(self.compare_and_swap(request)),
            _ => delete_key(key),
        }
    }

    fn sample_compaction(&mut self, behind_max: u64) -> Call {
        let recent = self.revision_seen - self.stream.below(behind_max.max(1)) as i64 + 1;
        let revision = match self.stream.chance(BOUNDARY_PPM) {
            true => *self.stream.pick(&[-1, 0, 1, i64::MAX]),
            false => recent.max(1),
        };
        compact(revision, self.stream.chance(300_000))
    }

    pub(super) fn sample_lease_call(&mut self, ttl_max: u64) -> Call {
        let known = (!self.leases.is_empty()).then(|| *self.stream.pick(&self.leases));
        match (self.stream.below(10), known) {
            (0..=3, _) | (_, None) => self.sample_lease_grant(ttl_max),
            (4, Some(id)) => revoke_lease(id),
            (5..=7, Some(id)) => Call::Renew(id),
            (8, Some(id)) => Call::TimeToLive(id),
            (_, Some(_)) => Call::Leases,
        }
    }

    fn sample_lease_grant(&mut self, ttl_max: u64) -> Call {
        // Reuse the ID of a revoked lease. A second such grant finds that the lease exists. The TTL
        // stays the same, because a late response for the old lease is checked against the new one.
        if let Some(id) = self.revoked.filter(|_| self.stream.chance(300_000)) {
            self.leases.push(id);
            return grant_lease(id, self.ttls[&id]);
        }
        let first = (self.number + 1) * LEASES_PER_CLIENT;
        let mut id = first as i64 + self.leases.len() as i64 + 1;
        let mut ttl = self.stream.between(1, ttl_max) as i64;
        if self.stream.chance(BOUNDARY_PPM) {
            id = *self.stream.pick(&[-id, i64::MAX - id]);
        }
        if self.stream.chance(BOUNDARY_PPM) {
            ttl = *self.stream.pick(&[0, -1, TTL_MAX + 1]);
        }
        self.leases.push(id);
        self.ttls.insert(id, ttl);
        grant_lease(id, ttl)
    }

    pub(crate) fn sample_put(&mut self) -> pb::PutRequest {
        let value = self.sample_value();
        // Older leases have often expired, so choose among the last two.
        let recent = &self.leases[self.leases.len().saturating_sub(2)..];
        let lease = match !recent.is_empty() && self.stream.chance(300_000) {
            true => *self.stream.pick(recent),
            false => 0,
        };
        let ignore_value = self.stream.chance(50_000);
        pb::PutRequest {
            key: self.sample_key(),
            value: if ignore_value { Bytes::new() } else { value },
            lease,
            prev_kv: self.stream.chance(200_000),
            ignore_value,
            ignore_lease: lease == 0 && self.stream.chance(60_000),
        }
    }

    pub(crate) fn sample_delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.sample_key_range();
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.stream.chance(300_000),
        }
    }

    pub(crate) fn sample_range(&mut self) -> pb::RangeRequest {
        match self.stream.chance(150_000) {
            true => self.sample_filtered_range(),
            false => self.sample_plain_range(),
        }
    }

    /// Generates a range for a read outside a transaction, where any negative revision means the
    /// current one.
    fn sample_read(&mut self, serializable: bool) -> Call {
        let mut range = self.sample_range();
        if self.stream.chance(BOUNDARY_PPM) {
            range.revision = *self.stream.pick(&[-1, 1, i64::MIN, i64::MAX]);
        }
        if self.stream.chance(BOUNDARY_PPM) {
            range.key = Bytes::from_static(b"\0");
        }
        read(range, serializable)
    }

    fn sample_plain_range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.sample_key_range();
        let is_old = self.stream.chance(250_000);
        let revision = self.revision_seen - (self.stream.below(20) as i64 - 2);
        let has_limit = self.stream.chance(200_000);
        let limit = has_limit.then(|| *self.stream.pick(&[1, 1, 2, 2, 3, 4, -1, i64::MAX]));
        pb::RangeRequest {
            key,
            range_end,
            limit: limit.unwrap_or(0),
            revision: if is_old { revision.max(0) } else { 0 },
            keys_only: self.stream.chance(100_000),
            count_only: self.stream.chance(100_000),
            ..pb::RangeRequest::default()
        }
    }

    /// Generates a range read with random revision filters and sort options.
    fn sample_filtered_range(&mut self) -> pb::RangeRequest {
        let mut range = self.sample_plain_range();
        // Sorting and filtering are trivial for a single key.
        if self.stream.chance(600_000) {
            (range.key, range.range_end) = (key(0), key(self.group.keys));
        }
        let seen = self.revision_seen.max(1);
        let known: Vec<_> = self.mod_revisions.values().copied().chain([seen]).collect();
        let mut bound = || match self.stream.below(6) {
            0 => self.stream.between(1, seen as u64) as i64,
            1 => *self.stream.pick(&known),
            _ => 0,
        };
        pb::RangeRequest {
            min_mod_revision: bound(),
            max_mod_revision: bound(),
            min_create_revision: bound(),
            max_create_revision: bound(),
            sort_order: self.stream.below(3) as i32,
            sort_target: self.stream.below(5) as i32,
            ..range
        }
    }

    fn sample_get(&mut self) -> pb::RangeRequest {
        get_key(self.sample_key())
    }

    /// Returns a transaction that executes `put` if the key is unchanged since the client last read
    /// it, and otherwise reads the key.
    fn compare_and_swap(&self, put: pb::PutRequest) -> pb::TxnRequest {
        let read = get_key(put.key.clone());
        pb::TxnRequest {
            compare: vec![self.unchanged_since_read(put.key.clone())],
            success: vec![operation(Request::RequestPut(put))],
            failure: vec![operation(Request::RequestRange(read))],
        }
    }

    /// Returns a comparison that succeeds if the key's mod revision is the one that the client last
    /// read.
    fn unchanged_since_read(&self, key: Bytes) -> pb::Compare {
        let seen = self.mod_revisions.get(&key).copied().unwrap_or(0);
        equals(key, TargetUnion::ModRevision(seen))
    }

    /// Generates a read-only transaction. On average, at least half of the generated transactions
    /// have no operations, only comparisons.
    pub(super) fn sample_read_txn(&mut self) -> pb::TxnRequest {
        let compares = self.stream.below(3);
        let compare = (0..compares).map(|_| self.sample_compare()).collect();
        let ranges_max = 3 * self.stream.below(2);
        let serializable = self.stream.chance(300_000);
        let mut ranges = || -> Vec<_> {
            let count = self.stream.below(ranges_max + 1);
            let range = |_| pb::RangeRequest {
                serializable,
                ..self.sample_range()
            };
            let ranges = (0..count).map(range).map(Request::RequestRange);
            ranges.map(operation).collect()
        };
        pb::TxnRequest {
            compare,
            success: ranges(),
            failure: ranges(),
        }
    }

    /// Generates a random, possibly nested transaction that is valid and contains a write.
    pub(crate) fn sample_txn(&mut self) -> pb::TxnRequest {
        loop {
            let txn = self.sample_any_txn(2);
            if check_txn(&txn, 128).is_ok() && !quorate_core::request::is_read_only(&txn) {
                return txn;
            }
        }
    }

    fn sample_any_txn(&mut self, depth: u32) -> pb::TxnRequest {
        let compares = self.stream.below(3);
        pb::TxnRequest {
            compare: (0..compares).map(|_| self.sample_compare()).collect(),
            success: self.sample_operations(depth),
            failure: self.sample_operations(depth),
        }
    }

    fn sample_operations(&mut self, depth: u32) -> Vec<pb::RequestOp> {
        let count = self.stream.below(4);
        let mut operations = Vec::new();
        for _ in 0..count {
            operations.push(operation(match self.stream.below(10) {
                0..=4 => Request::RequestPut(self.sample_put()),
                5 | 6 => Request::RequestDeleteRange(self.sample_delete()),
                7 if depth > 0 => Request::RequestTxn(self.sample_any_txn(depth - 1)),
                _ => Request::RequestRange(self.sample_range()),
            }));
        }
        operations
    }

    fn sample_compare(&mut self) -> pb::Compare {
        let (mut key, range_end) = self.sample_key_range();
        // Operands at or next to a key's real fields are the ones that tell the operators apart.
        let known = &self.last_read;
        if !known.key.is_empty() && self.stream.chance(400_000) {
            key = known.key.clone();
        }
        let offset = *self.stream.pick(&[-1, 0, 0, 1]);
        let operand = match self.stream.below(8) {
            0 => TargetUnion::Version(self.stream.below(4) as i64),
            1 => TargetUnion::Version(known.version + offset),
            2 => TargetUnion::CreateRevision(known.create_revision + offset),
            3 => TargetUnion::ModRevision(self.mod_revisions.get(&key).unwrap_or(&0) + offset),
            4 => TargetUnion::Value(Bytes::from_static(if offset == 0 { b"" } else { b"1" })),
            5 => TargetUnion::Value(
                known
                    .value
                    .slice(..known.value.len().min(COMPARED_BYTES_MAX)),
            ),
            6 => TargetUnion::Lease(known.lease),
            _ => TargetUnion::Lease(self.leases.last().copied().unwrap_or(0)),
        };
        let results = [
            CompareResult::Equal,
            CompareResult::NotEqual,
            CompareResult::Greater,
            CompareResult::Less,
        ];
        let mut compare = pb::Compare {
            result: *self.stream.pick(&results) as i32,
            range_end,
            ..equals(key, operand)
        };
        // An operand that is missing or belongs to another target counts as zero.
        if self.stream.chance(BOUNDARY_PPM) {
            compare.target = self.stream.below(5) as i32;
            compare
                .target_union
                .take_if(|_| self.stream.chance(500_000));
        }
        compare
    }
}
