//! Lease and lock workloads. Lease clients attach a key to a lease and renew it a few times. Lock
//! clients use their leases to compete for one lock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_sim::case::load::SessionWork;
use quorate_sim::engine::clients::workload::generator::put_key;
use quorate_sim::runtime::random::Stream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::history::{CallResponse, Outcome, Request};
use crate::kv_clients::{RETRY_DELAY, send};
use crate::recorder::HistoryRecorder;
use crate::workload::ClientWorkload;

/// The name of the lock that all lock clients compete for.
const LOCK: &[u8] = b"lock";

struct LeaseClient<'w> {
    recorder: &'w HistoryRecorder,
    number: u64,
    rng: Stream,
    client: Client,
    grants: i64,
}

impl<'w> LeaseClient<'w> {
    fn new(recorder: &'w HistoryRecorder, number: u64) -> Self {
        let mut rng = recorder.stream(number);
        let client = recorder.connect(&mut rng);
        Self {
            recorder,
            number,
            rng,
            client,
            grants: 0,
        }
    }

    async fn call(&self, request: Request) -> Outcome {
        send(self.recorder, self.number, &self.client, request).await
    }

    async fn grant(&mut self, ttl: i64) -> Option<i64> {
        self.grants += 1;
        let id = self.number as i64 * 10_000 + self.grants;
        let grant = pb::LeaseGrantRequest { ttl, id };
        if let Outcome::Answered(_) = self.call(Request::Grant(grant)).await {
            return Some(id);
        }
        sleep(RETRY_DELAY).await;
        None
    }

    async fn revoke(&self, id: i64) {
        let revoke = pb::LeaseRevokeRequest { id };
        self.call(Request::Revoke(revoke)).await;
    }

    /// Renews a lease repeatedly over one keep-alive stream. For each element of `delays`, waits
    /// that long and then sends one renewal. Stops at the first failure.
    async fn keep_alive(&mut self, id: i64, delays: &[Duration]) {
        let (requests, receiver) = mpsc::channel(4);
        let opening = timeout(
            Duration::from_secs(2),
            self.client.lease_keep_alive(receiver),
        );
        let Ok(Ok(mut responses)) = opening.await else {
            return;
        };
        for delay in delays {
            sleep(*delay).await;
            let renewal = async {
                // Ignore send errors: a closed stream is reported when the response is read.
                let _ = requests.send(pb::LeaseKeepAliveRequest { id }).await;
                let received = timeout(Duration::from_secs(3), responses.message()).await;
                let response = received.map_err(|_| ClientError::Deadline)??;
                let response = response.ok_or(ClientError::Deadline)?;
                Ok(CallResponse::KeepAlive(response.ttl))
            };
            let renewed = self
                .recorder
                .record(self.number, Request::KeepAlive(id), renewal)
                .await;
            match renewed {
                Outcome::Answered(CallResponse::KeepAlive(ttl)) if ttl > 0 => {}
                _ => return,
            }
        }
    }
}

/// Repeatedly grants a lease, attaches a key and renews the lease, until the workload is stopped.
pub async fn run_lease_client(
    recorder: Arc<HistoryRecorder>,
    workload: Arc<ClientWorkload>,
    number: u64,
) {
    let mut lease_client = LeaseClient::new(&recorder, number);
    while recorder.is_running() {
        let ttl = lease_client.rng.between(1, workload.lease_ttl_max) as i64;
        let Some(id) = lease_client.grant(ttl).await else {
            continue;
        };
        let value = format!("l{number}-{}", lease_client.grants);
        let put = put_key(format!("lease-{}", id % 4).into(), value, id);
        lease_client.call(Request::Put(put)).await;
        let rng = &mut lease_client.rng;
        let renewals = rng.below(6);
        let delays = (0..renewals).map(|_| rng.between(50, ttl as u64 * 700));
        let delays: Vec<_> = delays.map(Duration::from_millis).collect();
        lease_client.keep_alive(id, &delays).await;
        if lease_client.rng.chance(400_000) {
            lease_client.revoke(id).await;
        }
    }
}

/// Repeatedly acquires and releases the lock through the server's lock service, until the workload
/// is stopped.
pub async fn run_lock_client(recorder: Arc<HistoryRecorder>, work: SessionWork, number: u64) {
    let mut lease_client = LeaseClient::new(&recorder, number);
    while recorder.is_running() {
        let ttl = lease_client.rng.between(1, work.ttl_max) as i64;
        let Some(lease) = lease_client.grant(ttl).await else {
            continue;
        };
        let request = LockRequest {
            name: Bytes::from_static(LOCK),
            lease,
        };
        let locked = lease_client.call(Request::Lock(request)).await;
        let Outcome::Answered(CallResponse::Lock(locked)) = locked else {
            lease_client.revoke(lease).await;
            continue;
        };
        let hold = Duration::from_nanos(lease_client.rng.with_tail(work.hold_ns));
        let renewals = hold.as_millis() as usize / (ttl as usize * 400) + 1;
        let delays = vec![hold / renewals as u32; renewals];
        lease_client.keep_alive(lease, &delays).await;
        if lease_client.rng.chance(work.silent_ppm) {
            continue; // Keep the lock until the lease expires.
        }
        let request = UnlockRequest { key: locked.key };
        lease_client.call(Request::Unlock(request)).await;
        lease_client.revoke(lease).await;
    }
}
