//! etcd's v3 discovery protocol: the initial members register under a shared token in another etcd
//! cluster, the discovery service.
//!
//! ```text
//!   /_etcd/registry/<token>/_config/size          cluster size, written by the operator
//!   /_etcd/registry/<token>/members/<member id>   name=peer URL[,...], written by each member
//! ```
//!
//! The first `size` members, ordered by create revision, form the cluster. Later members fail with
//! "cluster is full". A member waits indefinitely, both for its peers and for the discovery
//! service.

use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use quorate_net::client::{self, Client, ClientError, Endpoint, EndpointError, Security};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use tracing::{info, warn};

use crate::config::{Discovery, parse_cluster};

const REGISTRY: &str = "/_etcd/registry";
/// Caps the exponential retry backoff at 2^8 seconds.
const BACKOFF_EXPONENT_MAX: u32 = 8;

/// An error from v3 discovery.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    /// The discovery service has no `_config/size` key (the expected cluster size) under the
    /// discovery token.
    #[error("discovery: size key not found")]
    SizeNotFound,
    /// The `_config/size` key does not hold a positive integer.
    #[error("discovery: size key is bad")]
    BadSize,
    /// The cluster reached its expected size before this member registered.
    #[error("discovery: cluster is full")]
    Full,
    /// A member registered an invalid peer URL.
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    /// A discovery endpoint cannot be parsed.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The discovery client could not be created, or could not authenticate.
    #[error(transparent)]
    Refused(#[from] ClientError),
    /// The TLS files for the discovery service cannot be loaded.
    #[error(transparent)]
    Security(#[from] quorate_net::tls::TlsError),
}

/// Registers this member and waits until all initial members have registered. Returns them in
/// `--initial-cluster` format.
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

/// A client for the registry: the keys that the discovery service stores under one discovery token.
struct Registry {
    client: Client,
    prefix: String,
    /// This member's ID in hex. The member registers under the key `<prefix>/members/<member_id>`.
    member_id: String,
}

/// The expected cluster size and the registered members, as read from the discovery service at
/// `revision`.
#[derive(Debug, PartialEq, Eq)]
struct RegistryState {
    size: usize,
    /// The registered `name=peer URL` entries, oldest first.
    entries: Vec<String>,
    revision: i64,
}

impl Registry {
    fn members_prefix(&self) -> String {
        format!("{}/members/", self.prefix)
    }

    /// Returns the key range of all member registrations, as (start, exclusive end). The end has
    /// `0` in place of the trailing `/`, because `0` is the next byte value.
    fn members_range(&self) -> (String, String) {
        (self.members_prefix(), format!("{}/members0", self.prefix))
    }

    fn own_key(&self) -> String {
        format!("{}{}", self.members_prefix(), self.member_id)
    }

    /// Reads the cluster size and the registered members, retrying until the service responds.
    async fn fetch_state(&self) -> Result<RegistryState, DiscoveryError> {
        let size_key = format!("{}/_config/size", self.prefix);
        let size = self.read(size_key, String::new()).await;
        let [size] = &size.kvs[..] else {
            return Err(DiscoveryError::SizeNotFound);
        };
        let size = parse_size(&size.value).ok_or(DiscoveryError::BadSize)?;
        let (prefix, end) = self.members_range();
        let response = self.read(prefix, end).await;
        parse_registry(size, &response, &self.own_key())
    }

    async fn read(&self, key: String, range_end: String) -> pb::RangeResponse {
        let request = pb::RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..pb::RangeRequest::default()
        };
        let read = async || self.client.range(request.clone()).await;
        retry_with_backoff("cluster status check", read).await
    }

    async fn register(&self, entry: &str) {
        let request = pb::PutRequest {
            key: self.own_key().into(),
            value: entry.to_owned().into(),
            ..pb::PutRequest::default()
        };
        // Repeating the put is safe: members are ordered by the create revision of their keys,
        // which a second put does not change.
        let put = async || self.client.put(request.clone()).await;
        retry_with_backoff("register member itself", put).await;
        info!(
            "memberKey" = self.own_key(),
            "memberInfo" = entry,
            "register member itself successfully"
        );
    }

    /// Waits until a member's registration changes at or after `revision`, or until the watch
    /// fails. The two cases are not distinguished, so the caller must read the registrations again
    /// to see whether anything changed.
    async fn wait_for_change(&self, revision: i64) {
        let (prefix, end) = self.members_range();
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

/// Retries a request with exponential backoff until it succeeds.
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

/// Parses the member registrations in `response`. Fails if at least `size` members have registered
/// and this member, whose key is `own_key`, is not among the first `size`.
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

/// Returns a registration's create revision, key and value. Logs a warning and returns `None` if
/// the value is malformed.
fn parse_registration(registered: &KeyValue) -> Option<(i64, &[u8], String)> {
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
        let kv = |&(key, value, created): &(&'static str, &'static str, i64)| KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: created,
            ..Default::default()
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
        assert_eq!(
            entries(3, "new").unwrap().len(),
            2,
            "the cluster is not full"
        );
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
