//! Writes for clones and scripts. They touch every part of the state that a restore must preserve.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::runtime::random::Stream;

const KEYS: u64 = 8;
const LEASES: u64 = 3;

/// Returns a random write for a cluster that is at `revision`.
pub(super) fn sample_write(random: &mut Stream, revision: i64) -> pb::InternalRaftRequest {
    let key = format!("k{}", random.below(KEYS));
    let value = Bytes::from(format!("{:016x}", random.next_u64()));
    let id = random.between(1, LEASES) as i64;
    let mut request = pb::InternalRaftRequest::default();
    match random.below(20) {
        0 | 1 => {
            request.delete_range = Some(pb::DeleteRangeRequest {
                key: key.into(),
                ..pb::DeleteRangeRequest::default()
            });
        }
        2 | 3 => {
            // One TTL is below the minimum, which a restore must know to replay the grant.
            let ttl = *random.pick(&[1, 8, 3600]);
            request.lease_grant = Some(pb::LeaseGrantRequest { ttl, id });
        }
        4 => {
            request.compaction = Some(pb::CompactionRequest {
                revision: (revision - random.below(4) as i64).max(1),
                physical: false,
            });
        }
        5 => request.auth_role_add = Some(pb::AuthRoleAddRequest { name: key }),
        6 | 7 => request = put(&key, value, id),
        _ => request = put(&key, value, 0),
    }
    request
}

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
