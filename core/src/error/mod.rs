//! etcd's client-facing errors, each with its gRPC code and exact message.
//!
//! Client libraries match the messages literally, so they are part of the protocol. The table
//! mirrors `rpctypes` in etcd 3.7. Any other error has the code `Unknown`.

pub(crate) mod core_error;

use std::borrow::Cow;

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

/// Generates `RequestError` from lines of the form `Name: Code, "message";`.
macro_rules! errors {
    ($($(#[$doc:meta])+ $name:ident: $code:ident, $text:literal;)+) => {
        /// The reason that a request failed, as reported to an etcd client.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum RequestError {
            $($(#[$doc])+ $name,)+
            /// The server does not support the requested RPC. Holds the error message, which names
            /// the RPC.
            Unimplemented(Cow<'static, str>),
            /// An error that is not in etcd's `rpctypes` table. Its code is `Unknown`, unless a
            /// released function reports a damaged value with it.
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
                    Self::Other(_) if self.is_damaged_value() => Code::Unavailable,
                    Self::Other(_) => Code::Unknown,
                }
            }

            /// The error message that clients see.
            pub fn message(&self) -> &str {
                match self {
                    $(Self::$name => $text,)+
                    Self::Unimplemented(text) | Self::Other(text) => text,
                }
            }
        }
    };
}

errors! {
    /// A key is empty in a `Range`, `RangeStream`, `Put` or `DeleteRange` request, or in one of a
    /// transaction's comparisons or operations.
    EmptyKey: InvalidArgument, "etcdserver: key is not provided";
    /// A put with `ignore_value` or `ignore_lease` targets a missing key, or a transaction
    /// operation is empty.
    KeyNotFound: InvalidArgument, "etcdserver: key not found";
    /// A put sets both `ignore_value` and a value.
    ValueProvided: InvalidArgument, "etcdserver: value is provided";
    /// A put sets both `ignore_lease` and a lease.
    LeaseProvided: InvalidArgument, "etcdserver: lease is provided";
    /// A transaction has more operations than `--max-txn-ops`.
    TooManyOps: InvalidArgument, "etcdserver: too many operations in txn request";
    /// A transaction writes the same key twice.
    DuplicateKey: InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// The `client-api-version` metadata is not valid UTF-8.
    InvalidClientAPIVersion: InvalidArgument, "etcdserver: invalid client api version";
    /// A range has an unknown `sort_order` or `sort_target`.
    InvalidSortOption: InvalidArgument, "etcdserver: invalid sort option";
    /// A read or a `HashKV` request specifies a revision below the compact revision. The same error
    /// is returned for a compaction at or below the compact revision, and for a transaction that
    /// reads at a negative revision.
    Compacted: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// A read, compaction or HashKV request specifies a revision above the store's current
    /// revision.
    FutureRev: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The request would exceed the quota, or the NOSPACE alarm is active.
    NoSpace: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// A put or revocation refers to an unknown lease.
    LeaseNotFound: NotFound, "etcdserver: requested lease not found";
    /// A lease grant uses an ID that already exists.
    LeaseExist: FailedPrecondition, "etcdserver: lease already exists";
    /// A lease's TTL exceeds 9,000,000,000 seconds.
    LeaseTTLTooLarge: OutOfRange, "etcdserver: too large lease TTL";
    /// The gRPC call of a watch stream was canceled.
    WatchCanceled: Canceled, "etcdserver: watch canceled";
    /// The ID of the member to add already exists.
    MemberExist: FailedPrecondition, "etcdserver: member ID already exist";
    /// A member add or update uses another member's peer URL.
    PeerURLExist: FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// Adding, removing or promoting a member failed the strict reconfiguration check. As with
    /// etcd, clients see the code `Unknown`, although etcd's `rpctypes` table declares another
    /// code.
    MemberNotEnoughStarted: Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// A `MemberAdd` request has invalid peer URLs.
    MemberBadURLs: InvalidArgument, "etcdserver: given member URLs are invalid";
    /// The member to remove, update or promote is unknown or already removed.
    MemberNotFound: NotFound, "etcdserver: member not found";
    /// The member to promote is already a voter.
    MemberNotLearner: FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner to promote has less than 90% of the leader's log.
    LearnerNotReady: FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// Adding the learner would exceed `--max-learners`.
    TooManyLearners: FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// A peer's request carries a different cluster ID.
    ClusterIDMismatch: FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// The encoded Raft request exceeds `--max-request-bytes`.
    RequestTooLarge: InvalidArgument, "etcdserver: request is too large";
    /// The member is overloaded. etcd returns this error when more than 5,000 committed entries are
    /// unapplied.
    ///
    /// The gRPC code is `Unknown`, because that is the code that etcd actually sends. etcd's
    /// `rpctypes` table declares a different code for this error.
    RequestTooManyRequests: Unknown, "etcdserver: too many requests";
    /// Auth cannot be enabled, because the user `root` does not exist.
    RootUserNotExist: FailedPrecondition, "etcdserver: root user does not exist";
    /// Auth cannot be enabled, because the user `root` lacks the role `root`.
    RootRoleNotExist: FailedPrecondition, "etcdserver: root user does not have root role";
    /// The user to add already exists.
    UserAlreadyExist: FailedPrecondition, "etcdserver: user name already exists";
    /// The user to add has an empty name, or auth is enabled and the request has no credentials.
    UserEmpty: InvalidArgument, "etcdserver: user name is empty";
    /// The user does not exist. Also returned when a deleted user attempts an admin operation.
    UserNotFound: FailedPrecondition, "etcdserver: user name not found";
    /// The role to add already exists.
    RoleAlreadyExist: FailedPrecondition, "etcdserver: role name already exists";
    /// The role to read, change or grant does not exist.
    RoleNotFound: FailedPrecondition, "etcdserver: role name not found";
    /// The role to add has an empty name.
    RoleEmpty: InvalidArgument, "etcdserver: role name is empty";
    /// A user or role name is too long for etcd's database format. etcd has no such error.
    NameTooLong: InvalidArgument, "quorate: a user or role name is longer than 32768 bytes";
    /// A login has an unknown user or a wrong password.
    AuthFailed: InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A RoleGrantPermission request contains no permission.
    PermissionNotGiven: InvalidArgument, "etcdserver: permission not given";
    /// The user lacks permission for the key, or lacks the role `root` for an operation that
    /// requires it.
    PermissionDenied: PermissionDenied, "etcdserver: permission denied";
    /// The role to revoke is not granted to the user.
    RoleNotGranted: FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The permission to revoke is not granted to the role.
    PermissionNotGranted: FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// A login was attempted while auth is disabled.
    AuthNotEnabled: FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The auth token is unknown, expired or malformed.
    InvalidAuthToken: Unauthenticated, "etcdserver: invalid auth token";
    /// Returned in these cases:
    ///
    /// - Auth is enabled, and a request deletes the user `root` or the role `root`.
    /// - Auth is enabled, and a request revokes the role `root` from the user `root`.
    /// - A permission has an invalid key range.
    InvalidAuthMgmt: InvalidArgument, "etcdserver: invalid auth management";
    /// The auth store changed after the JWT was issued, or during the call.
    AuthOldRevision: InvalidArgument, "etcdserver: revision of auth store is old";
    /// There is no leader, and the request needs one: it has the gRPC metadata `hasleader=true`, or
    /// it must be forwarded to the leader.
    NoLeader: Unavailable, "etcdserver: no leader";
    /// A leader-only request, such as MoveLeader, reached a follower.
    NotLeader: FailedPrecondition, "etcdserver: not leader";
    /// The leader changed during a ReadIndex request or a lease TTL query.
    LeaderChanged: Unavailable, "etcdserver: leader changed";
    /// The cluster version does not enable this RPC.
    NotCapable: FailedPrecondition, "etcdserver: not capable";
    /// The server is shutting down.
    Stopped: Unavailable, "etcdserver: server stopped";
    /// A proposal or ReadIndex request did not complete within 5 s plus two election timeouts.
    Timeout: Unavailable, "etcdserver: request timed out";
    /// A proposal timed out, and it had started shortly before a new leader was elected.
    TimeoutDueToLeaderFail: Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request timed out while the leader or a quorum was unreachable.
    TimeoutDueToConnectionLost: Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// A lease renewal, lease TTL query or learner promotion timed out after waiting 1 s for the
    /// member's applied index to catch up.
    TimeoutWaitAppliedIndex: Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// `--strict-reconfig-check` rejected a membership change. The check counts only voters that
    /// have been connected for at least 5 s, and it found too few.
    Unhealthy: Unavailable, "etcdserver: unhealthy cluster";
    /// The CORRUPT alarm is active.
    Corrupt: DataLoss, "etcdserver: corrupt cluster";
    /// Learners do not serve this RPC.
    NotSupportedForLearner: FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The MoveLeader target is unknown or a learner.
    BadLeaderTransferee: FailedPrecondition, "etcdserver: bad leader transferee";
    /// The downgrade target does not have the form `X.Y` or `X.Y.Z`.
    WrongDowngradeVersionFormat: InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The downgrade target is not exactly one minor version below the cluster version.
    InvalidDowngradeTargetVersion: InvalidArgument, "etcdserver: invalid downgrade target version";
    /// The cluster version is not decided yet.
    ClusterVersionUnavailable: FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    /// A downgrade cannot be validated or enabled while another is in progress.
    DowngradeInProcess: FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// There is no downgrade to cancel.
    NoInflightDowngrade: FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// The server canceled the request.
    Canceled: Canceled, "etcdserver: request canceled";
    /// This variant exists only because etcd defines the error in its `rpctypes` package. When a
    /// deadline expires, clients get gRPC's own error message instead.
    DeadlineExceeded: DeadlineExceeded, "etcdserver: context deadline exceeded";
}

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for RequestError {}

#[cfg(test)]
mod tests;
