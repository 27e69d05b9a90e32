//! The HTTP headers that identify a member to its peers, and their version and cluster ID checks.
//!
//! ```text
//! X-Server-From           8e9e05c52164694d     member ID, hex without leading zeros
//! X-Server-Version        3.7.4
//! X-Min-Cluster-Version   3.0.0
//! X-Etcd-Cluster-ID       cdf818194e3a8c32     cluster ID, hex without leading zeros
//! X-PeerURLs              http://10.0.0.1:2380,http://..
//! X-Raft-To               the recipient's member ID, on stream requests only
//! ```

use http::{HeaderMap, HeaderName, HeaderValue};
use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::state::member::member_id;
use quorate_proto::errors;

/// The etcd version that this member reports. Peers reject versions that are too old for them.
pub const SERVER_VERSION: &str = quorate_proto::ETCD_VERSION;

/// The oldest cluster version that this member supports.
pub const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// The version that is assumed for a peer that sends no version header. etcd versions before 2.1
/// did not send that header.
const VERSION_WHEN_ABSENT: &str = "2.0.0";

pub(crate) static X_SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(crate) static X_SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(crate) static X_MIN_CLUSTER_VERSION: HeaderName =
    HeaderName::from_static("x-min-cluster-version");
/// Carries a [`TokenDigest`] in the response to `/members`. etcd lacks it.
pub(crate) static X_TOKEN_DIGEST: HeaderName = HeaderName::from_static("x-quorate-token-digest");
pub(crate) static X_CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(crate) static X_PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
/// Quorate-specific header with a random ID that the sender chooses at startup, to detect two
/// processes with the same member ID. etcd ignores it.
pub(crate) static X_PROCESS: HeaderName = HeaderName::from_static("x-quorate-process");
pub(crate) static X_RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");

/// The identity that this member presents to its peers.
#[derive(Clone, Debug)]
pub struct Identity {
    /// This member's ID.
    pub member: MemberId,
    /// The ID of this member's cluster.
    pub cluster: ClusterId,
    /// This member's advertised peer URLs (`--initial-advertise-peer-urls`).
    pub peer_urls: Vec<String>,
    /// Random ID chosen at process start. Peers use it to detect two processes with the same member
    /// ID.
    pub process: u64,
}

/// A hash of `--initial-cluster-token`. A restore changes the cluster ID, but not this flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenDigest(pub(crate) u64);

impl TokenDigest {
    /// Hashes `token`.
    pub fn of(token: &str) -> Self {
        Self(member_id(&[], token, None).0)
    }
}

/// The reason why a peer's request was rejected when its headers were checked. The error messages
/// must be identical to etcd's, because peers recognize these errors by their text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// One of the two members runs a version that is older than the minimum cluster version that
    /// the other member supports.
    #[error("incompatible version")]
    IncompatibleVersion,
    /// The peer belongs to another cluster.
    #[error("{}", errors::PEER_CLUSTER_ID_MISMATCH)]
    ClusterIdMismatch,
}

impl Identity {
    /// Returns the identity headers for a request to a peer.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(&X_SERVER_FROM, hex(self.member.0));
        headers.insert(&X_SERVER_VERSION, HeaderValue::from_static(SERVER_VERSION));
        headers.insert(
            &X_MIN_CLUSTER_VERSION,
            HeaderValue::from_static(MIN_CLUSTER_VERSION),
        );
        headers.insert(&X_CLUSTER_ID, self.cluster_header());
        headers.insert(&X_PROCESS, hex(self.process));
        if let Ok(urls) = HeaderValue::from_str(&self.peer_urls.join(",")) {
            headers.insert(&X_PEER_URLS, urls);
        }
        headers
    }

    pub(crate) fn cluster_header(&self) -> HeaderValue {
        hex(self.cluster.0)
    }

    /// Checks that the sender of `headers` has a compatible version and the same cluster ID.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let theirs = version_of(headers, &X_SERVER_VERSION).ok_or(Refusal::IncompatibleVersion)?;
        let their_min =
            version_of(headers, &X_MIN_CLUSTER_VERSION).ok_or(Refusal::IncompatibleVersion)?;
        let ours = major_minor(SERVER_VERSION).expect("SERVER_VERSION is valid");
        let our_min = major_minor(MIN_CLUSTER_VERSION).expect("MIN_CLUSTER_VERSION is valid");
        if theirs < our_min || their_min > ours {
            return Err(Refusal::IncompatibleVersion);
        }
        if headers.get(&X_CLUSTER_ID) != Some(&self.cluster_header()) {
            return Err(Refusal::ClusterIdMismatch);
        }
        Ok(())
    }
}

/// Formats an ID as etcd does in headers and paths: hex without leading zeros.
pub(crate) fn hex(id: u64) -> HeaderValue {
    HeaderValue::from_str(&format!("{id:x}")).expect("hex digits are legal in a header")
}

/// Parses a hex ID from a header or path, as etcd does.
pub(crate) fn parse_hex(text: &str) -> Option<u64> {
    // `from_str_radix` alone would accept a leading sign.
    if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

/// Returns the server version in a peer's request or response, if it is older than etcd 3.5.
pub(crate) fn legacy_version(headers: &HeaderMap) -> Option<&str> {
    let version = headers.get(&X_SERVER_VERSION)?.to_str().ok()?;
    (major_minor(version)? < (3, 5)).then_some(version)
}

/// Parses the version in the header `name`, using etcd's default if the header is missing. Returns
/// `None` if it is malformed.
fn version_of(headers: &HeaderMap, name: &HeaderName) -> Option<(u64, u64)> {
    match headers.get(name) {
        None => major_minor(VERSION_WHEN_ABSENT),
        Some(value) => major_minor(value.to_str().ok()?),
    }
}

/// Extracts the major and minor version from a string such as `3.7.4`, `v3.7` or `3.8.0-alpha.0`.
/// Compatibility depends only on these two.
fn major_minor(version: &str) -> Option<(u64, u64)> {
    let numbers = version
        .strip_prefix('v')
        .unwrap_or(version)
        .split(['-', '+'])
        .next()?;
    let mut parts = numbers.split('.').map(|part| part.parse::<u64>().ok());
    let major = parts.next()??;
    let minor = parts.next().unwrap_or(Some(0))?;
    parts.all(|part| part.is_some()).then_some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        Identity {
            member: MemberId(0xabc),
            cluster: ClusterId(0xdef),
            peer_urls: vec!["http://a:2380".into()],
            process: 0x123,
        }
    }

    fn checked(change: impl FnOnce(&mut HeaderMap)) -> Result<(), Refusal> {
        let mut headers = identity().headers();
        change(&mut headers);
        identity().check(&headers)
    }

    fn set(name: &'static HeaderName, value: &'static str) -> impl FnOnce(&mut HeaderMap) {
        move |headers| {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }

    #[test]
    fn own_headers_are_valid_and_match_etcd() {
        assert_eq!(checked(|_| ()), Ok(()));
        let headers = identity().headers();
        assert_eq!(headers["x-server-from"], "abc");
        assert_eq!(headers["x-etcd-cluster-id"], "def");
        assert_eq!(headers["x-peerurls"], "http://a:2380");
        assert_eq!(headers["x-quorate-process"], "123");
    }

    #[test]
    fn versions_are_compared_by_major_and_minor() {
        for good in ["3.0.0", "3.0.9", "3.7.1", "3.8.0-alpha.0", "4.1.0", "v3.4"] {
            assert_eq!(checked(set(&X_SERVER_VERSION, good)), Ok(()), "{good}");
        }
        for bad in ["2.3.8", "", "three", "3.x.1", "3.7.z"] {
            let result = checked(set(&X_SERVER_VERSION, bad));
            assert_eq!(result, Err(Refusal::IncompatibleVersion), "{bad}");
        }
        assert_eq!(checked(set(&X_MIN_CLUSTER_VERSION, "3.7.9")), Ok(()));
        assert_eq!(
            checked(set(&X_MIN_CLUSTER_VERSION, "3.8.0")),
            Err(Refusal::IncompatibleVersion)
        );
    }

    #[test]
    fn a_missing_version_counts_as_too_old() {
        let refused = checked(|headers| {
            headers.remove(&X_SERVER_VERSION);
        });
        assert_eq!(refused, Err(Refusal::IncompatibleVersion));
    }

    #[test]
    fn wrong_or_missing_cluster_id_is_rejected() {
        assert_eq!(
            checked(set(&X_CLUSTER_ID, "dee")),
            Err(Refusal::ClusterIdMismatch)
        );
        let refused = checked(|headers| {
            headers.remove(&X_CLUSTER_ID);
        });
        assert_eq!(refused, Err(Refusal::ClusterIdMismatch));
    }

    #[test]
    fn ids_are_unsigned_hex() {
        assert_eq!(parse_hex("8e9e05c52164694d"), Some(0x8e9e_05c5_2164_694d));
        for bad in ["", "+1", "-1", "0x1", "g", "11111111111111111"] {
            assert_eq!(parse_hex(bad), None, "{bad}");
        }
    }
}
