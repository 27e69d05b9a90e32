//! Storage quotas for key prefixes (`--prefix-quota-bytes`).
//!
//! Each member checks its own clients' writes before it proposes them, so entries and files do not
//! depend on the quotas. A write reserves its size until a measurement includes it. A write that
//! finds the rest of the quota reserved waits, because the writes before it may still fail.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use quorate_core::primitives::error::RequestError;
use quorate_core::store::mvcc::View;
use quorate_core::store::mvcc::prefixes::{PrefixSet, PrefixSizes};
use quorate_core::store::request::put_cost_bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::{Code, Status};
use tracing::{info, warn};

use super::ServerState;
use crate::admission::accounting::{Source, current_source};
use crate::admission::{Gate, Permit, quota_gate};
use crate::host::lock;

/// The shortest time between two measurements.
const INTERVAL: Duration = Duration::from_millis(10);
/// How long a write with an unknown outcome keeps its space, because it may still be applied.
const UNCERTAIN_FOR: Duration = Duration::from_secs(1);

/// The quotas, and how much of them is used or reserved.
#[derive(Debug, Default)]
pub(crate) struct PrefixQuotas {
    prefixes: PrefixSet,
    quotas: Vec<Quota>,
    /// The permits that the next measurement replaces: those of ended writes, and of the last one.
    outdated: Mutex<Vec<Permit>>,
    /// The permits of writes with an unknown outcome, and when those ended.
    uncertain: Mutex<VecDeque<(Instant, Vec<Permit>)>>,
    write_ended: Notify,
}

#[derive(Debug)]
struct Quota {
    prefix: String,
    bytes: u64,
    used_bytes: AtomicU64,
    is_full: AtomicBool,
    gate: Gate,
}

/// The bytes that a write can add, by the position of the quota.
pub(crate) struct Growth<'a> {
    quotas: &'a PrefixQuotas,
    view: &'a View,
    bytes: BTreeMap<usize, u64>,
}

/// The space for one write.
#[derive(Debug)]
pub(crate) struct Reserved<'a>(&'a PrefixQuotas, Vec<Permit>);

impl PrefixQuotas {
    pub(crate) fn new(quotas: &[(String, u64)]) -> Self {
        let quota = |(prefix, bytes): &(String, u64)| Quota {
            prefix: prefix.clone(),
            bytes: *bytes,
            used_bytes: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            gate: quota_gate(*bytes),
        };
        Self {
            prefixes: PrefixSet::new(quotas.iter().map(|it| Bytes::from(it.0.clone()))),
            quotas: quotas.iter().map(quota).collect(),
            ..Self::default()
        }
    }

    /// Returns the growth from the puts that `list` adds, or `None` if no quota covers them.
    pub(crate) fn growth<'a>(
        &'a self,
        view: &'a View,
        list: impl FnOnce(&mut Growth<'_>),
    ) -> Option<Growth<'a>> {
        self.quotas.first()?;
        let mut growth = Growth {
            quotas: self,
            view,
            bytes: BTreeMap::new(),
        };
        list(&mut growth);
        Some(growth).filter(|it| !it.bytes.is_empty())
    }

    /// Returns each prefix with its last measured size and its quota.
    pub(crate) fn usage(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        let quotas = self.quotas.iter();
        quotas.map(|it| (&*it.prefix, it.used_bytes.load(Ordering::Relaxed), it.bytes))
    }

    fn measure(&self, sizes: &mut PrefixSizes, view: &View) {
        let mut replaced = std::mem::take(&mut *lock(&self.outdated));
        let mut uncertain = lock(&self.uncertain);
        let expired = uncertain.partition_point(|it| it.0.elapsed() >= UNCERTAIN_FOR);
        replaced.extend(uncertain.drain(..expired).flat_map(|it| it.1));
        if !uncertain.is_empty() {
            self.write_ended.notify_one();
        }
        drop(uncertain);
        for (quota, &size) in self.quotas.iter().zip(sizes.update(view)) {
            quota.used_bytes.store(size, Ordering::Relaxed);
            let (prefix, is_full) = (&quota.prefix, size >= quota.bytes);
            match (quota.is_full.swap(is_full, Ordering::Relaxed), is_full) {
                (false, true) => warn!(
                    prefix,
                    size,
                    quota = quota.bytes,
                    "a key prefix has reached its quota; puts under it fail until keys are deleted \
                     and compacted"
                ),
                (true, false) => info!(prefix, size, "a key prefix is below its quota again"),
                _ => {}
            }
            // A full prefix keeps its gate open, so that the waiting writes get their error.
            let used = size.min(quota.bytes.saturating_sub(1));
            lock(&self.outdated).push(quota.gate.charge(Source::default(), used));
        }
    }
}

impl<'a> Growth<'a> {
    pub(crate) fn add_put(&mut self, put: &pb::PutRequest) {
        for position in self.quotas.prefixes.matching(&put.key) {
            let bytes = self.bytes.entry(position).or_default();
            *bytes += put_cost_bytes(put);
            if put.ignore_value {
                let get = pb::RangeRequest {
                    key: put.key.clone(),
                    ..Default::default()
                };
                let copied = self.view.list(&get);
                *bytes += copied.map_or(0, |it| it.encoded_len() as u64);
            }
        }
    }

    /// Adds the puts of both branches.
    pub(crate) fn add_txn(&mut self, txn: &pb::TxnRequest) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => self.add_put(put),
                Some(Request::RequestTxn(nested)) => self.add_txn(nested),
                _ => {}
            }
        }
    }

    /// Waits for the space, or fails if a prefix is full. The `members` cannot see each other's
    /// reservations, so each uses only its part of the remaining space at a time.
    pub(crate) async fn reserve(self, members: usize) -> Result<Reserved<'a>, RequestError> {
        let mut permits = Vec::new();
        for (position, bytes) in self.bytes {
            let Quota { gate, is_full, .. } = &self.quotas.quotas[position];
            let check = || match is_full.load(Ordering::Relaxed) {
                true => Err(RequestError::NoSpace),
                false => Ok(()),
            };
            check()?;
            let cost = bytes * members.max(1) as u64;
            permits.push(gate.acquire_for(current_source(), cost, bytes).await?);
            check()?;
        }
        Ok(Reserved(self.quotas, permits))
    }
}

impl Reserved<'_> {
    /// Leaves the write to the next measurement, unless it may still be applied after that.
    pub(crate) fn on_ended(mut self, error: Option<&Status>) {
        use Code::*;
        let is_final = matches!(
            error.map_or(Ok, Status::code),
            Ok | InvalidArgument
                | NotFound
                | OutOfRange
                | PermissionDenied
                | ResourceExhausted
                | Unauthenticated
        );
        if is_final {
            lock(&self.0.outdated).append(&mut self.1);
        }
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        if !self.1.is_empty() {
            lock(&self.0.uncertain).push_back((Instant::now(), std::mem::take(&mut self.1)));
        }
        self.0.write_ended.notify_one();
    }
}

/// Measures the prefixes whenever the member has applied entries, or a write has ended.
pub(crate) async fn run(state: Arc<ServerState>) {
    let quotas = &state.prefix_quotas;
    let (mut sizes, mut status) = (
        PrefixSizes::new(quotas.prefixes.clone()),
        state.watch_status(),
    );
    while !quotas.quotas.is_empty() {
        let state = Arc::clone(&state);
        let measured = tokio::task::spawn_blocking(move || {
            state.prefix_quotas.measure(&mut sizes, &state.view);
            sizes
        });
        let Ok(measured) = measured.await else { return };
        sizes = measured;
        tokio::time::sleep(INTERVAL).await;
        let (applied, ended) = (pin!(status.changed()), pin!(quotas.write_ended.notified()));
        if let Either::Left((Err(_), _)) = select(applied, ended).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_core::primitives::types::LeaseId;
    use quorate_core::store::mvcc::Store;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_for_earlier_ones_and_fails_only_if_they_fill_the_prefix() {
        let (mut store, quotas) = (Store::new(), PrefixQuotas::new(&[("a".into(), 15_000)]));
        let (view, mut sizes) = (store.view(), PrefixSizes::new(quotas.prefixes.clone()));
        let put = quorate_testkit::requests::put("a", vec![7; 10_000]);
        let growth = || quotas.growth(&view, |it| it.add_put(&put)).unwrap();
        let mut next = Box::pin(growth().reserve(3));
        for is_applied in [false, true, false, true] {
            let reserved = next.now_or_never().unwrap().unwrap();
            next = Box::pin(growth().reserve(3));
            if is_applied {
                let mut txn = store.begin();
                txn.put(&put.key, &put.value, LeaseId(0));
                txn.end();
                reserved.on_ended(None);
            } else {
                reserved.on_ended(Some(&Status::unavailable("timed out")));
                quotas.measure(&mut sizes, &view);
                tokio::time::advance(UNCERTAIN_FOR).await;
            }
            assert!(next.as_mut().now_or_never().is_none());
            quotas.measure(&mut sizes, &view);
        }
        assert_eq!(
            next.now_or_never().unwrap().unwrap_err(),
            RequestError::NoSpace
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_write_frees_its_space_at_the_next_measurement() {
        let (store, quotas) = (Store::new(), PrefixQuotas::new(&[("a".into(), 15_000)]));
        let (view, mut sizes) = (store.view(), PrefixSizes::new(quotas.prefixes.clone()));
        let put = quorate_testkit::requests::put("a", vec![7; 10_000]);
        let growth = || quotas.growth(&view, |it| it.add_put(&put)).unwrap();
        for code in [
            Code::Unauthenticated,
            Code::PermissionDenied,
            Code::NotFound,
        ] {
            let reserved = growth().reserve(3).now_or_never().unwrap().unwrap();
            reserved.on_ended(Some(&Status::new(code, "rejected")));
            quotas.measure(&mut sizes, &view);
        }
    }
}
