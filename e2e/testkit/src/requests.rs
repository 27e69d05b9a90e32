//! Builders for common etcd requests. Set other fields with struct update syntax, as in
//! `RangeRequest { limit: 1, ..range("a", "b") }`.

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

fn bytes(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}

/// Returns a plaintext gRPC connection to `host:port`, which is opened by its first request.
pub fn channel(address: &str) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}"));
    endpoint.unwrap().connect_lazy()
}

/// Wraps `message` in a request with one metadata entry.
pub fn with_metadata<T>(name: &'static str, value: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, value.parse().unwrap());
    request
}

/// Wraps `message` in a request with an auth token, unless `token` is empty.
pub fn with_token<T>(token: &str, message: T) -> Request<T> {
    match token {
        "" => Request::new(message),
        token => with_metadata("token", token, message),
    }
}

/// The message of the `Unavailable` error after which etcd's Go client retries even a write.
pub const GO_CLIENT_RETRY: &str = "there is no connection available";

/// Adds the headers that etcd's Go client sends.
pub fn as_go_client<T>(mut request: Request<T>) -> Request<T> {
    for (name, value) in [
        ("user-agent", "grpc-go/1.83.2"),
        ("client-api-version", "3.7"),
    ] {
        request.metadata_mut().insert(name, value.parse().unwrap());
    }
    request
}

/// Builds a request that writes one key.
pub fn put(key: &str, value: impl AsRef<[u8]>) -> pb::PutRequest {
    pb::PutRequest {
        key: bytes(key),
        value: bytes(value),
        ..Default::default()
    }
}

/// Builds a request that reads one key.
pub fn get(key: &str) -> pb::RangeRequest {
    range(key, "")
}

/// Builds a request that reads the keys in `[key, range_end)`.
pub fn range(key: &str, range_end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: bytes(key),
        range_end: bytes(range_end),
        ..Default::default()
    }
}

/// Builds a request that deletes the keys in `[key, range_end)`, or only `key` if `range_end` is
/// empty.
pub fn delete(key: &str, range_end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(range_end),
        prev_kv: false,
    }
}

/// Wraps a request for use in a transaction.
pub fn operation(request: Operation) -> pb::RequestOp {
    let request = Some(request);
    pb::RequestOp { request }
}

/// Builds a transaction that runs `requests` unconditionally.
pub fn txn(requests: impl IntoIterator<Item = Operation>) -> pb::TxnRequest {
    pb::TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..Default::default()
    }
}

/// Returns a transaction that adds `length` bytes to the Raft log. They are in the branch that never
/// runs, so the store does not change.
pub fn padding(length: usize) -> pb::TxnRequest {
    let put = put("padding", vec![b'p'; length]);
    pb::TxnRequest {
        failure: vec![operation(Operation::RequestPut(put))],
        ..Default::default()
    }
}

/// Builds a request that compacts up to `revision`. The server responds only after the old
/// revisions are removed.
pub fn physical_compaction(revision: i64) -> pb::CompactionRequest {
    let physical = true;
    pb::CompactionRequest { revision, physical }
}

/// Builds a request that grants a lease with a TTL of ten minutes.
pub fn lease_grant(id: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { ttl: 600, id }
}

/// Builds a request that creates a watch on `[key, range_end)`. A `start_revision` of 0 means the
/// next revision.
pub fn watch(key: &str, range_end: &str, start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: bytes(key),
        range_end: bytes(range_end),
        start_revision,
        ..Default::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    pb::WatchRequest { request_union }
}

/// An open watch stream. Dropping it closes the stream in both directions.
#[derive(Debug)]
pub struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchStream {
    /// Requests the cancellation of a watch.
    pub async fn cancel(&self, watch_id: i64) {
        let cancel = pb::WatchCancelRequest { watch_id };
        let request_union = Some(RequestUnion::CancelRequest(cancel));
        let request = pb::WatchRequest { request_union };
        self.requests.send(request).await.unwrap();
    }

    /// Returns the next response, or `None` once the server has closed the stream.
    pub async fn message(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        self.responses.message().await
    }
}

/// Opens a stream that watches `key`. Its first response confirms or rejects the watch.
pub async fn open_watch(channel: Channel, key: &str, start_revision: i64) -> WatchStream {
    let (sender, receiver) = mpsc::channel(1);
    sender.send(watch(key, "", start_revision)).await.unwrap();
    let mut client = WatchClient::new(channel);
    let responses = client.watch(ReceiverStream::new(receiver)).await;
    WatchStream {
        requests: sender,
        responses: responses.unwrap().into_inner(),
    }
}

/// Returns the password that [`user_add`] gives to `user`.
pub fn password(user: &str) -> String {
    format!("password of {user}")
}

/// Builds a request that adds a user, with the password that [`password`] returns for `name`.
pub fn user_add(name: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        name: name.into(),
        password: password(name),
        ..Default::default()
    }
}

/// Builds a request that sets a user's password to the value of [`password`]. Even if the password
/// is unchanged, the request invalidates the user's tokens.
pub fn password_reset(name: &str) -> pb::AuthUserChangePasswordRequest {
    pb::AuthUserChangePasswordRequest {
        name: name.into(),
        password: password(name),
        ..Default::default()
    }
}

/// Builds a login request.
pub fn authenticate(name: &str, password: &str) -> pb::AuthenticateRequest {
    let (name, password) = (name.into(), password.into());
    pb::AuthenticateRequest { name, password }
}

/// Builds a request that grants `role` to `user`.
pub fn user_grant(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    let (user, role) = (user.into(), role.into());
    pb::AuthUserGrantRoleRequest { user, role }
}

/// Builds a request that adds a role.
pub fn role_add(name: &str) -> pb::AuthRoleAddRequest {
    pb::AuthRoleAddRequest { name: name.into() }
}

/// Builds a request that grants `role` the permission `kind` on `[key, range_end)`.
pub fn role_grant(
    role: &str,
    kind: Type,
    key: &str,
    range_end: &str,
) -> pb::AuthRoleGrantPermissionRequest {
    let perm = Some(Permission {
        perm_type: kind as i32,
        key: bytes(key),
        range_end: bytes(range_end),
    });
    let name = role.into();
    pb::AuthRoleGrantPermissionRequest { name, perm }
}

/// Enables auth with two users: `root`, and `alice`, whose role `keeper` may read and write `k`.
pub async fn enable_auth(channel: Channel) {
    let mut auth = AuthClient::new(channel);
    auth.role_add(role_add("keeper")).await.unwrap();
    let grant = role_grant("keeper", Type::Readwrite, "k", "");
    auth.role_grant_permission(grant).await.unwrap();
    for (user, role) in [("root", "root"), ("alice", "keeper")] {
        auth.user_add(user_add(user)).await.unwrap();
        auth.user_grant_role(user_grant(user, role)).await.unwrap();
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

/// Encodes a length-delimited protobuf field, for requests that the message types cannot express.
pub fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut encoded);
    encoded
}
