//! The responses that a node returns for requests.

use quorate_proto::etcdserverpb as pb;

use crate::files::checkpoint::SharedJob;
use crate::primitives::types::{Index, MemberId};

/// The response to a [`Request`](crate::protocol::interface::Request).
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The result of a put.
    Put(pb::PutResponse),
    /// The result of a range deletion.
    DeleteRange(pb::DeleteRangeResponse),
    /// The result of a transaction.
    Txn(pb::TxnResponse),
    /// The result of a compaction.
    Compact(pb::CompactionResponse),
    /// The result of a lease grant.
    LeaseGrant(pb::LeaseGrantResponse),
    /// The result of a lease revocation.
    LeaseRevoke(pb::LeaseRevokeResponse),
    /// The result of an alarm request.
    Alarm(pb::AlarmResponse),
    /// The result of changing a user or role, or of enabling or disabling auth.
    AuthChanged(pb::ResponseHeader),
    /// The result of an auth status query.
    AuthStatus(pb::AuthStatusResponse),
    /// The result of an `Authenticate` request. The password was verified before the request was
    /// proposed to Raft.
    Authenticate(pb::AuthenticateResponse),
    /// The requested user.
    UserGet(pb::AuthUserGetResponse),
    /// The list of all users.
    UserList(pb::AuthUserListResponse),
    /// The requested role.
    RoleGet(pb::AuthRoleGetResponse),
    /// The list of all roles.
    RoleList(pb::AuthRoleListResponse),
    /// The permission check for a lease request succeeded: the user may access the keys attached to
    /// the requested leases.
    Permitted,
    /// A proposal was applied and has no result to return. Examples are a cluster version update, a
    /// member attribute update and a lease checkpoint.
    Done,
    /// ReadIndex completed, so a read of the store is linearizable.
    ReadReady,
    /// The result of a lease renewal.
    LeaseRenewed {
        /// The granted TTL in seconds; 0 when the lease is unknown.
        ttl: i64,
    },
    /// The remaining TTL of a lease.
    LeaseTimeToLive(pb::LeaseTimeToLiveResponse),
    /// The list of all leases.
    LeaseLeases(pb::LeaseLeasesResponse),
    /// The members after a membership change, sorted by ID.
    Members(Vec<pb::Member>),
    /// Leadership transfer completed, and the given member is the leader.
    LeaderTransferred(MemberId),
    /// A checkpoint is durable. It contains the effects of all Raft entries up to this index.
    Checkpointed(Index),
    /// A consistent view of the applied state, for a backup. Compaction is delayed while the view
    /// is held.
    Snapshot(SharedJob),
}
