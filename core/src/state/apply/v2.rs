//! Applies the v2 requests that etcd 3.5 and older use to publish a member's attributes and the
//! cluster version.
//!
//! These requests are applied like their v3 counterparts, so that every member reports the same
//! names and client URLs. All other v2 requests are ignored.

use bytes::Bytes;
use prost::Message;
use quorate_proto::membershippb::ClusterMemberAttrSetRequest;

use super::State;
use crate::files::checkpoint::MemberRecord;
use crate::files::checkpoint::snap::Attributes;
use crate::files::checkpoint::to_go_json;
use crate::primitives::types::{MemberId, Ticket};
use crate::state::member::Membership;
use crate::state::member::version::major_minor;

const VERSION_PATH: &str = "/0/version";

/// The fields of etcd's v2 `etcdserverpb.Request` that Quorate uses.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(string, tag = "4")]
    value: String,
    /// This field is always encoded, even when false, because etcd relies on it to recognize a v2
    /// request: the field's wire type makes decoding the entry as a v3 request fail.
    #[prost(bool, required, tag = "5")]
    is_directory: bool,
}

/// A partial `InternalRaftRequest` that has only the field `cluster_member_attr_set`. That field
/// publishes a member's name and client URLs. Decoding into this type skips all other fields, so it
/// works even if they hold deeply nested messages.
#[derive(Clone, PartialEq, Message)]
struct V3Publication {
    #[prost(message, optional, tag = "1301")]
    set: Option<ClusterMemberAttrSetRequest>,
}

impl State {
    /// Applies a Raft entry that holds an etcd v2 request. Call this when [`super::entry::read`]
    /// returns `None` for the entry. If the request publishes a member's name and client URLs,
    /// returns that member's ID and the request's.
    pub(crate) fn apply_v2(&mut self, entry: &Bytes) -> Option<(MemberId, Ticket)> {
        let request = decode_put(entry)?;
        if request.path == VERSION_PATH && major_minor(&request.value).is_some() {
            self.cluster_version = Some(request.value);
            return None;
        }
        set_attributes(&mut self.membership, &request).map(|member| (member, Ticket(request.id)))
    }
}

/// Updates `membership` if the Raft entry publishes a member's name and client URLs, in the v2 or
/// v3 format. Ignores all other entries.
pub(crate) fn apply_publication(membership: &mut Membership, entry: &Bytes) {
    if let Some(request) = decode_put(entry) {
        set_attributes(membership, &request);
    } else if let Ok(V3Publication { set: Some(set) }) = V3Publication::decode(entry.clone()) {
        let attributes = set.member_attributes.unwrap_or_default();
        let id = MemberId(set.member_id);
        membership.set_attributes(id, attributes.name, attributes.client_urls);
    }
}

/// Encodes a v2 request that publishes a member's attributes, for clusters with etcd 3.4 members.
pub(crate) fn encode_publication(request_id: u64, member: &MemberRecord) -> Bytes {
    let json = to_go_json(&Attributes::from_member(member));
    let path = format!("/0/members/{:x}/attributes", member.id.0);
    encode_put(
        request_id,
        path,
        String::from_utf8(json).expect("JSON is UTF-8"),
    )
}

/// Encodes a v2 request that sets the cluster version, for clusters with etcd 3.4 members.
pub(crate) fn encode_cluster_version(request_id: u64, version: String) -> Bytes {
    encode_put(request_id, VERSION_PATH.to_owned(), version)
}

fn encode_put(id: u64, path: String, value: String) -> Bytes {
    let request = Request {
        id,
        method: "PUT".to_owned(),
        path,
        value,
        is_directory: false,
    };
    request.encode_to_vec().into()
}

/// Returns the path that `entry` writes, if it is a v2 request that can create a key.
pub(super) fn written_path(entry: &Bytes) -> Option<String> {
    let request = Request::decode(entry.clone()).ok()?;
    matches!(request.method.as_str(), "PUT" | "POST").then_some(request.path)
}

fn decode_put(entry: &Bytes) -> Option<Request> {
    let request = Request::decode(entry.clone()).ok()?;
    (request.method == "PUT").then_some(request)
}

fn set_attributes(membership: &mut Membership, request: &Request) -> Option<MemberId> {
    let id = request.path.strip_prefix("/0/members/")?;
    let id = MemberId(u64::from_str_radix(id.strip_suffix("/attributes")?, 16).ok()?);
    let Attributes { name, client_urls } = serde_json::from_str(&request.value).ok()?;
    membership.set_attributes(id, name, client_urls);
    Some(id)
}
