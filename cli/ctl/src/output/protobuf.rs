//! The `protobuf` output format: the encoded response message, without a trailing newline.

use prost::Message;
use quorate_proto::etcdserverpb as pb;

use super::Output;
use crate::failure::Failure;

pub(super) fn render(output: &Output<'_>) -> Result<Vec<u8>, Failure> {
    // For most lease responses, etcdctl prints only the encoded header. etcd's Go client wraps
    // these responses in its own structs, in which the header is the only protobuf message.
    let header = |header: &Option<pb::ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Ok(match output {
        Output::Put(response) => response.encode_to_vec(),
        Output::Range(response) => response.encode_to_vec(),
        Output::Delete(response) => response.encode_to_vec(),
        Output::Txn(response) => response.encode_to_vec(),
        Output::Watch(response) => pb::WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            fragment: false,
            ..(*response).clone()
        }
        .encode_to_vec(),
        Output::Grant(response) => header(&response.header),
        Output::Revoke(..) => {
            let message = "marshal unsupported for type *clientv3.LeaseRevokeResponse";
            return Err(Failure::feature(message));
        }
        Output::KeepAlive(response) => header(&response.header),
        Output::TimeToLive(response, _) => header(&response.header),
        Output::Leases(response) => header(&response.header),
        Output::Members(response) => response.encode_to_vec(),
        Output::Health(_) | Output::Status(_) | Output::HashKv(_) => {
            return Err(super::unsupported("protobuf"));
        }
        Output::Alarms(response) => response.encode_to_vec(),
        Output::AuthStatus(response) => response.encode_to_vec(),
        Output::User(_, response) => response.encode_to_vec(),
        Output::Users(response) => response.encode_to_vec(),
        Output::Role(_, response) => response.encode_to_vec(),
        Output::Roles(response) => response.encode_to_vec(),
        // All responses that contain only a header have the same encoding, so `AuthEnableResponse`
        // can represent any of them.
        Output::Confirmation { header, .. } => {
            pb::AuthEnableResponse { header: **header }.encode_to_vec()
        }
        Output::Downgrade { response, .. } => response.encode_to_vec(),
        Output::MoveLeader { response, .. } => response.encode_to_vec(),
        Output::MemberAdded(_, response) => response.encode_to_vec(),
        Output::MemberChanged { list, .. } => list.encode_to_vec(),
    })
}
