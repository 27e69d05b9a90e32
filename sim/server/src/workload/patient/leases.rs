//! The waits of a lease's owner: for renewals, and for the report that its session is lost.

use quorate_client::Session;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_clients::go::{self, Context};

use super::{LONG_TTL, Patient, UNKNOWN_LEASE};
use crate::wait::Wait;

/// A session notices a revocation at its next renewal, after a third of this time.
const SESSION_TTL: i64 = 4;

impl Patient<'_> {
    pub(super) async fn keep_alive_stream(&mut self, client: &go::Client) -> Option<()> {
        let lease = self.grant(LONG_TTL).await?.id;
        let context = Context {
            deadline: None,
            requires_leader: self.actor.rng.chance(500_000),
        };
        let mut call = self.open(client, context, go::KEEP_ALIVE_PATH).await?;
        for ids in [&[lease][..], &[lease, UNKNOWN_LEASE, lease]] {
            for &id in ids {
                call.send(&pb::LeaseKeepAliveRequest { id }, false);
            }
            for _ in ids {
                let response = call.receive::<pb::LeaseKeepAliveResponse>();
                self.wait(Wait::LeaseRequest, response).await?.ok()?;
            }
            self.idle().await;
        }
        call.send(&pb::LeaseKeepAliveRequest { id: lease }, true);
        for wait in [Wait::LeaseRequest, Wait::KeepAliveEnd] {
            let response = call.receive::<pb::LeaseKeepAliveResponse>();
            self.wait(wait, response).await?.ok()?;
        }
        Some(())
    }

    /// Takes a session's lease or its lock away, which the session must report.
    pub(super) async fn session(&mut self, client: &quorate_client::Client) -> Option<()> {
        let session = Session::new(client, SESSION_TTL);
        let session = self.wait(Wait::Write, session).await?.ok()?;
        let lease = session.lease_id();
        self.leases.push(lease);
        let (mut keeper, mut renewals) = {
            let opening = client.lease_keep_alive(lease);
            self.wait(Wait::LeaseRequest, opening).await?.ok()?
        };
        self.idle().await;
        keeper.keep_alive().await.ok()?;
        self.wait(Wait::LeaseRequest, renewals.message())
            .await?
            .ok()?;

        if self.actor.rng.chance(500_000) {
            // The wait has to start first, because it is not needed once the loss is known.
            let mut lost = Box::pin(session.lost());
            tokio::select! {
                biased;
                _ = &mut lost => return None,
                revoked = self.revoke(lease) => revoked?,
            }
            return self.wait(Wait::SessionLoss, lost).await.map(drop);
        }
        let name = self.actor.unique();
        let ownership = self.wait(Wait::Lock, session.lock(name)).await?.ok()?;
        let delete = pb::DeleteRangeRequest {
            key: ownership.key().to_vec().into(),
            ..Default::default()
        };
        let mut lost = Box::pin(ownership.lost());
        let take_away = async {
            self.idle().await;
            self.helper.delete_range(delete).await.ok()
        };
        tokio::select! {
            biased;
            _ = &mut lost => return None,
            deleted = take_away => deleted?,
        };
        self.wait(Wait::SessionLoss, lost).await.map(drop)
    }
}
