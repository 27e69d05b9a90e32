//! JSON bodies of the peer API. Field names and omitted defaults match etcd's.

use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

/// The versions that a member reports at `/version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The member's server version.
    #[serde(rename = "etcdserver")]
    pub server: String,
    /// The cluster version, or `not_decided` until the members have agreed on one.
    #[serde(rename = "etcdcluster")]
    pub cluster: String,
    /// The member's storage version, or `unknown` if it is not known yet.
    #[serde(default)]
    pub storage: String,
}

/// One element of the `/members` response.
#[derive(Serialize, Deserialize)]
struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Option<Vec<String>>,
    #[serde(
        rename = "isLearner",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

/// Serializes the `/members` response as etcd does: sorted by ID, with a trailing newline.
pub(crate) fn write_members(mut members: Vec<pb::Member>) -> Vec<u8> {
    members.sort_by_key(|member| member.id);
    let members: Vec<MemberJson> = members.into_iter().map(MemberJson::from).collect();
    let text = serde_json::to_string(&members).expect("members always serialize");
    // Go's JSON encoder escapes these characters. They occur only inside strings, so a global
    // replace is safe.
    let escaped = text
        .replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026");
    (escaped + "\n").into_bytes()
}

pub(crate) fn read_members(body: &[u8]) -> Result<Vec<pb::Member>, serde_json::Error> {
    let members: Vec<MemberJson> = serde_json::from_slice(body)?;
    Ok(members.into_iter().map(MemberJson::into_member).collect())
}

impl From<pb::Member> for MemberJson {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            peer_urls: Some(member.peer_urls),
            is_learner: member.is_learner,
            name: member.name,
            client_urls: member.client_urls,
        }
    }
}

impl MemberJson {
    fn into_member(self) -> pb::Member {
        pb::Member {
            id: self.id,
            name: self.name,
            peer_urls: self.peer_urls.unwrap_or_default(),
            client_urls: self.client_urls,
            is_learner: self.is_learner,
        }
    }
}

/// Request body of `/members/hashkv`.
#[derive(Default, Serialize, Deserialize)]
struct HashRequest {
    #[serde(default, skip_serializing_if = "is_zero")]
    revision: i64,
}

/// Response body of `/members/hashkv`. Zero fields are omitted, and the header holds only the
/// revision.
#[derive(Serialize, Deserialize)]
struct HashResponse {
    #[serde(default)]
    header: HashRequest,
    #[serde(default, skip_serializing_if = "is_zero")]
    hash: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    compact_revision: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    hash_revision: i64,
}

pub(crate) fn write_hash_request(revision: i64) -> Vec<u8> {
    serde_json::to_vec(&HashRequest { revision }).expect("a hash request always serializes")
}

pub(crate) fn read_hash_request(body: &[u8]) -> Result<i64, serde_json::Error> {
    serde_json::from_slice::<HashRequest>(body).map(|request| request.revision)
}

pub(crate) fn write_hash_response(response: &pb::HashKvResponse) -> Vec<u8> {
    let response = HashResponse {
        header: HashRequest {
            revision: response.header.as_ref().map_or(0, |header| header.revision),
        },
        hash: response.hash,
        compact_revision: response.compact_revision,
        hash_revision: response.hash_revision,
    };
    serde_json::to_vec(&response).expect("a hash response always serializes")
}

pub(crate) fn read_hash_response(body: &[u8]) -> Result<pb::HashKvResponse, serde_json::Error> {
    let response: HashResponse = serde_json::from_slice(body)?;
    let header = pb::ResponseHeader {
        revision: response.header.revision,
        ..pb::ResponseHeader::default()
    };
    Ok(pb::HashKvResponse {
        header: Some(header),
        hash: response.hash,
        compact_revision: response.compact_revision,
        hash_revision: response.hash_revision,
    })
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_json_matches_etcd() {
        let voter = pb::Member {
            id: 10_501_334_649_042_878_790,
            name: "m1".to_owned(),
            peer_urls: vec!["http://a:2380".to_owned()],
            client_urls: vec!["http://a:2379".to_owned()],
            is_learner: false,
        };
        let learner = pb::Member {
            id: 5,
            peer_urls: vec!["http://b:1".to_owned()],
            is_learner: true,
            ..voter.clone()
        };
        let unstarted = pb::Member {
            id: 6,
            peer_urls: vec!["http://b:2".to_owned()],
            ..pb::Member::default()
        };
        let members = vec![voter, learner, unstarted];
        let written = write_members(members.clone());
        let expected = concat!(
            r#"[{"id":5,"peerURLs":["http://b:1"],"isLearner":true,"name":"m1","clientURLs":["http://a:2379"]},"#,
            r#"{"id":6,"peerURLs":["http://b:2"]},"#,
            r#"{"id":10501334649042878790,"peerURLs":["http://a:2380"],"name":"m1","clientURLs":["http://a:2379"]}]"#,
            "\n"
        );
        assert_eq!(std::str::from_utf8(&written).unwrap(), expected);
        let mut read = read_members(&written).unwrap();
        read.rotate_left(2);
        assert_eq!(read, members);
    }

    #[test]
    fn hash_json_preserves_negative_compact_revision() {
        let response = pb::HashKvResponse {
            header: Some(pb::ResponseHeader {
                revision: 7,
                ..Default::default()
            }),
            hash: 12,
            compact_revision: -1,
            hash_revision: 7,
        };
        let written = write_hash_response(&response);
        let expected =
            r#"{"header":{"revision":7},"hash":12,"compact_revision":-1,"hash_revision":7}"#;
        assert_eq!(std::str::from_utf8(&written).unwrap(), expected);
        assert_eq!(read_hash_response(&written).unwrap(), response);
        assert_eq!(read_hash_request(&write_hash_request(3)).unwrap(), 3);
        assert_eq!(read_hash_request(b"{}").unwrap(), 0);
    }
}
