//! The Go client's lease renewals. All leases that a client keeps alive share one stream.

use std::convert::Infallible;
use std::time::Duration;

use quorate_net::client::ClientError;
use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::go_client::lease::{EXPIRY_INTERVAL, LeaseTimer, SEND_INTERVAL};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{Client, Context, failure};

/// The path of the `LeaseKeepAlive` RPC.
pub const KEEP_ALIVE_PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

#[derive(Debug)]
pub(super) struct Lease {
    id: i64,
    added: Instant,
    timer: LeaseTimer,
    ttls: UnboundedSender<Duration>,
}

impl Client {
    /// Renews a lease once, and returns its TTL. Retries have no backoff.
    pub async fn keep_alive_once(&self, context: Context, id: i64) -> Result<i64, ClientError> {
        let renew = async || {
            let mut stream = self.open_stream(context, KEEP_ALIVE_PATH).await?;
            stream.send(&pb::LeaseKeepAliveRequest { id }, false);
            stream.receive::<pb::LeaseKeepAliveResponse>().await
        };
        let retries = async {
            loop {
                match renew().await {
                    // The client retries only the errors that it does not know as etcd's.
                    Err(status)
                        if failure(&status).reopens_stream()
                            && !status.message().starts_with(errors::PREFIX) => {}
                    result => return result.map(|it| it.ttl),
                }
            }
        };
        context.run(retries).await
    }

    /// Renews a lease until it is gone, or until no renewal has succeeded for a whole TTL.
    pub async fn keep_alive(&self, id: i64, mut on_renewal: impl FnMut()) {
        let ((ttls, mut renewals), added) = (unbounded_channel(), Instant::now());
        let (mut timer, mut tick) = (LeaseTimer::new(Duration::ZERO), added);
        self.add_lease(Lease {
            id,
            added,
            timer,
            ttls,
        });
        while !timer.has_expired(added.elapsed()) {
            tokio::select! {
                    biased;
                    ttl = renewals.recv() => {
                        let Some(ttl) = ttl.filter(|it| !it.is_zero()) else { return };
                        timer.on_renewed(added.elapsed(), ttl);
                        on_renewal();
                    }
                    () = sleep_until(tick) => tick += EXPIRY_INTERVAL,
            }
        }
    }

    fn add_lease(&self, lease: Lease) {
        let background = &mut *self.background();
        let sender = background.leases.get_or_insert_with(|| {
            let (client, (sender, mut added)) = (self.for_task(), unbounded_channel());
            background.tasks.spawn(async move {
                let mut leases = Vec::new();
                while client.renew_all(&mut leases, &mut added).await.is_err() {
                    sleep(SEND_INTERVAL).await;
                }
            });
            sender
        });
        sender.send(lease).expect("the task ends with the client");
    }

    /// Runs one stream until it fails. The stream stays open even without leases.
    async fn renew_all(
        &self,
        leases: &mut Vec<Lease>,
        added: &mut UnboundedReceiver<Lease>,
    ) -> Result<Infallible, Status> {
        let context = Context {
            deadline: None,
            requires_leader: true,
        };
        let mut stream = self.open_stream(context, KEEP_ALIVE_PATH).await?;
        let mut tick = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(lease) = added.recv() => leases.push(lease),
                response = stream.receive() => {
                    let pb::LeaseKeepAliveResponse { id, ttl, .. } = response?;
                    let ttl = Duration::from_secs(ttl.max(0) as u64);
                    for lease in leases.iter_mut().filter(|it| it.id == id) {
                        lease.timer.on_renewed(lease.added.elapsed(), ttl);
                        let _ = lease.ttls.send(ttl);
                    }
                }
                () = sleep_until(tick) => {
                    tick += SEND_INTERVAL;
                    leases.retain(|it| !it.ttls.is_closed());
                    for lease in leases.iter().filter(|it| it.timer.is_due(it.added.elapsed())) {
                        stream.send(&pb::LeaseKeepAliveRequest { id: lease.id }, false);
                    }
                }
            }
        }
    }
}
