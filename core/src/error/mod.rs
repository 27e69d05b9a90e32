//! The errors that clients of etcd know: one line an error, with its gRPC code and its exact text.
//!
//! Client libraries match these texts literally, so a text is part of the protocol. The table is `rpctypes` of etcd 3.7;
//! what leaves the server without being in that table has the code `Unknown`.

use std::borrow::Cow;

/// A gRPC status code, by its number in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// The operation was cancelled.
    Canceled = 1,
    /// An error without a better code.
    Unknown = 2,
    /// The request is wrong whatever the state of the store.
    InvalidArgument = 3,
    /// The deadline passed before the operation ended.
    DeadlineExceeded = 4,
    /// Something asked for is not there.
    NotFound = 5,
    /// The caller is known but not allowed.
    PermissionDenied = 7,
    /// A limit is reached.
    ResourceExhausted = 8,
    /// The state of the store does not allow it.
    FailedPrecondition = 9,
    /// A revision outside what is kept.
    OutOfRange = 11,
    /// This server does not offer it.
    Unimplemented = 12,
    /// An invariant is broken.
    Internal = 13,
    /// Try again, here or elsewhere.
    Unavailable = 14,
    /// Data is lost or corrupt.
    DataLoss = 15,
    /// The caller is not known.
    Unauthenticated = 16,
}

/// Makes the enum and its table of lines `Name: Code, "text";`.
macro_rules! errors {
    ($($(#[$doc:meta])+ $name:ident: $code:ident, $text:literal;)+) => {
        /// Why a request was refused, as a client of etcd sees it.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum RequestError {
            $($(#[$doc])+ $name,)+
            /// The server does not offer this call; the text says which.
            Unimplemented(Cow<'static, str>),
            /// An error outside etcd's table, with code `Unknown`.
            Other(Cow<'static, str>),
        }

        impl RequestError {
            /// The errors with a text of their own, for the comparison with etcd's.
            #[cfg(test)]
            const TABLE: &[Self] = &[$(Self::$name),+];

            /// The gRPC code that clients see.
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)+
                    Self::Unimplemented(_) => Code::Unimplemented,
                    Self::Other(_) => Code::Unknown,
                }
            }

            /// The whole description.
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
    /// Empty key in Range, RangeStream, Put, DeleteRange, any txn compare or op.
    EmptyKey: InvalidArgument, "etcdserver: key is not provided";
    /// Put with ignore_value or ignore_lease on an absent key; a txn op whose union is unset.
    KeyNotFound: InvalidArgument, "etcdserver: key not found";
    /// Ignore_value with a non-empty value.
    ValueProvided: InvalidArgument, "etcdserver: value is provided";
    /// Ignore_lease with a non-zero lease.
    LeaseProvided: InvalidArgument, "etcdserver: lease is provided";
    /// A transaction with more operations than `--max-txn-ops`.
    TooManyOps: InvalidArgument, "etcdserver: too many operations in txn request";
    /// A transaction that writes one key twice.
    DuplicateKey: InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// Metadata client-api-version is not valid UTF-8.
    InvalidClientAPIVersion: InvalidArgument, "etcdserver: invalid client api version";
    /// Unknown sort_order or sort_target number.
    InvalidSortOption: InvalidArgument, "etcdserver: invalid sort option";
    /// Revision below the compacted one (read, hashkv), compaction at or below it, txn range with negative revision.
    Compacted: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// Revision above the current one (read, compaction, hashkv).
    FutureRev: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// Quota would be passed, or NOSPACE alarm is set.
    NoSpace: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// Put with unknown lease; revoke of unknown lease.
    LeaseNotFound: NotFound, "etcdserver: requested lease not found";
    /// Grant with an id in use.
    LeaseExist: FailedPrecondition, "etcdserver: lease already exists";
    /// TTL above 9000000000.
    LeaseTTLTooLarge: OutOfRange, "etcdserver: too large lease TTL";
    /// Status of a watch stream whose context was cancelled.
    WatchCanceled: Canceled, "etcdserver: watch canceled";
    /// Add of a member id that exists.
    MemberExist: FailedPrecondition, "etcdserver: member ID already exist";
    /// Add or update with a peer URL of another member.
    PeerURLExist: FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// Strict reconfig check on add, remove, promote. Seen as `Unknown`, whatever its symbol says.
    MemberNotEnoughStarted: Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// MemberAdd with unparsable peer URLs.
    MemberBadURLs: InvalidArgument, "etcdserver: given member URLs are invalid";
    /// Remove, update, promote of an unknown or already removed id.
    MemberNotFound: NotFound, "etcdserver: member not found";
    /// Promote of a voter.
    MemberNotLearner: FailedPrecondition, "etcdserver: can only promote a learner member";
    /// Learner log below 90 % of the leader's.
    LearnerNotReady: FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// More learners than max-learners.
    TooManyLearners: FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// Peer side check.
    ClusterIDMismatch: FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// Encoded raft request above max-request-bytes.
    RequestTooLarge: InvalidArgument, "etcdserver: request is too large";
    /// Commit minus applied index above 5000. Seen as `Unknown`, whatever its symbol says.
    RequestTooManyRequests: Unknown, "etcdserver: too many requests";
    /// AuthEnable without user root.
    RootUserNotExist: FailedPrecondition, "etcdserver: root user does not exist";
    /// AuthEnable, user root lacks role root.
    RootRoleNotExist: FailedPrecondition, "etcdserver: root user does not have root role";
    /// UserAdd.
    UserAlreadyExist: FailedPrecondition, "etcdserver: user name already exists";
    /// UserAdd with empty name; auth on and no credentials given.
    UserEmpty: InvalidArgument, "etcdserver: user name is empty";
    /// User operations; also admin check for a deleted user.
    UserNotFound: FailedPrecondition, "etcdserver: user name not found";
    /// RoleAdd.
    RoleAlreadyExist: FailedPrecondition, "etcdserver: role name already exists";
    /// Role operations, grant of an unknown role.
    RoleNotFound: FailedPrecondition, "etcdserver: role name not found";
    /// RoleAdd with empty name.
    RoleEmpty: InvalidArgument, "etcdserver: role name is empty";
    /// UserAdd or RoleAdd with a name that etcd's database cannot hold; not in etcd's table.
    NameTooLong: InvalidArgument, "quorate: a user or role name is longer than 32768 bytes";
    /// Authenticate with unknown user or bad password.
    AuthFailed: InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// RoleGrantPermission without perm.
    PermissionNotGiven: InvalidArgument, "etcdserver: permission not given";
    /// No right to the key, or not root.
    PermissionDenied: PermissionDenied, "etcdserver: permission denied";
    /// UserRevokeRole of a role the user lacks.
    RoleNotGranted: FailedPrecondition, "etcdserver: role is not granted to the user";
    /// RoleRevokePermission of an absent permission.
    PermissionNotGranted: FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// Authenticate while auth is off.
    AuthNotEnabled: FailedPrecondition, "etcdserver: authentication is not enabled";
    /// Token unknown, expired, malformed.
    InvalidAuthToken: Unauthenticated, "etcdserver: invalid auth token";
    /// Delete root user or root role or revoke root from root while auth is on; bad permission range.
    InvalidAuthMgmt: InvalidArgument, "etcdserver: invalid auth management";
    /// Auth store changed since the token (JWT) or during the call.
    AuthOldRevision: InvalidArgument, "etcdserver: revision of auth store is old";
    /// No leader and metadata hasleader=true; forwarding without leader.
    NoLeader: Unavailable, "etcdserver: no leader";
    /// MoveLeader at a follower.
    NotLeader: FailedPrecondition, "etcdserver: not leader";
    /// Leader changed while a read index was awaited, or lease demoted during timetolive.
    LeaderChanged: Unavailable, "etcdserver: leader changed";
    /// Rpc layer not enabled by cluster version.
    NotCapable: FailedPrecondition, "etcdserver: not capable";
    /// Server is going down.
    Stopped: Unavailable, "etcdserver: server stopped";
    /// Proposal or read index not done within 5 s + 2 x election timeout.
    Timeout: Unavailable, "etcdserver: request timed out";
    /// Timeout overlapped the loss of a leader.
    TimeoutDueToLeaderFail: Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// Timeout while links to quorum or leader were down.
    TimeoutDueToConnectionLost: Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// Lease renew, timetolive, promote: applied index not caught up in 1 s.
    TimeoutWaitAppliedIndex: Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// Strict reconfig check: too few members connected for 5 s.
    Unhealthy: Unavailable, "etcdserver: unhealthy cluster";
    /// CORRUPT alarm set.
    Corrupt: DataLoss, "etcdserver: corrupt cluster";
    /// A call that learners do not answer.
    NotSupportedForLearner: FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// MoveLeader target unknown or a learner.
    BadLeaderTransferee: FailedPrecondition, "etcdserver: bad leader transferee";
    /// Not X.Y or X.Y.Z.
    WrongDowngradeVersionFormat: InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// Target is not exactly one minor below.
    InvalidDowngradeTargetVersion: InvalidArgument, "etcdserver: invalid downgrade target version";
    /// Cluster version not decided yet.
    ClusterVersionUnavailable: FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    /// Validate or enable during a downgrade.
    DowngradeInProcess: FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// Cancel of a downgrade while there is none.
    NoInflightDowngrade: FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// Cancelled by this server.
    Canceled: Canceled, "etcdserver: request canceled";
    /// Kept for parity; grpc itself answers with its own text.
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
