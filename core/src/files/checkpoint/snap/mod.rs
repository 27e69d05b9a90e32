//! The `.snap` file: the membership at a checkpoint, encoded as etcd's legacy v2 store.
//!
//! etcd 3.7 writes this file but does not read it at startup. `etcd-dump-logs` and etcd 3.6 do read
//! it. Quorate omits the v2 watch history and statistics, which readers reinitialize.
//!
//! ```text
//! snappb.Snapshot { crc: CRC-32C of data, data: raftpb.Snapshot { metadata, data: JSON tree } }
//!
//! /0/members/<id>/raftAttributes    {"peerURLs":[..],"isLearner":true}
//! /0/members/<id>/attributes        {"name":"..","clientURLs":[..]}, once published
//! /0/removed_members/<id>           empty
//! /0/version                        3.7.0
//! /1                                empty directory
//! ```

mod decode;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_proto::{decode, raftpb, snappb};
use serde::{Deserialize, Serialize};

pub(crate) use self::decode::V2Contents;
use super::json::{null_is_empty, to_go_json};
use super::schema::{Contents, MemberRecord};
use crate::primitives::types::{Index, Term};

/// Returns the name of the `.snap` file for `contents`: `<term>-<index>.snap`, in hexadecimal. WAL
/// segment names look similar, but start with a sequence number instead of a term.
pub fn file_name(contents: &Contents) -> String {
    name(contents.term, contents.consistent_index)
}

/// Returns the name of the `.snap` file for `term` and `index`.
pub(crate) fn name(term: Term, index: Index) -> String {
    format!("{:016x}-{:016x}.snap", term.0, index.0)
}

/// Whether `name` has the format that [`file_name`] produces.
pub fn is_file_name(name: &str) -> bool {
    let numbers = name
        .strip_suffix(".snap")
        .and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(term, index)| is_hex_number(term) && is_hex_number(index))
}

/// Returns the index in the name of a `.snap` file.
pub(crate) fn index_of(name: &str) -> Option<Index> {
    let (_, index) = name.strip_suffix(".snap")?.split_once('-')?;
    let index = u64::from_str_radix(index, 16).ok()?;
    is_file_name(name).then_some(Index(index))
}

/// Whether `text` is a term or an index as file names spell it: 16 hexadecimal digits.
pub(super) fn is_hex_number(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Encodes the complete `.snap` file for `contents`.
pub fn encode(contents: &Contents) -> Vec<u8> {
    let json = encode_membership(contents);
    let (index, term) = (contents.consistent_index.0, contents.term.0);
    frame(&raftpb::Snapshot::new(
        index,
        term,
        contents.conf_state.clone(),
        json,
    ))
}

/// Encodes the membership in `contents` as the JSON of etcd's v2 store.
pub(super) fn encode_membership(contents: &Contents) -> Bytes {
    to_go_json(&v2_store(contents)).into()
}

/// Extracts the JSON of etcd's v2 store, which holds the membership, from a `.snap` file. The JSON
/// is included in Raft snapshot messages that are sent to etcd members. Returns `None` if the file
/// is corrupt.
pub fn membership(file: &Bytes) -> Option<Bytes> {
    snapshot(file)?.data
}

/// Decodes the Raft snapshot in a `.snap` file. Returns `None` if the file is corrupt.
pub(crate) fn snapshot(file: &Bytes) -> Option<raftpb::Snapshot> {
    let snappb::Snapshot { crc, data } = decode(file.clone()).ok()?;
    if crc32c::crc32c(&data) != crc {
        return None;
    }
    decode(data).ok()
}

fn frame(snapshot: &raftpb::Snapshot) -> Vec<u8> {
    let data = Bytes::from(snapshot.encode_to_vec());
    let crc = crc32c::crc32c(&data);
    snappb::Snapshot { crc, data }.encode_to_vec()
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct V2Store {
    root: Node,
    current_index: u64,
    current_version: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: &'static str,
    value: String,
    /// The children of a directory node. `None` (JSON `null`) means that this node is a key rather
    /// than a directory.
    children: Option<BTreeMap<String, Node>>,
}

#[derive(Serialize, Deserialize)]
struct RaftAttributes {
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    peer_urls: Vec<String>,
    #[serde(
        rename = "isLearner",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    is_learner: bool,
}

/// The name and client URLs that a member publishes to the cluster, in etcd's JSON layout.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Attributes {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(rename = "clientURLs", default, deserialize_with = "null_is_empty")]
    pub(crate) client_urls: Vec<String>,
}

impl Attributes {
    pub(crate) fn from_member(member: &MemberRecord) -> Self {
        Self {
            name: member.name.clone(),
            client_urls: member.client_urls.clone(),
        }
    }
}

fn v2_store(contents: &Contents) -> V2Store {
    let mut store = V2Store {
        root: Node::directory("/".to_owned(), 0),
        current_index: 0,
        current_version: 2,
    };
    for top in ["0", "1"] {
        store.root.child(top, 0);
    }
    let mut members: Vec<&MemberRecord> = contents.members.iter().collect();
    members.sort_by_key(|member| member.id);
    for member in members {
        let id = format!("{:x}", member.id.0);
        let raft = RaftAttributes {
            peer_urls: member.peer_urls.clone(),
            is_learner: member.is_learner,
        };
        store.create(&["0", "members", &id, "raftAttributes"], to_go_json(&raft));
        if !member.client_urls.is_empty() {
            let attributes = to_go_json(&Attributes::from_member(member));
            store.create(&["0", "members", &id, "attributes"], attributes);
        }
    }
    let mut removed = contents.members_removed.clone();
    removed.sort_unstable();
    for id in removed {
        let id = format!("{:x}", id.0);
        store.create(&["0", "removed_members", &id], Vec::new());
    }
    if let Some(version) = &contents.cluster_version {
        store.create(&["0", "version"], version.clone().into_bytes());
    }
    store
}

impl V2Store {
    /// Creates a leaf key at `path`, along with any missing parent directories.
    fn create(&mut self, path: &[&str], value: Vec<u8>) {
        self.current_index += 1;
        let mut node = &mut self.root;
        for part in path {
            node = node.child(part, self.current_index);
        }
        node.children = None;
        node.value = String::from_utf8(value).expect("JSON and version strings are UTF-8");
    }
}

impl Node {
    fn directory(path: String, index: u64) -> Self {
        Self {
            path,
            created_index: index,
            modified_index: index,
            expire_time: "0001-01-01T00:00:00Z",
            value: String::new(),
            children: Some(BTreeMap::new()),
        }
    }

    /// Returns the child called `name`. If it is missing, creates it as a directory of the etcd v2
    /// store, with `index` as both its created index and its modified index.
    fn child(&mut self, name: &str, index: u64) -> &mut Self {
        let path = format!("{}/{name}", self.path.trim_end_matches('/'));
        let children = self.children.as_mut().expect("the parent is a directory");
        children
            .entry(name.to_owned())
            .or_insert_with(|| Self::directory(path, index))
    }
}

#[cfg(test)]
mod tests;
