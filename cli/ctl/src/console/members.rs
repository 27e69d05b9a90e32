//! The console's connections to individual members, which keep the cluster page working after the
//! `--endpoints` have failed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use hyper::StatusCode;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};

use super::response::ApiError;
use crate::failure::describe_cause;
use crate::health::{Member, client_for_member};

/// Time limit for a request to a member, after which the member is shown as unreachable.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// The leader's head start in listing the members. Another member's list can be stale.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// A cache of gRPC clients, one for each member ID.
#[derive(Debug, Default)]
pub(crate) struct MemberClients {
    clients: Mutex<HashMap<u64, Arc<Client>>>,
    /// The ID of the last known leader, or 0.
    leader: AtomicU64,
}

impl MemberClients {
    /// Returns the cached client for the member with the hexadecimal ID `id`.
    pub(super) fn client(&self, id: &str) -> Result<Arc<Client>, ApiError> {
        let number = u64::from_str_radix(id, 16).unwrap_or_default();
        let client = self.clients().get(&number).cloned();
        client.ok_or_else(|| ApiError::new(StatusCode::BAD_GATEWAY, "no connection to this member"))
    }

    /// Returns a client for each known member, and for each of the other `--endpoints`. Sends no
    /// request, so it also works when the members cannot be listed.
    pub(super) fn all(&self, client: &Client) -> Vec<Arc<Client>> {
        let mut all: Vec<_> = self.clients().values().cloned().collect();
        for endpoint in client.endpoints() {
            if all.iter().all(|it| it.endpoints()[0] != *endpoint) {
                all.extend(client.with_endpoint(endpoint.clone()).map(Arc::new));
            }
        }
        all
    }

    pub(super) fn leader_or(&self, fallback: &Arc<Client>) -> Arc<Client> {
        let leader = self.leader.load(Relaxed);
        Arc::clone(self.clients().get(&leader).unwrap_or(fallback))
    }

    pub(super) fn set_leader(&self, id: u64) {
        self.leader.store(id, Relaxed);
    }

    /// Lists the members by name, also without a quorum. Also returns the client that responded.
    pub(super) async fn list(
        &self,
        client: &Arc<Client>,
    ) -> Result<(pb::MemberListResponse, Arc<Client>), ApiError> {
        let mut calls = vec![Box::pin(list_after(Duration::ZERO, self.leader_or(client)))];
        for other in self.clients().values() {
            calls.push(Box::pin(list_after(HEDGE_DELAY, Arc::clone(other))));
        }
        let ((mut list, responder), _) = select_ok(calls).await.map_err(|error| {
            self.set_leader(0);
            ApiError::new(StatusCode::BAD_GATEWAY, describe_cause(&error))
        })?;
        list.members.sort_by(|a, b| a.name.cmp(&b.name));
        self.identify_endpoints(client).await;
        self.clients()
            .retain(|id, _| list.members.iter().any(|it| it.id == *id));
        Ok((list, responder))
    }

    /// Connects to `member` at its entry of `--endpoints`, or else at its advertised client URLs.
    pub(super) async fn connect(&self, client: &Client, member: &pb::Member) -> Member {
        let connect = async {
            let cached = self.clients().get(&member.id).cloned();
            let client = match cached {
                Some(client) => client,
                None => Arc::new(client_for_member(client, member)?),
            };
            self.clients().insert(member.id, Arc::clone(&client));
            // Unlike a call, this does not retry, so a stopped member does not delay the page.
            let connected = timeout(MEMBER_TIMEOUT, client.channel()).await;
            let connected = connected.unwrap_or(Err(ClientError::Deadline));
            connected
                .map(|_| client)
                .map_err(|error| describe_cause(&error))
        };
        Member::new(member, connect.await)
    }

    /// Caches the clients of `members`, which an examination can replace.
    pub(super) fn update(&self, members: &[Member]) {
        let connected = members
            .iter()
            .filter_map(|it| Some((it.id, it.client.clone().ok()?)));
        self.clients().extend(connected);
    }

    /// Queries each of the `--endpoints` for its member ID, and caches a client for that endpoint
    /// under the ID.
    async fn identify_endpoints(&self, client: &Client) {
        if self.clients().len() >= client.endpoints().len() {
            return;
        }
        let found = client.endpoints().iter().map(async |endpoint| {
            let client = client.with_endpoint(endpoint.clone()).ok()?;
            let status = timeout(MEMBER_TIMEOUT, client.status()).await;
            let id = status.ok()?.ok()?.header?.member_id;
            Some((id, Arc::new(client)))
        });
        let found = join_all(found).await;
        self.clients().extend(found.into_iter().flatten());
    }

    fn clients(&self) -> MutexGuard<'_, HashMap<u64, Arc<Client>>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn list_after(
    delay: Duration,
    client: Arc<Client>,
) -> Result<(pb::MemberListResponse, Arc<Client>), ClientError> {
    sleep(delay).await;
    let list = timeout(MEMBER_TIMEOUT, async {
        client.channel().await?;
        client.member_list(false).await
    });
    let list = list.await.map_err(|_| ClientError::Deadline)??;
    Ok((list, client))
}
