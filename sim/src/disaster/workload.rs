//! Client writes that touch every part of the state that a restore must preserve.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

pub(super) fn put(key: &str, value: Bytes, lease: i64) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        put: Some(pb::PutRequest {
            key: key.to_owned().into(),
            value,
            lease,
            ..pb::PutRequest::default()
        }),
        ..pb::InternalRaftRequest::default()
    }
}
