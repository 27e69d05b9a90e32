//! The errors that clients see, each with its gRPC code and exact message.
//!
//! The table mirrors `rpctypes` in etcd 3.7.

use std::borrow::Cow;

use quorate_proto::errors;

use crate::primitives::repair::FileDamage;

/// A gRPC status code. The discriminant is its value on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// The operation was canceled.
    Canceled = 1,
    /// No more specific code applies.
    Unknown = 2,
    /// The request is invalid regardless of the store's state.
    InvalidArgument = 3,
    /// The deadline expired before the operation completed.
    DeadlineExceeded = 4,
    /// The requested entity does not exist.
    NotFound = 5,
    /// The caller is authenticated but not authorized.
    PermissionDenied = 7,
    /// A quota or limit was reached.
    ResourceExhausted = 8,
    /// The current state does not allow the operation.
    FailedPrecondition = 9,
    /// A revision or other value is outside the valid range.
    OutOfRange = 11,
    /// The server does not support the operation.
    Unimplemented = 12,
    /// An internal invariant was violated.
    Internal = 13,
    /// The failure is transient. The client may retry on any member.
    Unavailable = 14,
    /// Data is lost or corrupt.
    DataLoss = 15,
    /// The caller has no valid credentials.
    Unauthenticated = 16,
}

/// Generates `RequestError` from lines of the form `Name: Code, message;`.
macro_rules! request_errors {
    ($($(#[$doc:meta])+ $name:ident: $code:ident, $text:expr;)+) => {
        /// The reason that a request failed, as reported to an etcd client.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum RequestError {
            $($(#[$doc])+ $name,)+
            /// The server does not support the requested RPC. Holds the error message, which names
            /// the RPC.
            Unimplemented(Cow<'static, str>),
            /// A write timed out while it waited for a leader, so it can never be applied. Its code
            /// and message are those of [`Self::Timeout`].
            NotProposed,
            /// The request needs a value that is damaged on this member. It had no effect, and can
            /// succeed on another member or after the repair.
            DamagedValue {
                /// The file and offset of the value.
                damage: Box<FileDamage>,
                /// The error message. It omits the key, which may be secret.
                message: Box<str>,
            },
            /// An error that is not in etcd's `rpctypes` table. Its code is `Unknown`.
            Other(Cow<'static, str>),
        }

        impl RequestError {
            /// All errors with a fixed message, for comparison with etcd's list.
            #[cfg(test)]
            const TABLE: &[Self] = &[$(Self::$name),+];

            /// The gRPC code that clients see.
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)+
                    Self::Unimplemented(_) => Code::Unimplemented,
                    Self::NotProposed | Self::DamagedValue { .. } => Code::Unavailable,
                    Self::Other(_) => Code::Unknown,
                }
            }

            /// The error message that clients see.
            pub fn message(&self) -> &str {
                match self {
                    $(Self::$name => $text,)+
                    Self::NotProposed => errors::TIMEOUT,
                    Self::DamagedValue { message, .. } => message,
                    Self::Unimplemented(text) | Self::Other(text) => text,
                }
            }
        }
    };
}

request_errors! {
    /// A key is empty in a `Range`, `RangeStream`, `Put` or `DeleteRange` request, or in one of a
    /// transaction's comparisons or operations.
    EmptyKey: InvalidArgument, errors::EMPTY_KEY;
    /// A put with `ignore_value` or `ignore_lease` targets a missing key, or a transaction
    /// operation is empty.
    KeyNotFound: InvalidArgument, errors::KEY_NOT_FOUND;
    /// A put sets both `ignore_value` and a value.
    ValueProvided: InvalidArgument, errors::VALUE_PROVIDED;
    /// A put sets both `ignore_lease` and a lease.
    LeaseProvided: InvalidArgument, errors::LEASE_PROVIDED;
    /// A transaction has more operations than `--max-txn-ops`.
    TooManyOps: InvalidArgument, errors::TOO_MANY_OPS;
    /// A transaction writes the same key twice.
    DuplicateKey: InvalidArgument, errors::DUPLICATE_KEY;
    /// The `client-api-version` metadata is not valid UTF-8.
    InvalidClientAPIVersion: InvalidArgument, errors::INVALID_CLIENT_API_VERSION;
    /// A range has an unknown `sort_order` or `sort_target`.
    InvalidSortOption: InvalidArgument, errors::INVALID_SORT_OPTION;
    /// A read or a `HashKV` request specifies a revision below the compact revision. The same error
    /// is returned for a compaction at or below the compact revision, and for a transaction that
    /// reads at a negative revision.
    Compacted: OutOfRange, errors::COMPACTED;
    /// A read, compaction or HashKV request specifies a revision above the store's current
    /// revision.
    FutureRev: OutOfRange, errors::FUTURE_REV;
    /// The request would exceed the quota, or the NOSPACE alarm is active.
    NoSpace: ResourceExhausted, errors::NO_SPACE;
    /// A put or revocation refers to an unknown lease.
    LeaseNotFound: NotFound, errors::LEASE_NOT_FOUND;
    /// A lease grant uses an ID that already exists.
    LeaseExist: FailedPrecondition, errors::LEASE_EXIST;
    /// A lease's TTL exceeds 9,000,000,000 seconds.
    LeaseTTLTooLarge: OutOfRange, errors::LEASE_TTL_TOO_LARGE;
    /// The gRPC call of a watch stream was canceled.
    WatchCanceled: Canceled, errors::WATCH_CANCELED;
    /// The ID of the member to add already exists.
    MemberExist: FailedPrecondition, errors::MEMBER_EXIST;
    /// A member add or update uses another member's peer URL.
    PeerURLExist: FailedPrecondition, errors::PEER_URL_EXIST;
    /// Adding, removing or promoting a member failed the strict reconfiguration check. As with
    /// etcd, clients see the code `Unknown`, although etcd's `rpctypes` table declares another
    /// code.
    MemberNotEnoughStarted: Unknown, errors::MEMBER_NOT_ENOUGH_STARTED;
    /// A `MemberAdd` request has invalid peer URLs.
    MemberBadURLs: InvalidArgument, errors::MEMBER_BAD_URLS;
    /// The member to remove, update or promote is unknown or already removed.
    MemberNotFound: NotFound, errors::MEMBER_NOT_FOUND;
    /// The member to promote is already a voter.
    MemberNotLearner: FailedPrecondition, errors::MEMBER_NOT_LEARNER;
    /// The learner to promote has less than 90% of the leader's log.
    LearnerNotReady: FailedPrecondition, errors::LEARNER_NOT_READY;
    /// Adding the learner would exceed `--max-learners`.
    TooManyLearners: FailedPrecondition, errors::TOO_MANY_LEARNERS;
    /// A peer's request carries a different cluster ID.
    ClusterIDMismatch: FailedPrecondition, errors::CLUSTER_ID_MISMATCH;
    /// The encoded Raft request exceeds `--max-request-bytes`.
    RequestTooLarge: InvalidArgument, errors::REQUEST_TOO_LARGE;
    /// The member is overloaded. etcd returns this error when more than 5,000 committed entries are
    /// unapplied.
    ///
    /// The gRPC code is `Unknown`, because that is the code that etcd actually sends. etcd's
    /// `rpctypes` table declares a different code for this error.
    RequestTooManyRequests: Unknown, errors::TOO_MANY_REQUESTS;
    /// Auth cannot be enabled, because the user `root` does not exist.
    RootUserNotExist: FailedPrecondition, errors::ROOT_USER_NOT_EXIST;
    /// Auth cannot be enabled, because the user `root` lacks the role `root`.
    RootRoleNotExist: FailedPrecondition, errors::ROOT_ROLE_NOT_EXIST;
    /// The user to add already exists.
    UserAlreadyExist: FailedPrecondition, errors::USER_ALREADY_EXIST;
    /// The user to add has an empty name, or auth is enabled and the request has no credentials.
    UserEmpty: InvalidArgument, errors::USER_EMPTY;
    /// The user does not exist. Also returned when a deleted user attempts an admin operation.
    UserNotFound: FailedPrecondition, errors::USER_NOT_FOUND;
    /// The role to add already exists.
    RoleAlreadyExist: FailedPrecondition, errors::ROLE_ALREADY_EXIST;
    /// The role to read, change or grant does not exist.
    RoleNotFound: FailedPrecondition, errors::ROLE_NOT_FOUND;
    /// The role to add has an empty name.
    RoleEmpty: InvalidArgument, errors::ROLE_EMPTY;
    /// A user or role name is too long for etcd's database format. etcd has no such error.
    NameTooLong: InvalidArgument, "quorate: a user or role name is longer than 32768 bytes";
    /// A login has an unknown user or a wrong password.
    AuthFailed: InvalidArgument, errors::AUTH_FAILED;
    /// A RoleGrantPermission request contains no permission.
    PermissionNotGiven: InvalidArgument, errors::PERMISSION_NOT_GIVEN;
    /// The user lacks permission for the key, or lacks the role `root` for an operation that
    /// requires it.
    PermissionDenied: PermissionDenied, errors::PERMISSION_DENIED;
    /// The role to revoke is not granted to the user.
    RoleNotGranted: FailedPrecondition, errors::ROLE_NOT_GRANTED;
    /// The permission to revoke is not granted to the role.
    PermissionNotGranted: FailedPrecondition, errors::PERMISSION_NOT_GRANTED;
    /// A login was attempted while auth is disabled.
    AuthNotEnabled: FailedPrecondition, errors::AUTH_NOT_ENABLED;
    /// The auth token is unknown, expired or malformed.
    InvalidAuthToken: Unauthenticated, errors::INVALID_AUTH_TOKEN;
    /// Returned in these cases:
    ///
    /// - Auth is enabled, and a request deletes the user `root` or the role `root`.
    /// - Auth is enabled, and a request revokes the role `root` from the user `root`.
    /// - A permission has an invalid key range.
    InvalidAuthMgmt: InvalidArgument, errors::INVALID_AUTH_MGMT;
    /// The auth store changed after the JWT was issued, or during the call.
    AuthOldRevision: InvalidArgument, errors::AUTH_OLD_REVISION;
    /// There is no leader, and the request needs one: it has the gRPC metadata `hasleader=true`, or
    /// it must be forwarded to the leader.
    NoLeader: Unavailable, errors::NO_LEADER;
    /// A leader-only request, such as MoveLeader, reached a follower.
    NotLeader: FailedPrecondition, errors::NOT_LEADER;
    /// The leader changed during a ReadIndex request or a lease TTL query.
    LeaderChanged: Unavailable, errors::LEADER_CHANGED;
    /// The cluster version does not enable this RPC.
    NotCapable: FailedPrecondition, errors::NOT_CAPABLE;
    /// The server is shutting down.
    Stopped: Unavailable, errors::STOPPED;
    /// A proposal or ReadIndex request did not complete within 5 s plus two election timeouts.
    Timeout: Unavailable, errors::TIMEOUT;
    /// A proposal timed out, and it had started shortly before a new leader was elected.
    TimeoutDueToLeaderFail: Unavailable, errors::TIMEOUT_DUE_TO_LEADER_FAIL;
    /// The request timed out while the leader or a quorum was unreachable.
    TimeoutDueToConnectionLost: Unavailable, errors::TIMEOUT_DUE_TO_CONNECTION_LOST;
    /// A lease renewal, lease TTL query or learner promotion timed out after waiting 1 s for the
    /// member's applied index to catch up.
    TimeoutWaitAppliedIndex: Unavailable, errors::TIMEOUT_WAIT_APPLIED_INDEX;
    /// `--strict-reconfig-check` rejected a membership change. The check counts only voters that
    /// have been connected for at least 5 s, and it found too few.
    Unhealthy: Unavailable, errors::UNHEALTHY;
    /// The CORRUPT alarm is active.
    Corrupt: DataLoss, errors::CORRUPT;
    /// Learners do not serve this RPC.
    NotSupportedForLearner: FailedPrecondition, errors::NOT_SUPPORTED_FOR_LEARNER;
    /// The MoveLeader target is unknown or a learner.
    BadLeaderTransferee: FailedPrecondition, errors::BAD_LEADER_TRANSFEREE;
    /// The downgrade target does not have the form `X.Y` or `X.Y.Z`.
    WrongDowngradeVersionFormat: InvalidArgument, errors::WRONG_DOWNGRADE_VERSION_FORMAT;
    /// The downgrade target is not exactly one minor version below the cluster version.
    InvalidDowngradeTargetVersion: InvalidArgument, errors::INVALID_DOWNGRADE_TARGET_VERSION;
    /// The cluster version is not decided yet.
    ClusterVersionUnavailable: FailedPrecondition, errors::CLUSTER_VERSION_UNAVAILABLE;
    /// A downgrade cannot be validated or enabled while another is in progress.
    DowngradeInProcess: FailedPrecondition, errors::DOWNGRADE_IN_PROCESS;
    /// There is no downgrade to cancel.
    NoInflightDowngrade: FailedPrecondition, errors::NO_INFLIGHT_DOWNGRADE;
    /// The server canceled the request.
    Canceled: Canceled, errors::CANCELED;
    /// This variant exists only because etcd defines the error in its `rpctypes` package. When a
    /// deadline expires, clients get gRPC's own error message instead.
    DeadlineExceeded: DeadlineExceeded, errors::DEADLINE_EXCEEDED;
}

impl RequestError {
    pub(crate) fn damaged_value(damage: &FileDamage) -> Self {
        Self::DamagedValue {
            damage: Box::new(damage.clone()),
            message: format!("quorate: this member cannot read a value: {damage}").into(),
        }
    }
}

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for RequestError {}

#[cfg(test)]
mod tests;
