//! Combines the lease renewals that a follower forwards at the same moment into one request.
//!
//! No renewal waits for others to arrive. A batch carries those that are ready when its task runs.
//! The leader reports the leases that it has renewed or does not know. The follower forwards each
//! of the others on its own, as etcd does. That also handles every error, and an etcd leader.
//! A lone renewal skips the batch, unless the limit on single renewals has been reached.
//!
//! The request is a list of lease IDs. The response lists their TTLs, with 0 for "not renewed" and
//! [`NOT_FOUND`]. Both are sequences of big-endian 64-bit integers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_core::primitives::types::LeaseId;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use super::client::{CallError, PeerClient};
use super::limits::{LEASE_REQUEST_BYTES_MAX, RENEWAL_BATCHES_MAX, RENEWALS_MAX};
use super::picker::EndpointPicker;
use crate::rt::tunable;

/// The path of a batch, which etcd lacks.
pub(super) const BATCH_PATH: &str = "/leases/batch";

/// The TTL of a lease that does not exist.
pub(super) const NOT_FOUND: i64 = -1;

const BATCH_RENEWALS_MAX: usize = LEASE_REQUEST_BYTES_MAX / size_of::<i64>();

/// A peer that has refused a batch gets no other for this long. It may then have been upgraded.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);

/// Forms the batches for one peer.
#[derive(Debug)]
pub(super) struct RenewalBatches {
    client: PeerClient,
    picker: Arc<EndpointPicker>,
    /// Each batch in flight takes one of these.
    permits: Semaphore,
    /// Limits the renewals that are forwarded on their own.
    single_permits: Arc<Semaphore>,
    /// Replaces that limit while the peer refuses batches.
    unbatched_permits: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The batch that has not been sent yet. Its task owns it, so that no renewal can join a batch
    /// whose runtime has shut down.
    open: Weak<Batch>,
    refused_at: Option<Instant>,
}

impl State {
    fn is_refused(&self) -> bool {
        self.refused_at
            .is_some_and(|it| it.elapsed() < REFUSAL_PAUSE)
    }
}

type Batch = Mutex<Vec<Renewal>>;

#[derive(Debug)]
struct Renewal {
    lease: LeaseId,
    ttl: oneshot::Sender<i64>,
}

impl RenewalBatches {
    pub(super) fn new(client: PeerClient, picker: Arc<EndpointPicker>, descriptors: usize) -> Self {
        let single_permits = Arc::new(Semaphore::new(tunable("renewals", RENEWALS_MAX, 1)));
        Self {
            client,
            picker,
            permits: Semaphore::new(tunable("renewals", RENEWAL_BATCHES_MAX, 1)),
            unbatched_permits: match descriptors > RENEWALS_MAX {
                true => Arc::new(Semaphore::new(descriptors)),
                false => Arc::clone(&single_permits),
            },
            single_permits,
            state: Mutex::default(),
        }
    }

    /// Returns the permits for single renewals. etcd needs a connection for every renewal, and does
    /// not limit them.
    pub(super) fn single_permits(&self) -> &Arc<Semaphore> {
        match lock(&self.state).is_refused() {
            true => &self.unbatched_permits,
            false => &self.single_permits,
        }
    }

    /// Returns the TTL or [`NOT_FOUND`] from a batch. Otherwise, the caller must forward it.
    pub(super) async fn renew(self: Arc<Self>, lease: LeaseId) -> Option<i64> {
        let (ttl, renewed) = oneshot::channel();
        self.join(Renewal { lease, ttl });
        renewed.await.ok()
    }

    fn join(self: &Arc<Self>, renewal: Renewal) {
        let mut state = lock(&self.state);
        if state.is_refused() {
            return;
        }
        if let Some(batch) = state.open.upgrade()
            && let mut renewals = lock(&batch)
            && renewals.len() < BATCH_RENEWALS_MAX
        {
            return renewals.push(renewal);
        }
        let batch = Arc::new(Mutex::new(vec![renewal]));
        state.open = Arc::downgrade(&batch);
        tokio::spawn(Arc::clone(self).run(batch));
    }

    async fn run(self: Arc<Self>, batch: Arc<Batch>) {
        // The connections that are ready add their renewals first.
        tokio::task::yield_now().await;
        let _permit = self.permits.acquire().await;
        let mut renewals = self.close(&batch);
        renewals.retain(|it| !it.ttl.is_closed());
        let is_needed = match renewals.len() {
            0 => false,
            1 => self.single_permits.available_permits() == 0,
            _ => true,
        };
        let Some(endpoint) = self.picker.pick().filter(|_| is_needed) else {
            return;
        };
        let leases: Vec<_> = renewals.iter().map(|it| it.lease).collect();
        let result = tokio::select! {
            biased;
            result = self.client.lease_renew_batch(&endpoint, &leases) => result,
            () = all_canceled(&mut renewals) => return,
        };
        match result {
            Ok(ttls) => {
                let results = renewals.into_iter().zip(ttls);
                for (renewal, ttl) in results.filter(|(_, ttl)| *ttl > 0 || *ttl == NOT_FOUND) {
                    // The send fails if the caller has given up.
                    let _ = renewal.ttl.send(ttl);
                }
            }
            // Only this error shows that the peer lacks the path, and so gets the higher limit.
            Err(CallError::NotFound(_)) => lock(&self.state).refused_at = Some(Instant::now()),
            Err(_) => {}
        }
    }

    /// Takes the renewals of `batch`, which no other can then join.
    fn close(&self, batch: &Arc<Batch>) -> Vec<Renewal> {
        let mut state = lock(&self.state);
        if state.open.ptr_eq(&Arc::downgrade(batch)) {
            state.open = Weak::new();
        }
        std::mem::take(&mut lock(batch))
    }
}

async fn all_canceled(renewals: &mut [Renewal]) {
    for renewal in renewals {
        renewal.ttl.closed().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn encode(numbers: impl IntoIterator<Item = i64>) -> Vec<u8> {
    numbers.into_iter().flat_map(i64::to_be_bytes).collect()
}

/// Returns `None` if `body` ends within a number.
pub(super) fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    let numbers = numbers.iter().copied().map(i64::from_be_bytes);
    rest.is_empty().then(|| numbers.collect())
}
