//! Handles `MemberList` by returning proxies instead of members. A client that refreshes its
//! endpoints from the member list would otherwise bypass the proxy.
//!
//! With `--resolver-prefix`, each proxy registers itself by writing a leased key under that prefix,
//! as etcd's proxy does. `MemberList` then returns all registered proxies. Membership changes are
//! forwarded to the cluster.

use std::sync::Arc;
use std::time::Duration;

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};
use tonic::{Response, Status};
use tracing::{info, warn};

/// The delay between attempts to register this proxy.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Registers this proxy under a key prefix in the cluster. Also lists the registered proxies, which
/// the proxy returns as members in `MemberList` responses.
#[derive(Clone, Debug)]
pub(super) struct ProxyRegistry {
    /// The value of `--advertise-client-url`. If it is empty, `MemberList` is forwarded to the
    /// cluster.
    pub(super) own_address: String,
    /// The key prefix under which proxies register. Empty if registration is disabled.
    pub(super) prefix: String,
    pub(super) name: String,
    pub(super) client: Arc<Client>,
}

/// The value that a proxy stores in the cluster to register itself, in the JSON format of etcd's
/// endpoint resolver.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Registration {
    op: u8,
    addr: String,
    /// Metadata of the form `{"name": "<proxy name>"}`. It is usually stored as a string that
    /// contains this JSON, but a plain JSON object is accepted too.
    metadata: serde_json::Value,
}

impl ProxyRegistry {
    /// Returns the proxy's own response to `MemberList`, which lists proxies instead of cluster
    /// members. Returns `None` if the request should be forwarded to the cluster.
    pub(super) async fn list(&self) -> Option<Result<Response<pb::MemberListResponse>, Status>> {
        if self.own_address.is_empty() {
            return None;
        }
        let mut members = match self.prefix.as_str() {
            "" => Vec::new(),
            _ => match self.registered().await {
                Ok(registered) => registered,
                Err(error) => return Some(Err(Status::new(error.code(), error.to_string()))),
            },
        };
        if members.is_empty() {
            members.push(member(&self.name, &self.own_address));
        }
        let response = pb::MemberListResponse {
            members,
            ..pb::MemberListResponse::default()
        };
        Some(Ok(Response::new(response)))
    }

    /// Returns the proxies that are registered under the prefix.
    async fn registered(&self) -> Result<Vec<pb::Member>, ClientError> {
        // Keys have the form `<prefix>/<address>`. The range ends at `<prefix>0`, because `0` is
        // the byte after `/`.
        let range = pb::RangeRequest {
            key: format!("{}/", self.prefix).into(),
            range_end: format!("{}0", self.prefix).into(),
            serializable: true,
            ..pb::RangeRequest::default()
        };
        let found = self.client.range(range).await?.kvs;
        let read = found.iter().filter_map(|kv| {
            let registration: Registration = serde_json::from_slice(&kv.value).ok()?;
            let metadata = match &registration.metadata {
                serde_json::Value::String(text) => serde_json::from_str(text).ok()?,
                other => other.clone(),
            };
            let name = metadata.get("name").and_then(|name| name.as_str());
            Some(member(name.unwrap_or_default(), &registration.addr))
        });
        Ok(read.collect())
    }

    /// Keeps this proxy registered for the life of the process, registering again whenever the
    /// lease is lost.
    pub(super) async fn register(self, ttl: i64) {
        loop {
            match self.register_once(ttl).await {
                Ok(()) => warn!("session expired; possible network partition or server restart"),
                Err(error) => warn!(%error, "failed to create a session"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Registers this proxy by writing its address to a key that is attached to a new lease. Then
    /// renews the lease until it is lost.
    async fn register_once(&self, ttl: i64) -> Result<(), ClientError> {
        let grant = pb::LeaseGrantRequest { ttl, id: 0 };
        let lease = self.client.lease_grant(grant).await?;
        let metadata = serde_json::json!({"name": self.name}).to_string();
        let registration = Registration {
            op: 0,
            addr: self.own_address.clone(),
            metadata: metadata.into(),
        };
        let value =
            serde_json::to_vec(&registration).expect("serializing a registration cannot fail");
        let put = pb::PutRequest {
            key: format!("{}/{}", self.prefix, self.own_address).into(),
            value: value.into(),
            lease: lease.id,
            ..pb::PutRequest::default()
        };
        self.client.put(put).await?;
        info!(
            addr = self.own_address,
            "lease-ttl" = ttl,
            "registered session with lease"
        );
        let granted_ttl = Duration::from_secs(lease.ttl.unsigned_abs());
        let mut keeper = self.client.lease_keeper(lease.id, granted_ttl);
        while keeper.renew().await?.is_some() {}
        Ok(())
    }
}

fn member(name: &str, address: &str) -> pb::Member {
    pb::Member {
        name: name.to_owned(),
        client_urls: vec![address.to_owned()],
        ..pb::Member::default()
    }
}
