//! Samples each simulated client's next operation.

use bytes::Bytes;
use quorate_core::store::lease::TTL_MAX;
use quorate_proto::etcdserverpb as pb;

use super::call::{
    Call, compact, delete, delete_key, get_key, grant_lease, put, put_key, revoke_lease, txn,
};
use super::client::Client;
use super::generator::BOUNDARY_PPM;
use crate::case::load::Work;

/// The number of lease IDs that are reserved for each client, so that different clients use
/// different IDs.
pub(crate) const LEASES_PER_CLIENT: u64 = 100_000;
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
            return session.next_call(now_ns, self.kv.revision_seen, &mut self.kv.stream);
        }
        match self.group.work {
            Work::Mixed {
                compaction_ppm,
                lease_ppm,
                lease_ttl_max,
            } => {
                if self.kv.stream.chance(compaction_ppm) {
                    self.sample_compaction(12)
                } else if self.kv.stream.chance(lease_ppm) {
                    self.sample_lease_call(lease_ttl_max)
                } else {
                    self.sample_mixed_call()
                }
            }
            Work::Put => put(self.kv.sample_put()),
            Work::Get { is_local } => read(self.kv.sample_get(), is_local),
            Work::Range { is_local } => read(self.kv.sample_read(), is_local),
            Work::Delete => delete(self.kv.sample_delete()),
            Work::Txn => txn(self.kv.sample_txn()),
            Work::ReadTxn => Call::ReadTxn(self.kv.sample_read_txn()),
            Work::Swap => self.sample_cas_call(),
            Work::Register => self.sample_register_call(),
            Work::Compaction { behind_max } => self.sample_compaction(behind_max),
            Work::Checkpoint => Call::Checkpoint,
            Work::Backup => Call::Backup,
            Work::Auth | Work::Login => self.sample_auth_call(),
            Work::Selection => read(
                self.kv.sample_filtered_range(),
                self.kv.stream.chance(500_000),
            ),
            Work::Bulk => self.sample_bulk_call(),
            Work::Lease(_) | Work::Lock(_) | Work::Election(_) | Work::Watch(_) => {
                unreachable!("sessions and watchers generate their own requests")
            }
        }
    }

    fn sample_mixed_call(&mut self) -> Call {
        match self.kv.stream.below(100) {
            0..=29 => put(self.kv.sample_put()),
            30..=42 => read(self.kv.sample_read(), false),
            43 | 44 => Call::ReadTxn(self.kv.sample_read_txn()),
            45..=56 => read(self.kv.sample_read(), true),
            57..=66 => delete(self.kv.sample_delete()),
            67..=80 => {
                let request = self.kv.sample_put();
                txn(self.kv.compare_and_swap(request))
            }
            81..=97 => txn(self.kv.sample_txn()),
            98 => Call::Backup,
            _ => Call::Checkpoint,
        }
    }

    /// Alternates between reading a key and a compare-and-swap on that key.
    fn sample_cas_call(&mut self) -> Call {
        if let Some(key) = self.cas_key.take() {
            let request = self.kv.sample_put();
            return txn(self.kv.compare_and_swap(pb::PutRequest { key, ..request }));
        }
        let get = self.kv.sample_get();
        self.cas_key = Some(get.key.clone());
        Call::Read(get)
    }

    /// Generates a put, read, compare-and-swap or delete of a single key. The linearizability
    /// checker treats each of these keys as a register. No other workload writes to them, so their
    /// history can be checked without the Raft log.
    fn sample_register_call(&mut self) -> Call {
        let key = register(self.kv.stream.below(self.group.keys));
        let request = put_key(key.clone(), self.kv.tag(), 0);
        match self.kv.stream.below(100) {
            0..=29 => put(request),
            30..=59 => Call::Read(get_key(key)),
            60..=64 => {
                let compare = self.kv.unchanged_since_read(key);
                Call::ReadTxn(pb::TxnRequest {
                    compare: vec![compare],
                    ..pb::TxnRequest::default()
                })
            }
            65..=89 => txn(self.kv.compare_and_swap(request)),
            _ => delete_key(key),
        }
    }

    fn sample_compaction(&mut self, behind_max: u64) -> Call {
        let request = self.kv.sample_compaction(behind_max);
        compact(request.revision, request.physical)
    }

    pub(super) fn sample_lease_call(&mut self, ttl_max: u64) -> Call {
        let known = (!self.kv.leases.is_empty()).then(|| *self.kv.stream.pick(&self.kv.leases));
        match (self.kv.stream.below(10), known) {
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
        if let Some(id) = self.revoked.filter(|_| self.kv.stream.chance(300_000)) {
            self.kv.leases.push(id);
            return grant_lease(id, self.ttls[&id]);
        }
        let first = (self.number + 1) * LEASES_PER_CLIENT;
        let mut id = first as i64 + self.kv.leases.len() as i64 + 1;
        let mut ttl = self.kv.stream.between(1, ttl_max) as i64;
        if self.kv.stream.chance(BOUNDARY_PPM) {
            id = *self.kv.stream.pick(&[-id, i64::MAX - id]);
        }
        if self.kv.stream.chance(BOUNDARY_PPM) {
            ttl = *self.kv.stream.pick(&[0, -1, TTL_MAX + 1]);
        }
        self.kv.leases.push(id);
        self.ttls.insert(id, ttl);
        grant_lease(id, ttl)
    }
}
