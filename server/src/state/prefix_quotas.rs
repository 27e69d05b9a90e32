//! Storage quotas for key prefixes (`--prefix-quota-bytes`).
//!
//! Each member checks its own clients' writes before it proposes them, so entries and files do not
//! depend on the quotas. A prefix can overshoot by the writes that are in flight when it fills up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::internal::{PrefixSet, PrefixSizes};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use tracing::{info, warn};

use super::ServerState;

/// The shortest time between two measurements.
const INTERVAL: Duration = Duration::from_millis(10);

/// The quotas, and which of them are used up.
#[derive(Debug, Default)]
pub(crate) struct PrefixQuotas {
    prefixes: PrefixSet,
    quotas: Vec<Quota>,
}

#[derive(Debug)]
struct Quota {
    prefix: String,
    bytes: u64,
    is_full: AtomicBool,
}

impl PrefixQuotas {
    pub(crate) fn new(quotas: &[(String, u64)]) -> Self {
        let quota = |(prefix, bytes): &(String, u64)| Quota {
            prefix: prefix.clone(),
            bytes: *bytes,
            is_full: AtomicBool::new(false),
        };
        Self {
            prefixes: PrefixSet::new(quotas.iter().map(|it| Bytes::from(it.0.clone()))),
            quotas: quotas.iter().map(quota).collect(),
        }
    }

    /// Returns whether `key` is under a prefix that is full.
    pub(crate) fn rejects_key(&self, key: &[u8]) -> bool {
        let is_full = |position: usize| self.quotas[position].is_full.load(Ordering::Relaxed);
        !self.quotas.is_empty() && self.prefixes.matching(key).any(is_full)
    }

    /// Returns whether either branch of `txn` puts a key under a prefix that is full.
    pub(crate) fn rejects_txn(&self, txn: &pb::TxnRequest) -> bool {
        let mut operations = txn.success.iter().chain(&txn.failure);
        !self.quotas.is_empty()
            && operations.any(|operation| match &operation.request {
                Some(Request::RequestPut(put)) => self.rejects_key(&put.key),
                Some(Request::RequestTxn(nested)) => self.rejects_txn(nested),
                _ => false,
            })
    }

    fn record(&self, sizes: &[u64]) {
        for (quota, &size) in self.quotas.iter().zip(sizes) {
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
        }
    }
}

/// Measures the prefixes whenever the member has applied entries.
pub(crate) async fn run(state: Arc<ServerState>) {
    let quotas = &state.prefix_quotas;
    let (mut sizes, mut status) = (
        PrefixSizes::new(quotas.prefixes.clone()),
        state.watch_status(),
    );
    while !quotas.quotas.is_empty() {
        let state = Arc::clone(&state);
        let measured = tokio::task::spawn_blocking(move || {
            state.prefix_quotas.record(sizes.update(&state.view));
            sizes
        });
        let Ok(measured) = measured.await else { return };
        sizes = measured;
        tokio::time::sleep(INTERVAL).await;
        if status.changed().await.is_err() {
            return;
        }
    }
}
