//! The requests of the authorization matrix, a test that sends every request as every kind of
//! caller. Each request is one row of the matrix. Every RPC has at least one row. An RPC has
//! several rows if its result depends on which keys it accesses.
//!
//! The test users' roles cover the key prefix `k/`. Only root may access `x/`.

use prost::Message;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::v3electionpb as election;
use quorate_proto::v3lockpb as lock;

use crate::requests::{
    self, authenticate, lease_grant, operation, password, password_reset, range, role_add,
    user_add, user_grant, watch,
};

/// The lease ID for all requests that need a lease. [`Row::with_lease`] adds a setup call that
/// grants this lease.
const LEASE: i64 = 700;
/// An ID that matches no member and no lease.
const UNKNOWN_ID: i64 = 4711;

/// A gRPC method and its encoded request.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The method, such as `KV/Range`. Services outside `etcdserverpb` include their package name.
    pub(super) method: &'static str,
    pub(super) message: Vec<u8>,
}

/// One row of the authorization test's results table. The test sends the row's request once with
/// each kind of credentials. The row also lists the setup and cleanup calls for that request.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) call: Call,
    /// A label that distinguishes rows of the same method.
    pub(super) case: &'static str,
    /// Setup calls, made as root. They must succeed.
    pub(super) before: Vec<Call>,
    /// Cleanup calls, made as root. They run whether `call` succeeded or failed.
    pub(super) after: Vec<Call>,
}

impl Row {
    fn before(mut self, call: Call) -> Self {
        self.before.push(call);
        self
    }

    fn after(mut self, call: Call) -> Self {
        self.after.push(call);
        self
    }

    /// Adds a setup call that grants [`LEASE`], and a cleanup call that revokes it. If `key` is not
    /// empty, also adds a setup call that attaches `key` to the lease.
    fn with_lease(self, key: &str) -> Self {
        let leased_row = self
            .before(call("Lease/LeaseGrant", lease_grant(LEASE)))
            .after(call("Lease/LeaseRevoke", lease_revoke(LEASE)));
        if key.is_empty() {
            return leased_row;
        }
        leased_row.before(call(
            "KV/Put",
            pb::PutRequest {
                lease: LEASE,
                ..put_request(key)
            },
        ))
    }
}

/// Encodes a call. `message` must be the request type of `method`.
pub(super) fn call(method: &'static str, message: impl Message) -> Call {
    Call {
        method,
        message: message.encode_to_vec(),
    }
}

fn row(method: &'static str, case: &'static str, message: impl Message) -> Row {
    Row {
        call: call(method, message),
        case,
        before: Vec::new(),
        after: Vec::new(),
    }
}

fn put_request(key: &str) -> pb::PutRequest {
    requests::put(key, "v")
}

fn lease_revoke(id: i64) -> pb::LeaseRevokeRequest {
    pb::LeaseRevokeRequest { id }
}

/// Builds a request that grants `role` the permission `kind` on the prefix `k/`.
fn role_grant(role: &str, kind: Type) -> pb::AuthRoleGrantPermissionRequest {
    requests::role_grant(role, kind, "k/", "k0")
}

/// Returns the calls that create the initial keys, roles and users.
pub(super) fn fixtures() -> Vec<Call> {
    let mut calls = vec![
        call("KV/Put", put_request("k/a")),
        call("KV/Put", put_request("x/a")),
        call("Auth/RoleAdd", role_add("keeper")),
        call("Auth/RoleAdd", role_add("viewer")),
    ];
    for (role, kind) in [("keeper", Type::Readwrite), ("viewer", Type::Read)] {
        calls.push(call("Auth/RoleGrantPermission", role_grant(role, kind)));
    }
    for (user, role) in [
        ("root", "root"),
        ("alice", "keeper"),
        ("reader", "viewer"),
        ("outsider", ""),
    ] {
        calls.push(call("Auth/UserAdd", user_add(user)));
        if !role.is_empty() {
            calls.push(call("Auth/UserGrantRole", user_grant(user, role)));
        }
    }
    calls
}

/// Returns the requests that the authorization test sends, one per row of its results table. The
/// order matches that of `table.txt`, which holds etcd's results.
pub(super) fn rows() -> Vec<Row> {
    let groups = [
        reads,
        writes,
        transactions,
        leases,
        cluster,
        maintenance,
        users,
        roles,
        concurrency,
    ];
    groups.into_iter().flat_map(|group| group()).collect()
}

fn reads() -> Vec<Row> {
    let serializable = pb::RangeRequest {
        serializable: true,
        ..requests::get("x/a")
    };
    let count = pb::RangeRequest {
        count_only: true,
        ..requests::get("x/a")
    };
    let compaction = pb::CompactionRequest {
        revision: 1 << 40,
        physical: false,
    };
    vec![
        row("KV/Range", "k/a", requests::get("k/a")),
        row("KV/Range", "all of k/", range("k/", "k0")),
        row("KV/Range", "beyond k/", range("k/", "x0")),
        row("KV/Range", "x/a", requests::get("x/a")),
        row("KV/Range", "x/a, serializable", serializable),
        row("KV/Range", "x/a, only its count", count),
        row("KV/Range", "everything", range("\0", "\0")),
        row("KV/Range", "no key", requests::get("")),
        row("KV/RangeStream", "k/a", requests::get("k/a")),
        row("KV/RangeStream", "x/a", requests::get("x/a")),
        row("Watch/Watch", "k/a", watch("k/a", "", 0)),
        row("Watch/Watch", "beyond k/", watch("k/", "x0", 0)),
        row("Watch/Watch", "x/a", watch("x/a", "", 0)),
        row("KV/Compact", "a revision to come", compaction),
    ]
}

fn writes() -> Vec<Row> {
    let prev = |key: &str| pb::PutRequest {
        prev_kv: true,
        ..put_request(key)
    };
    let leased = || pb::PutRequest {
        lease: LEASE,
        ..put_request("k/a")
    };
    let delete = |key: &str, end: &str, prev_kv| pb::DeleteRangeRequest {
        prev_kv,
        ..requests::delete(key, end)
    };
    vec![
        row("KV/Put", "k/a", put_request("k/a")),
        row("KV/Put", "k/a, with what it was", prev("k/a")),
        row("KV/Put", "x/a", put_request("x/a")),
        row("KV/Put", "k/a, to a lease with no key", leased()).with_lease(""),
        row("KV/Put", "k/a, to a lease with k/b", leased()).with_lease("k/b"),
        row("KV/Put", "k/a, to a lease with x/b", leased()).with_lease("x/b"),
        row("KV/Put", "no key", put_request("")),
        row("KV/DeleteRange", "k/z", delete("k/z", "", false)),
        row(
            "KV/DeleteRange",
            "k/z, with what it was",
            delete("k/z", "", true),
        ),
        row("KV/DeleteRange", "x/z", delete("x/z", "", false)),
        row("KV/DeleteRange", "beyond k/", delete("k/y", "l", false)),
    ]
}

fn transactions() -> Vec<Row> {
    let put = |key: &str| Operation::RequestPut(put_request(key));
    let get = |key: &str| Operation::RequestRange(requests::get(key));
    let txn = |compared: &str, success: Operation, failure: Operation| pb::TxnRequest {
        compare: vec![pb::Compare {
            key: compared.to_owned().into(),
            ..pb::Compare::default()
        }],
        success: vec![operation(success)],
        failure: vec![operation(failure)],
    };
    let nested = |key: &str| Operation::RequestTxn(txn("k/a", get("k/a"), put(key)));
    let txn_row =
        |case, compared, success, failure| row("KV/Txn", case, txn(compared, success, failure));
    vec![
        row("KV/Txn", "nothing", pb::TxnRequest::default()),
        txn_row("reads k/", "k/a", get("k/a"), get("k/b")),
        txn_row("writes k/", "k/a", put("k/c"), put("k/c")),
        txn_row("compares x/", "x/a", get("k/a"), get("k/a")),
        txn_row("would read x/", "k/a", get("x/a"), get("k/a")),
        txn_row("would write x/", "k/a", put("x/a"), put("k/c")),
        txn_row("might write x/", "k/a", get("k/a"), put("x/a")),
        txn_row("writes k/, nested", "k/a", get("k/a"), nested("k/c")),
        txn_row("writes x/, nested", "k/a", get("k/a"), nested("x/c")),
    ]
}

fn leases() -> Vec<Row> {
    let renew = |id| pb::LeaseKeepAliveRequest { id };
    let time_to_live = |id, keys| pb::LeaseTimeToLiveRequest { id, keys };
    let ttl_row = |case, id, keys| row("Lease/LeaseTimeToLive", case, time_to_live(id, keys));
    let all = pb::LeaseLeasesRequest {};
    vec![
        row("Lease/LeaseGrant", "", lease_grant(LEASE))
            .after(call("Lease/LeaseRevoke", lease_revoke(LEASE))),
        row("Lease/LeaseRevoke", "no key", lease_revoke(LEASE)).with_lease(""),
        row("Lease/LeaseRevoke", "with k/b", lease_revoke(LEASE)).with_lease("k/b"),
        row("Lease/LeaseRevoke", "with x/b", lease_revoke(LEASE)).with_lease("x/b"),
        row("Lease/LeaseRevoke", "unknown", lease_revoke(UNKNOWN_ID)),
        row("Lease/LeaseKeepAlive", "no key", renew(LEASE)).with_lease(""),
        row("Lease/LeaseKeepAlive", "with k/b", renew(LEASE)).with_lease("k/b"),
        row("Lease/LeaseKeepAlive", "with x/b", renew(LEASE)).with_lease("x/b"),
        row("Lease/LeaseKeepAlive", "unknown", renew(UNKNOWN_ID)),
        ttl_row("with x/b", LEASE, false).with_lease("x/b"),
        ttl_row("keys k/b", LEASE, true).with_lease("k/b"),
        ttl_row("keys x/b", LEASE, true).with_lease("x/b"),
        ttl_row("unknown", UNKNOWN_ID, false),
        ttl_row("keys, unknown", UNKNOWN_ID, true),
        row("Lease/LeaseLeases", "none", all),
        row("Lease/LeaseLeases", "one with k/b", all).with_lease("k/b"),
        row("Lease/LeaseLeases", "one with x/b", all).with_lease("x/b"),
    ]
}

fn cluster() -> Vec<Row> {
    let id = UNKNOWN_ID.unsigned_abs();
    let list = |linearizable| pb::MemberListRequest { linearizable };
    let add = |url: &str| pb::MemberAddRequest {
        peer_urls: vec![url.to_owned()],
        is_learner: true,
    };
    let update = pb::MemberUpdateRequest {
        id,
        peer_urls: vec!["http://127.0.0.1:1".to_owned()],
    };
    let remove = pb::MemberRemoveRequest { id };
    let promote = pb::MemberPromoteRequest { id };
    vec![
        row("Cluster/MemberList", "", list(false)),
        row("Cluster/MemberList", "linearizable", list(true)),
        row("Cluster/MemberAdd", "no URL", add("nowhere")),
        row("Cluster/MemberRemove", "unknown", remove),
        row("Cluster/MemberUpdate", "unknown", update),
        row("Cluster/MemberPromote", "unknown", promote),
    ]
}

fn maintenance() -> Vec<Row> {
    use pb::alarm_request::AlarmAction;
    use pb::downgrade_request::DowngradeAction;
    let alarm = |action: AlarmAction| pb::AlarmRequest {
        action: action as i32,
        member_id: UNKNOWN_ID.unsigned_abs(),
        alarm: pb::AlarmType::Nospace as i32,
    };
    let downgrade = |action: DowngradeAction, version: &str| pb::DowngradeRequest {
        action: action as i32,
        version: version.to_owned(),
    };
    let downgrade_row =
        |case, action, version| row("Maintenance/Downgrade", case, downgrade(action, version));
    let target_id = UNKNOWN_ID.unsigned_abs();
    let disarm = || call("Maintenance/Alarm", alarm(AlarmAction::Deactivate));
    vec![
        row("Maintenance/Alarm", "get", alarm(AlarmAction::Get)),
        row("Maintenance/Alarm", "raise", alarm(AlarmAction::Activate)).after(disarm()),
        row("Maintenance/Alarm", "clear", alarm(AlarmAction::Deactivate)),
        row("Maintenance/Status", "", pb::StatusRequest {}),
        row("Maintenance/Defragment", "", pb::DefragmentRequest {}),
        row("Maintenance/Hash", "", pb::HashRequest {}),
        row("Maintenance/HashKV", "", pb::HashKvRequest::default()),
        row("Maintenance/Snapshot", "", pb::SnapshotRequest {}),
        row(
            "Maintenance/MoveLeader",
            "unknown",
            pb::MoveLeaderRequest { target_id },
        ),
        downgrade_row("validate 3.6", DowngradeAction::Validate, "3.6"),
        downgrade_row("enable 3.0", DowngradeAction::Enable, "3.0"),
        downgrade_row("cancel", DowngradeAction::Cancel, ""),
        row("grpc.health.v1.Health/Check", "", ()),
    ]
}

fn users() -> Vec<Row> {
    let get = |name: &str| pb::AuthUserGetRequest { name: name.into() };
    let delete = |name: &str| pb::AuthUserDeleteRequest { name: name.into() };
    let no_password = pb::AuthUserAddRequest {
        name: "guest".into(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    let revoke = |name: &str, role: &str| pb::AuthUserRevokeRoleRequest {
        name: name.into(),
        role: role.into(),
    };
    let login = |case, name, password| row("Auth/Authenticate", case, authenticate(name, password));
    let alice_password = password("alice");
    let grant_row = |case, user, role| row("Auth/UserGrantRole", case, user_grant(user, role));
    let revoke_row = |case, user, role| row("Auth/UserRevokeRole", case, revoke(user, role));
    let add_guest = || call("Auth/UserAdd", user_add("guest"));
    let delete_guest = || call("Auth/UserDelete", delete("guest"));
    vec![
        row("Auth/AuthStatus", "", pb::AuthStatusRequest {}),
        row("Auth/AuthEnable", "", pb::AuthEnableRequest {}),
        row("Auth/AuthDisable", "", pb::AuthDisableRequest {}),
        login("right", "alice", &alice_password),
        login("wrong", "alice", "wrong"),
        login("unknown", "nobody", "p"),
        login("no name", "", "p"),
        row("Auth/UserAdd", "guest", user_add("guest")).after(delete_guest()),
        row("Auth/UserAdd", "there is one", user_add("alice")),
        row("Auth/UserAdd", "no name", user_add("")),
        row("Auth/UserAdd", "no password", no_password).after(delete_guest()),
        row("Auth/UserGet", "alice", get("alice")),
        row("Auth/UserGet", "outsider", get("outsider")),
        row("Auth/UserGet", "unknown", get("nobody")),
        row("Auth/UserList", "", pb::AuthUserListRequest {}),
        row("Auth/UserDelete", "guest", delete("guest"))
            .before(add_guest())
            .after(delete_guest()),
        row("Auth/UserDelete", "unknown", delete("nobody")),
        row("Auth/UserChangePassword", "alice", password_reset("alice")),
        row(
            "Auth/UserChangePassword",
            "unknown",
            password_reset("nobody"),
        ),
        grant_row("guest", "guest", "viewer")
            .before(add_guest())
            .after(delete_guest()),
        grant_row("unknown role", "alice", "none"),
        grant_row("unknown user", "nobody", "viewer"),
        revoke_row("not granted", "alice", "viewer"),
        revoke_row("unknown user", "nobody", "viewer"),
    ]
}

fn roles() -> Vec<Row> {
    let get = |role: &str| pb::AuthRoleGetRequest { role: role.into() };
    let delete = |role: &str| pb::AuthRoleDeleteRequest { role: role.into() };
    let revoke = |role: &str, key: &str| pb::AuthRoleRevokePermissionRequest {
        role: role.into(),
        key: key.to_owned().into(),
        range_end: "k0".into(),
    };
    let grant_row =
        |case, role, kind| row("Auth/RoleGrantPermission", case, role_grant(role, kind));
    let revoke_row = |case, role, key| row("Auth/RoleRevokePermission", case, revoke(role, key));
    let add_guild = || call("Auth/RoleAdd", role_add("guild"));
    let delete_guild = || call("Auth/RoleDelete", delete("guild"));
    let granted = || call("Auth/RoleGrantPermission", role_grant("guild", Type::Read));
    vec![
        row("Auth/RoleAdd", "guild", role_add("guild")).after(delete_guild()),
        row("Auth/RoleAdd", "there is one", role_add("keeper")),
        row("Auth/RoleAdd", "no name", role_add("")),
        row("Auth/RoleGet", "keeper", get("keeper")),
        row("Auth/RoleGet", "viewer", get("viewer")),
        row("Auth/RoleGet", "unknown", get("none")),
        row("Auth/RoleList", "", pb::AuthRoleListRequest {}),
        row("Auth/RoleDelete", "guild", delete("guild"))
            .before(add_guild())
            .after(delete_guild()),
        row("Auth/RoleDelete", "unknown", delete("none")),
        grant_row("guild", "guild", Type::Write)
            .before(add_guild())
            .after(delete_guild()),
        grant_row("unknown role", "none", Type::Read),
        row(
            "Auth/RoleGrantPermission",
            "nothing",
            pb::AuthRoleGrantPermissionRequest {
                name: "keeper".into(),
                perm: None,
            },
        ),
        revoke_row("guild", "guild", "k/")
            .before(add_guild())
            .before(granted())
            .after(delete_guild()),
        revoke_row("not granted", "keeper", "z/"),
        revoke_row("unknown role", "none", "k/"),
    ]
}

fn concurrency() -> Vec<Row> {
    let acquire = |name: &str, lease| lock::LockRequest {
        name: name.to_owned().into(),
        lease,
    };
    let release = |key: &str| lock::UnlockRequest {
        key: key.to_owned().into(),
    };
    let campaign = |name: &str, lease| election::CampaignRequest {
        name: name.to_owned().into(),
        lease,
        value: "v".into(),
    };
    let key = |name: &str| {
        Some(election::LeaderKey {
            name: name.to_owned().into(),
            key: format!("{name}/1").into(),
            rev: 1,
            lease: LEASE,
        })
    };
    let leader = |name: &str| election::LeaderRequest {
        name: name.to_owned().into(),
    };
    let proclaim = |name: &str| election::ProclaimRequest {
        leader: key(name),
        value: "v".into(),
    };
    let resign = |name: &str| election::ResignRequest { leader: key(name) };
    let clear = |name: &str| {
        let delete = requests::delete(&format!("{name}/"), &format!("{name}0"));
        call("KV/DeleteRange", delete)
    };
    let with_leader = |method, prefix: &'static str| {
        let name = format!("{prefix}race");
        row(method, prefix, leader(&name))
            .before(call("KV/Put", put_request(&format!("{name}/1"))))
            .after(clear(&name))
    };
    let campaign_row = |case, name, lease| {
        row(
            "v3electionpb.Election/Campaign",
            case,
            campaign(name, lease),
        )
    };
    let (lock_lock, lock_unlock) = ("v3lockpb.Lock/Lock", "v3lockpb.Lock/Unlock");
    vec![
        row(lock_lock, "k/", acquire("k/lock", LEASE)).with_lease(""),
        row(lock_lock, "x/", acquire("x/lock", LEASE)).with_lease(""),
        row(lock_lock, "k/, no lease", acquire("k/lock", 0)).after(clear("k/lock")),
        row(
            lock_lock,
            "k/, unknown lease",
            acquire("k/lock", UNKNOWN_ID),
        ),
        row(lock_unlock, "k/", release("k/lock/1")),
        row(lock_unlock, "x/", release("x/lock/1")),
        campaign_row("k/", "k/race", LEASE).with_lease(""),
        campaign_row("x/", "x/race", LEASE).with_lease(""),
        campaign_row("k/, no lease", "k/race", 0).after(clear("k/race")),
        row("v3electionpb.Election/Proclaim", "k/", proclaim("k/race")),
        row("v3electionpb.Election/Proclaim", "x/", proclaim("x/race")),
        row("v3electionpb.Election/Leader", "k/, none", leader("k/race")),
        with_leader("v3electionpb.Election/Leader", "k/"),
        with_leader("v3electionpb.Election/Leader", "x/"),
        with_leader("v3electionpb.Election/Observe", "k/"),
        with_leader("v3electionpb.Election/Observe", "x/"),
        row("v3electionpb.Election/Resign", "k/", resign("k/race")),
        row("v3electionpb.Election/Resign", "x/", resign("x/race")),
    ]
}
