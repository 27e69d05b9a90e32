//! The retry rules of etcd's Go client, which the availability benchmark also follows.

use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use tonic::{Code, Status};

/// The number of times that a unary call is sent before its error is returned.
pub const ATTEMPTS_MAX: usize = 100;
/// The length of a pause between attempts. See [`pauses_after`].
pub const RETRY_DELAY: Duration = Duration::from_millis(25);
/// grpc-go's delay after the first failure to connect.
pub const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The messages that the client takes as proof that a request was not sent.
const UNSENT: [&str; 2] = [
    "there is no address available",
    "there is no connection available",
];

/// The methods that are sent again even if they may have been executed. `Txn` and `Authenticate`
/// are not among them.
const REPEATABLE: [&str; 15] = [
    "Range",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Alarm",
    "Status",
    "Hash",
    "HashKV",
    "MoveLeader",
    "UserGet",
    "UserList",
    "RoleGet",
    "RoleList",
];

pub(super) fn is_repeatable(path: &str) -> bool {
    path.rsplit_once('/')
        .is_some_and(|it| REPEATABLE.contains(&it.1))
}

/// Returns whether a unary call whose deadline has not passed is sent again after `status`.
pub fn is_retried(status: &Status, is_repeatable: bool, endpoints: usize) -> bool {
    match status.code() {
        // The client repeats even a write, so a server must not use these codes on its own.
        Code::Cancelled | Code::DeadlineExceeded => true,
        _ if endpoints > 1 && is(status, &RequestError::NotSupportedForLearner) => true,
        Code::Unavailable => is_repeatable || UNSENT.contains(&status.message()),
        _ => false,
    }
}

/// Returns whether the client pauses after this many attempts. It first tries a majority.
pub fn pauses_after(attempts: usize, endpoints: usize) -> bool {
    attempts.is_multiple_of(endpoints / 2 + 1)
}

pub(super) fn needs_login(status: &Status) -> bool {
    use RequestError::{AuthOldRevision, InvalidAuthToken, UserEmpty};
    [UserEmpty, InvalidAuthToken, AuthOldRevision]
        .iter()
        .any(|it| is(status, it))
}

/// Returns whether the client opens another stream after `status`.
pub(super) fn reopens_stream(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Internal)
}

/// etcd's errors have no identity on the wire other than their message.
pub(super) fn is(status: &Status, error: &RequestError) -> bool {
    status.message() == error.message()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_repeated_after_fewer_errors_than_a_read() {
        for (status, read, write) in [
            (
                Status::unavailable("etcdserver: request timed out"),
                true,
                false,
            ),
            (Status::unavailable(UNSENT[1]), true, true),
            (Status::unknown(UNSENT[1]), false, false),
            (Status::deadline_exceeded(""), true, true),
        ] {
            let retried = [true, false].map(|it| is_retried(&status, it, 3));
            assert_eq!(retried, [read, write], "{status}");
        }
    }
}
