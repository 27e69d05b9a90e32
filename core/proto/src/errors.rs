//! etcd's error texts. Clients and peers match them literally, so they are part of the protocol.
#![expect(missing_docs, reason = "each constant is its own text")]

/// The start of every text in etcd's `rpctypes` package.
pub const PREFIX: &str = "etcdserver: ";

/// Returns `text` as etcd reports it to peers and in offline tools.
pub fn without_prefix(text: &str) -> &str {
    text.strip_prefix(PREFIX).unwrap_or(text)
}

// `rpctypes` in etcd 3.7. The core's `RequestError` gives the cause and the gRPC code of each.
pub const EMPTY_KEY: &str = "etcdserver: key is not provided";
pub const KEY_NOT_FOUND: &str = "etcdserver: key not found";
pub const VALUE_PROVIDED: &str = "etcdserver: value is provided";
pub const LEASE_PROVIDED: &str = "etcdserver: lease is provided";
pub const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
pub const DUPLICATE_KEY: &str = "etcdserver: duplicate key given in txn request";
pub const INVALID_CLIENT_API_VERSION: &str = "etcdserver: invalid client api version";
pub const INVALID_SORT_OPTION: &str = "etcdserver: invalid sort option";
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const FUTURE_REV: &str = "etcdserver: mvcc: required revision is a future revision";
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
pub const LEASE_EXIST: &str = "etcdserver: lease already exists";
pub const LEASE_TTL_TOO_LARGE: &str = "etcdserver: too large lease TTL";
pub const WATCH_CANCELED: &str = "etcdserver: watch canceled";
pub const MEMBER_EXIST: &str = "etcdserver: member ID already exist";
pub const PEER_URL_EXIST: &str = "etcdserver: Peer URLs already exists";
pub const MEMBER_NOT_ENOUGH_STARTED: &str = "etcdserver: re-configuration failed due to not enough started members";
pub const MEMBER_BAD_URLS: &str = "etcdserver: given member URLs are invalid";
pub const MEMBER_NOT_FOUND: &str = "etcdserver: member not found";
pub const MEMBER_NOT_LEARNER: &str = "etcdserver: can only promote a learner member";
pub const LEARNER_NOT_READY: &str = "etcdserver: can only promote a learner member which is in sync with leader";
pub const TOO_MANY_LEARNERS: &str = "etcdserver: too many learner members in cluster";
pub const CLUSTER_ID_MISMATCH: &str = "etcdserver: cluster ID mismatch";
pub const REQUEST_TOO_LARGE: &str = "etcdserver: request is too large";
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
pub const ROOT_USER_NOT_EXIST: &str = "etcdserver: root user does not exist";
pub const ROOT_ROLE_NOT_EXIST: &str = "etcdserver: root user does not have root role";
pub const USER_ALREADY_EXIST: &str = "etcdserver: user name already exists";
pub const USER_EMPTY: &str = "etcdserver: user name is empty";
pub const USER_NOT_FOUND: &str = "etcdserver: user name not found";
pub const ROLE_ALREADY_EXIST: &str = "etcdserver: role name already exists";
pub const ROLE_NOT_FOUND: &str = "etcdserver: role name not found";
pub const ROLE_EMPTY: &str = "etcdserver: role name is empty";
pub const AUTH_FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";
pub const PERMISSION_NOT_GIVEN: &str = "etcdserver: permission not given";
pub const PERMISSION_DENIED: &str = "etcdserver: permission denied";
pub const ROLE_NOT_GRANTED: &str = "etcdserver: role is not granted to the user";
pub const PERMISSION_NOT_GRANTED: &str = "etcdserver: permission is not granted to the role";
pub const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
pub const INVALID_AUTH_TOKEN: &str = "etcdserver: invalid auth token";
pub const INVALID_AUTH_MGMT: &str = "etcdserver: invalid auth management";
pub const AUTH_OLD_REVISION: &str = "etcdserver: revision of auth store is old";
pub const NO_LEADER: &str = "etcdserver: no leader";
pub const NOT_LEADER: &str = "etcdserver: not leader";
pub const LEADER_CHANGED: &str = "etcdserver: leader changed";
pub const NOT_CAPABLE: &str = "etcdserver: not capable";
pub const STOPPED: &str = "etcdserver: server stopped";
pub const TIMEOUT: &str = "etcdserver: request timed out";
pub const TIMEOUT_DUE_TO_LEADER_FAIL: &str = "etcdserver: request timed out, possibly due to previous leader failure";
pub const TIMEOUT_DUE_TO_CONNECTION_LOST: &str = "etcdserver: request timed out, possibly due to connection lost";
pub const TIMEOUT_WAIT_APPLIED_INDEX: &str = "etcdserver: request timed out, waiting for the applied index took too long";
pub const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
pub const CORRUPT: &str = "etcdserver: corrupt cluster";
pub const NOT_SUPPORTED_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
pub const BAD_LEADER_TRANSFEREE: &str = "etcdserver: bad leader transferee";
pub const WRONG_DOWNGRADE_VERSION_FORMAT: &str = "etcdserver: wrong downgrade target version format";
pub const INVALID_DOWNGRADE_TARGET_VERSION: &str = "etcdserver: invalid downgrade target version";
pub const CLUSTER_VERSION_UNAVAILABLE: &str = "etcdserver: cluster version not found during downgrade";
pub const DOWNGRADE_IN_PROCESS: &str = "etcdserver: cluster has a downgrade job in progress";
pub const NO_INFLIGHT_DOWNGRADE: &str = "etcdserver: no inflight downgrade job";
pub const CANCELED: &str = "etcdserver: request canceled";
pub const DEADLINE_EXCEEDED: &str = "etcdserver: context deadline exceeded";

// Texts from etcd's other packages.
pub const TIMEOUT_LEADER_TRANSFER: &str = "etcdserver: request timed out, leader transfer took too long";
pub const UNKNOWN_METHOD: &str = "etcdserver: unknown method";
pub const NO_PASSWORD_USER: &str = "auth: authentication failed, password was given for no password user";
pub const EMPTY_WATCH_RANGE: &str = "mvcc: watcher range is empty";
pub const DUPLICATE_WATCH_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
pub const ELECTION_NO_LEADER: &str = "election: no leader";
pub const ELECTION_NOT_LEADER: &str = "election: not leader";
pub const PEER_CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";
