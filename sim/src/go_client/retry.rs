//! When the Go client sends a call again.

use std::time::Duration;

use quorate_core::decisions::clients::GO_CLIENT_RETRY;
use quorate_core::primitives::error::{Code, RequestError};

/// The number of times that a unary call is sent before its error is returned.
pub const ATTEMPTS_MAX: usize = 100;
/// The length of a pause between attempts. See [`pauses_after`].
pub const RETRY_DELAY: Duration = Duration::from_millis(25);

/// The messages that the client takes as proof that a request was not sent.
const UNSENT: [&str; 2] = ["there is no address available", GO_CLIENT_RETRY];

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

/// The error with which a call has ended.
#[derive(Clone, Copy, Debug)]
pub struct Failure<'a> {
    /// The gRPC status code.
    pub code: u8,
    /// The status message.
    pub message: &'a str,
}

impl Failure<'_> {
    /// Returns whether a unary call whose deadline has not passed is sent again.
    pub fn is_retried(self, is_repeatable: bool, endpoints: usize) -> bool {
        // The client repeats even a write, so a server must not use these codes on its own.
        if self.has_code(Code::Canceled) || self.has_code(Code::DeadlineExceeded) {
            return true;
        }
        if endpoints > 1 && self.is(&RequestError::NotSupportedForLearner) {
            return true;
        }
        self.has_code(Code::Unavailable) && (is_repeatable || UNSENT.contains(&self.message))
    }

    /// Returns whether the client logs in again.
    pub fn needs_login(self) -> bool {
        use RequestError::{AuthOldRevision, InvalidAuthToken, UserEmpty};
        [UserEmpty, InvalidAuthToken, AuthOldRevision]
            .iter()
            .any(|it| self.is(it))
    }

    /// Returns whether the client opens another stream.
    pub fn reopens_stream(self) -> bool {
        self.has_code(Code::Unavailable) || self.has_code(Code::Internal)
    }

    /// etcd's errors have no identity on the wire other than their message.
    pub fn is(self, error: &RequestError) -> bool {
        self.message == error.message()
    }

    fn has_code(self, code: Code) -> bool {
        self.code == code as u8
    }
}

/// Returns whether the method, given by its name or its path, is sent again after any outage.
pub fn is_repeatable(method: &str) -> bool {
    let name = method.rsplit_once('/').map_or(method, |(_, name)| name);
    REPEATABLE.contains(&name)
}

/// Returns whether the client pauses after this many attempts. It first tries a majority.
pub fn pauses_after(attempts: usize, endpoints: usize) -> bool {
    attempts.is_multiple_of(endpoints / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_repeated_after_fewer_errors_than_a_read() {
        for (code, message, read, write) in [
            (
                Code::Unavailable,
                "etcdserver: request timed out",
                true,
                false,
            ),
            (Code::Unavailable, UNSENT[1], true, true),
            (Code::Unknown, UNSENT[1], false, false),
            (Code::DeadlineExceeded, "", true, true),
        ] {
            let code = code as u8;
            let failure = Failure { code, message };
            let retried = [true, false].map(|it| failure.is_retried(it, 3));
            assert_eq!(retried, [read, write], "{failure:?}");
        }
    }
}
