//! Reads the membership in a v2 store, which etcd 3.5 and older treat as the source of truth.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Attributes, RaftAttributes};
use crate::files::checkpoint::MemberRecord;
use crate::primitives::types::MemberId;

/// The parts of etcd's legacy v2 store that are needed to migrate an etcd data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct V2Contents {
    pub(crate) members: Vec<MemberRecord>,
    pub(crate) removed: Vec<MemberId>,
    /// The top-level keys and directories that clients of the v2 API created.
    pub(crate) client_keys: Vec<String>,
    /// Whether the v2 API has users or roles, which are separate from those of the v3 API.
    pub(crate) has_accounts: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Root,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Root {
    children: Namespaces,
}

#[derive(Deserialize)]
struct Namespaces {
    #[serde(rename = "0")]
    cluster: Node,
    #[serde(rename = "1")]
    keys: Option<Keys>,
    #[serde(rename = "2")]
    auth: Option<Node>,
}

/// The v2 client keyspace. It is decoded only one level deep, because clients can nest directories
/// beyond the JSON parser's recursion limit.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    children: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default)]
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

impl V2Contents {
    /// Parses the JSON of a v2 store. Returns `None` if `json` is not a valid v2 store.
    pub(crate) fn decode(json: &[u8]) -> Option<Self> {
        let store: Store = serde_json::from_slice(json).ok()?;
        let Namespaces {
            cluster,
            keys,
            auth,
        } = store.root.children;
        let members = cluster.list("members").map(|(id, node)| member(id, node));
        let removed = cluster.list("removed_members").map(|(id, _)| parse_id(id));
        let keys = keys.and_then(|keys| keys.children).unwrap_or_default();
        let has_accounts = |auth: Node| {
            auth.list("users")
                .chain(auth.list("roles"))
                .next()
                .is_some()
        };
        Some(Self {
            has_accounts: auth.is_some_and(has_accounts),
            members: members.collect::<Option<_>>()?,
            removed: removed.collect::<Option<_>>()?,
            client_keys: keys.keys().map(|name| format!("/{name}")).collect(),
        })
    }
}

impl Node {
    fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    fn list(&self, directory: &str) -> impl Iterator<Item = (&String, &Self)> {
        let children = self.child(directory).and_then(|it| it.children.as_ref());
        children.into_iter().flatten()
    }
}

fn member(id: &str, node: &Node) -> Option<MemberRecord> {
    let raft: RaftAttributes = serde_json::from_str(&node.child("raftAttributes")?.value).ok()?;
    let attributes = match node.child("attributes") {
        Some(file) => serde_json::from_str(&file.value).ok()?,
        None => Attributes::default(),
    };
    Some(MemberRecord {
        id: parse_id(id)?,
        peer_urls: raft.peer_urls,
        is_learner: raft.is_learner,
        name: attributes.name,
        client_urls: attributes.client_urls,
    })
}

fn parse_id(hex: &str) -> Option<MemberId> {
    u64::from_str_radix(hex, 16).ok().map(MemberId)
}
