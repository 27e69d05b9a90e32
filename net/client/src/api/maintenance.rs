//! The Maintenance service.

use futures_util::StreamExt as _;
use quorate_proto::etcdserverpb as pb;
pub use quorate_proto::etcdserverpb::AlarmType;
pub use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::Client;
use crate::error::Result;
use crate::raw::Streaming;
#[cfg(doc)]
use crate::{Code, Error};

/// Most maintenance calls act on the member that receives them. To choose that member, use a client
/// with one endpoint.
impl Client {
    /// Lists, raises or clears alarms.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn alarm(
        &self,
        action: AlarmAction,
        alarm: AlarmType,
        options: Option<AlarmOptions>,
    ) -> Result<AlarmResponse> {
        let mut request = options.unwrap_or_default().request;
        request.action = action.into();
        request.alarm = alarm.into();
        self.send(request).await
    }

    /// Returns the member's status.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn status(&self) -> Result<StatusResponse> {
        self.send(pb::StatusRequest {}).await
    }

    /// Releases the member's unused space. A large store may need [`Client::with_timeout`].
    ///
    /// # Errors
    /// Returns the [common errors](crate::Client#errors), or the member's disk error.
    pub async fn defragment(&self) -> Result<DefragmentResponse> {
        self.send(pb::DefragmentRequest {}).await
    }

    /// Returns a hash of the member's whole database.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn hash(&self) -> Result<HashResponse> {
        self.send(pb::HashRequest {}).await
    }

    /// Returns a hash of the key history up to `revision`. Zero means the current revision.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_compacted`] or [`Error::is_future_revision`] if the revision is not available.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        self.send(pb::HashKvRequest { revision }).await
    }

    /// Streams the member's database in chunks, followed by its digest.
    ///
    /// # Errors
    /// Returns the [common errors](crate::Client#errors). The timeout and failover apply only until
    /// the stream is open. The stream returns any later error.
    pub async fn snapshot(&self) -> Result<SnapshotStreaming> {
        let chunks = self.call_streaming(pb::SnapshotRequest {}).await?;
        Ok(SnapshotStreaming(chunks))
    }

    /// Transfers leadership to `target_id`. The receiving member must be the leader.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the receiving member is not the leader, or the target is
    ///   not a voter.
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse> {
        self.send(pb::MoveLeaderRequest { target_id }).await
    }

    /// Validates, enables or cancels a downgrade of the cluster version.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::InvalidArgument`] if the version is malformed or is not a valid target.
    /// - [`Code::FailedPrecondition`] if another downgrade is in progress.
    pub async fn downgrade(&self, options: DowngradeOptions) -> Result<DowngradeResponse> {
        let (action, version) = match options {
            DowngradeOptions::Validate(version) => (DowngradeAction::Validate, version),
            DowngradeOptions::Enable(version) => (DowngradeAction::Enable, version),
            DowngradeOptions::Cancel => (DowngradeAction::Cancel, String::new()),
        };
        let action = action.into();
        self.send(pb::DowngradeRequest { action, version }).await
    }
}

/// The action of [`Client::downgrade`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum DowngradeOptions {
    /// Checks that the cluster can be downgraded to this version.
    Validate(String),
    /// Starts a downgrade to this version.
    Enable(String),
    /// Cancels the current downgrade.
    Cancel,
}

options! {
    alarm: AlarmOptions(pb::AlarmRequest) {}
}

impl AlarmOptions {
    /// Selects the member whose alarm is raised or cleared.
    pub fn with_member(&mut self, member: u64) {
        self.request.member_id = member;
    }
}

/// An alarm of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlarmMember(pb::AlarmMember);

impl AlarmMember {
    /// The member's ID.
    pub fn member_id(&self) -> u64 {
        self.0.member_id
    }

    /// The kind of alarm.
    pub fn alarm(&self) -> AlarmType {
        self.0.alarm()
    }
}

impl From<pb::AlarmMember> for AlarmMember {
    fn from(alarm: pb::AlarmMember) -> Self {
        Self(alarm)
    }
}

responses! {
    alarm -> AlarmResponse(pb::AlarmResponse) {
        /// The alarms that were listed, raised or cleared.
        alarms: list<AlarmMember>,
    }
    status -> StatusResponse(pb::StatusResponse) {
        /// The member's etcd version.
        version: text,
        /// The size of the database in bytes.
        db_size: copy<i64>,
        /// The ID of the leader, or zero.
        leader: copy<u64>,
        /// The commit index.
        raft_index: copy<u64>,
        /// The current term.
        raft_term: copy<u64>,
        /// The applied index.
        raft_applied_index: copy<u64>,
        /// Alarms and other health problems.
        errors: list<String>,
        /// The bytes of the database that are in use.
        raft_used_db_size = db_size_in_use: copy<i64>,
        /// Whether the member is a learner.
        is_learner: copy<bool>,
        /// The version of the data format.
        storage_version: text,
        /// The storage quota in bytes.
        db_size_quota: copy<i64>,
        /// The state of a downgrade.
        downgrade_info: option<DowngradeInfo>,
    }
    defragment -> DefragmentResponse(pb::DefragmentResponse) {}
    hash -> HashResponse(pb::HashResponse) {
        /// The hash of the database.
        hash: copy<u32>,
    }
    hash_kv -> HashKvResponse(pb::HashKvResponse) {
        /// The hash of the key history.
        hash: copy<u32>,
        /// The revision of the last compaction.
        compact_version = compact_revision: copy<i64>,
        /// The last revision that the hash covers.
        hash_revision: copy<i64>,
    }
    snapshot -> SnapshotResponse(pb::SnapshotResponse) {
        /// The size of the database that follows this chunk.
        remaining_bytes: copy<u64>,
        /// The bytes of this chunk.
        blob: bytes,
        /// The version of the data format.
        version: text,
    }
    move_leader -> MoveLeaderResponse(pb::MoveLeaderResponse) {}
    downgrade -> DowngradeResponse(pb::DowngradeResponse) {
        /// The current cluster version.
        version: text,
    }
}

messages! {
    /// The state of a downgrade.
    DowngradeInfo(pb::DowngradeInfo) {
        /// Whether a downgrade is in progress.
        enabled: copy<bool>,
        /// The version that the cluster is moving to.
        target_version: text,
    }
}

response_stream! {
    /// The chunks of a snapshot. The stream fails if its member does.
    SnapshotStreaming(Streaming<pb::SnapshotResponse>) -> SnapshotResponse,
    poll_next_unpin, Into::into
}
