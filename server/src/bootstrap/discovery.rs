//! The members of a new cluster find each other in another cluster, by a token that they share.
//!
//! ```text
//!   /_etcd/registry/<token>/_config/size          how many they are; written by the operator
//!   /_etcd/registry/<token>/members/<member id>   name=peer URL[,name=peer URL]; each member writes its own
//! ```
//!
//! The first of them by creation make the cluster; one that comes later is told that it is full. A member waits for the
//! others for as long as that takes, and for the other cluster, too.

use std::time::Duration;

use quorate_core::types::MemberId;
use quorate_net::client::{self, Client, ClientError, Endpoint, EndpointError, Security};
use quorate_proto::etcdserverpb as pb;
use tracing::{info, warn};

use crate::config::{Discovery, parse_cluster};

const REGISTRY: &str = "/_etcd/registry";
/// A pause doubles so many times.
const BACKOFF_EXPONENT_MAX: u32 = 8;

/// Why there is no cluster for this member.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// No cluster is planned with this token.
    #[error("discovery: size key not found")]
    SizeNotFound,
    /// The planned size is no size.
    #[error("discovery: size key is bad")]
    BadSize,
    /// There are enough members without this one.
    #[error("discovery: cluster is full")]
    Full,
    /// Some member wrote no peer URL where one should be.
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    /// An endpoint is none.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The other cluster does not let this member in.
    #[error(transparent)]
    Refused(#[from] ClientError),
    /// The files for TLS with the other cluster are of no use.
    #[cfg(not(madsim))]
    #[error(transparent)]
    Security(#[from] quorate_net::tls::TlsError),
}

/// Registers this member, waits until the cluster is complete, and gives its members as `--initial-cluster` would.
pub(super) async fn join(
    discovery: &Discovery,
    member: MemberId,
    local_entry: &str,
) -> Result<String, DiscoveryError> {
    info!("Bootstrapping cluster using v3 discovery.");
    let registry = Registry {
        client: connect(discovery).await?,
        prefix: format!("{REGISTRY}/{}", discovery.token),
        member_id: format!("{:x}", member.0),
    };
    registry.fetch_state().await?;
    registry.register(local_entry).await;
    loop {
        let state = registry.fetch_state().await?;
        if state.entries.len() >= state.size {
            let cluster = state.entries[..state.size].join(",");
            parse_cluster(&cluster).map_err(|_| DiscoveryError::InvalidUrl)?;
            info!(cluster, "discovery joined cluster successfully");
            return Ok(cluster);
        }
        info!(
            "clusterSize" = state.size,
            "found-peers" = state.entries.len(),
            "waiting for peers from discovery service"
        );
        registry.wait_for_change(state.revision + 1).await;
    }
}

async fn connect(discovery: &Discovery) -> Result<Client, DiscoveryError> {
    let endpoints = discovery.endpoints.iter().map(|text| text.parse());
    let user = client::User {
        name: discovery.user.clone(),
        password: discovery.password.clone(),
    };
    let config = client::Config {
        endpoints: endpoints.collect::<Result<Vec<Endpoint>, _>>()?,
        dial_timeout: discovery.dial_timeout,
        call_timeout: Some(discovery.request_timeout),
        keep_alive: discovery.keep_alive,
        user: Some(user).filter(|user| !user.name.is_empty()),
        security: security(discovery)?,
        ..client::Config::default()
    };
    let client = Client::new(config)?;
    client.log_in().await?;
    Ok(client)
}

fn security(discovery: &Discovery) -> Result<Security, DiscoveryError> {
    #[cfg(not(madsim))]
    if let Some(info) = &discovery.security {
        return Ok(Security::tls(info)?);
    }
    let _ = discovery;
    Ok(Security::default())
}

/// What is written about one cluster.
struct Registry {
    client: Client,
    prefix: String,
    /// The last part of the own key.
    member_id: String,
}

/// What was written there at one revision.
#[derive(Debug, PartialEq, Eq)]
struct RegistryState {
    size: usize,
    /// The members' entries, oldest first.
    entries: Vec<String>,
    revision: i64,
}

impl Registry {
    fn members_prefix(&self) -> String {
        format!("{}/members/", self.prefix)
    }

    fn own_key(&self) -> String {
        format!("{}{}", self.members_prefix(), self.member_id)
    }

    /// Reads until there is an answer.
    async fn fetch_state(&self) -> Result<RegistryState, DiscoveryError> {
        let size_key = format!("{}/_config/size", self.prefix);
        let size = self.read(size_key, Vec::new()).await;
        let [size] = &size.kvs[..] else {
            return Err(DiscoveryError::SizeNotFound);
        };
        let size = parse_size(&size.value).ok_or(DiscoveryError::BadSize)?;
        let prefix = self.members_prefix();
        let mut end = prefix.clone().into_bytes();
        *end.last_mut().expect("it ends with a slash") += 1;
        let response = self.read(prefix, end).await;
        parse_registry(size, &response, &self.own_key())
    }

    async fn read(&self, key: String, range_end: Vec<u8>) -> pb::RangeResponse {
        let request = pb::RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..pb::RangeRequest::default()
        };
        retry_with_backoff("cluster status check", async || {
            self.client.range(request.clone()).await
        })
        .await
    }

    async fn register(&self, entry: &str) {
        let request = pb::PutRequest {
            key: self.own_key().into(),
            value: entry.to_owned().into(),
            ..pb::PutRequest::default()
        };
        // Writing it twice does no harm: what counts is when it was created.
        retry_with_backoff("register member itself", async || {
            self.client.put(request.clone()).await
        })
        .await;
        info!(
            "memberKey" = self.own_key(),
            "memberInfo" = entry,
            "register member itself successfully"
        );
    }

    /// Until something may have changed since before `revision`.
    async fn wait_for_change(&self, revision: i64) {
        let prefix = self.members_prefix();
        let mut end = prefix.clone().into_bytes();
        *end.last_mut().expect("it ends with a slash") += 1;
        let mut watches = self.client.watches();
        let request = pb::WatchCreateRequest {
            key: prefix.into(),
            range_end: end.into(),
            start_revision: revision,
            ..pb::WatchCreateRequest::default()
        };
        watches.add(request).await;
        loop {
            match watches.next().await {
                Ok((_, response)) if response.events.is_empty() && !response.canceled => {}
                Ok(_) => return,
                Err(error) => {
                    warn!(%error, "failed to watch the discovery service");
                    return backoff(0).await;
                }
            }
        }
    }
}

/// Repeats a request for as long as the other cluster has no answer.
async fn retry_with_backoff<T>(
    reason: &str,
    attempt: impl AsyncFn() -> Result<T, ClientError>,
) -> T {
    let mut retries = 0;
    loop {
        match attempt().await {
            Ok(response) => return response,
            Err(error) => {
                retries += 1;
                warn!(reason, %error, "retry connecting to discovery service");
                backoff(retries).await;
            }
        }
    }
}

async fn backoff(retries: u32) {
    tokio::time::sleep(Duration::from_secs(1 << retries.min(BACKOFF_EXPONENT_MAX))).await;
}

fn parse_size(value: &[u8]) -> Option<usize> {
    let size = std::str::from_utf8(value).ok()?.parse().ok()?;
    (size > 0).then_some(size)
}

/// What a range of the members says, to the one with this key.
fn parse_registry(
    size: usize,
    response: &pb::RangeResponse,
    own_key: &str,
) -> Result<RegistryState, DiscoveryError> {
    let mut registrations: Vec<_> = response.kvs.iter().filter_map(parse_registration).collect();
    registrations.sort_unstable_by_key(|(created, ..)| *created);
    let is_among_first = registrations
        .iter()
        .take(size)
        .any(|(_, key, _)| *key == own_key.as_bytes());
    if registrations.len() >= size && !is_among_first {
        return Err(DiscoveryError::Full);
    }
    Ok(RegistryState {
        size,
        entries: registrations.into_iter().map(|(.., entry)| entry).collect(),
        revision: response.header.as_ref().map_or(0, |header| header.revision),
    })
}

/// When a member has registered itself, under which key, and as what; what is no such thing is passed over.
fn parse_registration(
    registered: &quorate_proto::mvccpb::KeyValue,
) -> Option<(i64, &[u8], String)> {
    let entry = String::from_utf8_lossy(&registered.value).trim().to_owned();
    if !entry.contains('=') {
        let key = String::from_utf8_lossy(&registered.key);
        warn!(
            "memberKey" = %key,
            "memberInfo" = entry,
            "invalid peer info returned from discovery service"
        );
        return None;
    }
    Some((registered.create_revision, &registered.key, entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registered(members: &[(&'static str, &'static str, i64)]) -> pb::RangeResponse {
        let kv = |&(key, value, created): &(&'static str, &'static str, i64)| {
            quorate_proto::mvccpb::KeyValue {
                key: key.into(),
                value: value.into(),
                create_revision: created,
                ..Default::default()
            }
        };
        pb::RangeResponse {
            kvs: members.iter().map(kv).collect(),
            header: Some(pb::ResponseHeader {
                revision: 9,
                ..pb::ResponseHeader::default()
            }),
            ..pb::RangeResponse::default()
        }
    }

    #[test]
    fn earliest_registrations_form_the_cluster_and_later_ones_are_rejected() {
        let response = registered(&[("a", "m1=u1", 5), ("b", " m2=u2\n", 3), ("c", "junk", 2)]);
        let entries = |size, own| parse_registry(size, &response, own).map(|state| state.entries);
        assert_eq!(entries(2, "a").unwrap(), ["m2=u2", "m1=u1"]);
        assert_eq!(entries(3, "new").unwrap().len(), 2, "there is room");
        assert!(matches!(entries(2, "new"), Err(DiscoveryError::Full)));
        assert!(matches!(entries(1, "a"), Err(DiscoveryError::Full)));
        assert_eq!(parse_registry(1, &response, "b").unwrap().revision, 9);
    }

    #[test]
    fn cluster_size_must_be_a_positive_integer() {
        assert_eq!(parse_size(b"3"), Some(3));
        for bad in [&b"0"[..], b"-1", b"", b"three", b" 3", b"\xff"] {
            assert_eq!(parse_size(bad), None, "{bad:?}");
        }
    }
}
