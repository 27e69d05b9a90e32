//! Collects a member's version and configuration from its RPCs and the HTTP endpoints `/version`,
//! `/metrics` and `/debug/vars`.
//!
//! Flags come from the command line in `/debug/vars`. Settings in environment variables or
//! configuration files are not visible.

use std::collections::BTreeMap;

use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use serde::Deserialize;

use crate::health::diagnosis::MemberState;

/// The information collected from a reachable member.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) status: pb::StatusResponse,
    /// Whether the member runs Quorate. This is detected from its metrics, because Quorate's
    /// `/version` reports an etcd version.
    pub(super) is_quorate: bool,
    /// The cluster version that the members have negotiated.
    pub(super) cluster_version: Option<String>,
    /// Names of the enabled feature gates.
    pub(super) features: Vec<String>,
    /// The storage quota, above which writes are rejected; 0 if unknown.
    pub(super) quota_bytes: i64,
    /// Number of keys at the current revision.
    pub(super) keys: Option<u64>,
    /// The binary and its arguments, if `/debug/vars` reports them.
    pub(super) command_line: Option<Vec<String>>,
    /// The member's own view of the membership: a map from member ID to whether it is a learner.
    pub(super) membership: Option<BTreeMap<u64, bool>>,
    /// The revision of the member's auth store.
    pub(super) auth_revision: Option<u64>,
    /// The top-level keys and directories in the member's v2 store, or `None` if the member does
    /// not serve the v2 API.
    pub(super) v2_keys: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct V2Response {
    node: V2Node,
}

#[derive(Debug, Deserialize)]
struct V2Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    nodes: Vec<V2Node>,
}

#[derive(Debug, Deserialize)]
struct Versions {
    etcdcluster: String,
}

#[derive(Debug, Deserialize)]
struct DebugVars {
    cmdline: Vec<String>,
}

impl Facts {
    /// Fetches `/version`, `/debug/vars`, the top-level v2 keys and the member list from one
    /// member, and combines them with `state`, its already fetched status and metrics.
    pub(super) async fn fetch(client: &Client, state: &MemberState) -> Self {
        let (versions, variables, v2_root, list) = tokio::join!(
            client.http_get("/version"),
            client.http_get("/debug/vars"),
            client.http_get("/v2/keys/"),
            client.member_list(false),
        );
        let role = |member: &pb::Member| (member.id, member.is_learner);
        Self {
            membership: list
                .ok()
                .map(|list| list.members.iter().map(role).collect()),
            v2_keys: v2_root.ok().as_deref().and_then(v2_keys),
            ..Self::parse(
                state,
                &versions.unwrap_or_default(),
                &variables.unwrap_or_default(),
            )
        }
    }

    /// Builds `Facts` from a member's status and metrics, and from the bodies of `/version`
    /// (`versions`) and `/debug/vars` (`variables`). A malformed body is treated as missing.
    pub(super) fn parse(state: &MemberState, versions: &str, variables: &str) -> Self {
        let versions: Option<Versions> = serde_json::from_str(versions).ok();
        let variables: Option<DebugVars> = serde_json::from_str(variables).ok();
        let metrics = state.metrics.as_deref().unwrap_or_default();
        let number = |name: &str| {
            let mut lines = metrics.lines();
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
            value.parse::<f64>().ok()
        };
        Self {
            status: state.status.clone(),
            is_quorate: metrics
                .lines()
                .any(|line| line.starts_with("quorate_log_last_index")),
            cluster_version: versions.map(|versions| versions.etcdcluster),
            features: metrics.lines().filter_map(enabled_feature).collect(),
            quota_bytes: number("etcd_server_quota_backend_bytes").unwrap_or(0.0) as i64,
            keys: number("etcd_debugging_mvcc_keys_total").map(|keys| keys as u64),
            command_line: variables.map(|variables| variables.cmdline),
            membership: None,
            auth_revision: number("etcd_debugging_auth_revision").map(|revision| revision as u64),
            v2_keys: None,
        }
    }

    /// Returns the major and minor version of the member's server.
    pub(super) fn version(&self) -> Option<(u64, u64)> {
        major_minor(&self.status.version)
    }

    /// Whether this member, or another one of its cluster, may be older than etcd 3.5.
    pub(super) fn may_have_etcd_3_4(&self) -> bool {
        let cluster = self.cluster_version.as_deref().and_then(major_minor);
        cluster.or(self.version()).is_some_and(|it| it < (3, 5))
    }
}

/// Returns the top-level keys in a v2 API response, or `None` if `body` is not such a response.
pub(super) fn v2_keys(body: &str) -> Option<Vec<String>> {
    let V2Response { node } = serde_json::from_str(body).ok()?;
    Some(node.nodes.into_iter().map(|node| node.key).collect())
}

/// Parses the major and minor version: `3.7.4` yields `(3, 7)`.
pub(super) fn major_minor(version: &str) -> Option<(u64, u64)> {
    let mut parts = version.split('.').map(str::parse);
    Some((parts.next()?.ok()?, parts.next()?.ok()?))
}

/// Returns the feature name from a metrics line such as
/// `etcd_server_feature_enabled{name="A",stage="ALPHA"} 1`. etcd exports this metric since 3.6.
fn enabled_feature(line: &str) -> Option<String> {
    let labels = line
        .strip_prefix("etcd_server_feature_enabled{")?
        .strip_suffix("} 1")?;
    let name = labels
        .split(',')
        .find_map(|label| label.strip_prefix("name=\""))?;
    Some(name.trim_end_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_features_and_flags_are_parsed() {
        let state = MemberState {
            status: pb::StatusResponse {
                version: "3.6.17".to_owned(),
                ..pb::StatusResponse::default()
            },
            metrics: Some(
                "etcd_debugging_mvcc_keys_total 42\n\
                 etcd_server_feature_enabled{name=\"CompactHashCheck\",stage=\"ALPHA\"} 1\n\
                 etcd_server_feature_enabled{name=\"LeaseCheckpoint\",stage=\"ALPHA\"} 0\n"
                    .to_owned(),
            ),
        };
        let facts = Facts::parse(
            &state,
            r#"{"etcdserver":"3.6.17","etcdcluster":"3.6.0","storage":"3.6.0"}"#,
            "{\n\"cmdline\": [\"/usr/bin/etcd\",\"--name\",\"m1\"],\n\"memstats\": {}\n}\n",
        );
        assert_eq!(facts.version(), Some((3, 6)));
        assert_eq!(facts.cluster_version.as_deref(), Some("3.6.0"));
        assert_eq!(facts.features, ["CompactHashCheck"]);
        assert_eq!(facts.keys, Some(42));
        assert_eq!(
            facts.command_line.as_deref(),
            Some(&["/usr/bin/etcd", "--name", "m1"].map(str::to_owned)[..])
        );
        assert!(!facts.is_quorate);
        let facts = Facts::parse(&state, "404 page not found\n", "404 page not found\n");
        assert_eq!((facts.cluster_version, facts.command_line), (None, None));
    }
}
