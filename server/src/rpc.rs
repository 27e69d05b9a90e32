//! A table of etcd's gRPC methods. For each method, the table gives its name, its streaming type,
//! the conditions under which a member accepts it, and the privileges that it requires.
//!
//! Admission control, authorization and metrics all consult this table. The handlers are in
//! `services`.

use std::sync::LazyLock;

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
const HEALTH: &str = "grpc.health.v1.Health";
const LOCK: &str = "v3lockpb.Lock";
const ELECTION: &str = "v3electionpb.Election";
/// Quorate's own service.
const DIAGNOSTICS: &str = "quorate.Diagnostics";

/// Defines [`Rpc`] from one row per method, which lists the fields of its [`RpcInfo`].
macro_rules! methods {
    ($($rpc:ident: $service:expr, $name:expr, $method_type:ident, $admission:ident,
       $access:ident, $request_type:expr;)*) => {
        /// A gRPC method of the etcd API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Rpc {
            $($rpc,)*
        }

        impl Rpc {
            /// All methods in declaration order.
            const ALL: [Self; [$($name),*].len()] = [$(Self::$rpc),*];

            const fn info(self) -> RpcInfo {
                match self {
                    $(Self::$rpc => RpcInfo {
                        service: $service,
                        name: $name,
                        method_type: MethodType::$method_type,
                        admission: Admission::$admission,
                        access: Access::$access,
                        request_type: $request_type,
                    },)*
                }
            }
        }
    };
}

// Columns: service, method name, streaming type, `Admission`, `Access`, and the `type` label in the
// request duration metric. The methods for which etcd reports gRPC metrics come first, in the order
// in which etcd lists them.
methods! {
    Range: KV, "Range", Unary, Learners, ByRules, Some("Range");
    RangeStream: KV, "RangeStream", ServerStream, Voters, ByRules, None;
    Put: KV, "Put", Unary, Voters, ByRules, Some("Put");
    DeleteRange: KV, "DeleteRange", Unary, Voters, ByRules, Some("DeleteRange");
    Txn: KV, "Txn", Unary, Voters, ByRules, Some("Txn");
    Compact: KV, "Compact", Unary, Voters, Admins, Some("Compaction");
    Watch: WATCH, "Watch", BidiStream, Voters, ByRules, None;
    LeaseGrant: LEASE, "LeaseGrant", Unary, Voters, Users, Some("LeaseGrant");
    LeaseRevoke: LEASE, "LeaseRevoke", Unary, Voters, Users, Some("LeaseRevoke");
    LeaseKeepAlive: LEASE, "LeaseKeepAlive", BidiStream, Voters, ByRules, None;
    LeaseTimeToLive: LEASE, "LeaseTimeToLive", Unary, Voters, Users, None;
    LeaseLeases: LEASE, "LeaseLeases", Unary, Voters, ByRules, None;
    MemberAdd: CLUSTER, "MemberAdd", Unary, Voters, Admins, None;
    MemberRemove: CLUSTER, "MemberRemove", Unary, Voters, Admins, None;
    MemberUpdate: CLUSTER, "MemberUpdate", Unary, Voters, Admins, None;
    MemberList: CLUSTER, "MemberList", Unary, Voters, Users, None;
    MemberPromote: CLUSTER, "MemberPromote", Unary, Voters, Admins, None;
    Alarm: MAINTENANCE, "Alarm", Unary, Voters, ByRules, Some("Alarm");
    Status: MAINTENANCE, "Status", Unary, Learners, Users, None;
    Defragment: MAINTENANCE, "Defragment", Unary, Voters, Admins, None;
    Hash: MAINTENANCE, "Hash", Unary, Voters, Admins, None;
    HashKv: MAINTENANCE, "HashKV", Unary, Voters, Admins, None;
    Snapshot: MAINTENANCE, "Snapshot", ServerStream, Learners, Admins, None;
    MoveLeader: MAINTENANCE, "MoveLeader", Unary, Voters, Admins, None;
    Downgrade: MAINTENANCE, "Downgrade", Unary, Voters, Admins, None;
    AuthEnable: AUTH, "AuthEnable", Unary, Voters, ByRules, None;
    AuthDisable: AUTH, "AuthDisable", Unary, Voters, ByRules, None;
    AuthStatus: AUTH, "AuthStatus", Unary, Voters, ByRules, None;
    Authenticate: AUTH, "Authenticate", Unary, Voters, Anyone, None;
    UserAdd: AUTH, "UserAdd", Unary, Voters, Admins, None;
    UserGet: AUTH, "UserGet", Unary, Voters, ByRules, None;
    UserList: AUTH, "UserList", Unary, Voters, ByRules, None;
    UserDelete: AUTH, "UserDelete", Unary, Voters, ByRules, None;
    UserChangePassword: AUTH, "UserChangePassword", Unary, Voters, Admins, None;
    UserGrantRole: AUTH, "UserGrantRole", Unary, Voters, ByRules, None;
    UserRevokeRole: AUTH, "UserRevokeRole", Unary, Voters, ByRules, None;
    RoleAdd: AUTH, "RoleAdd", Unary, Voters, ByRules, None;
    RoleGet: AUTH, "RoleGet", Unary, Voters, ByRules, None;
    RoleList: AUTH, "RoleList", Unary, Voters, ByRules, None;
    RoleDelete: AUTH, "RoleDelete", Unary, Voters, ByRules, None;
    RoleGrantPermission: AUTH, "RoleGrantPermission", Unary, Voters, ByRules, None;
    RoleRevokePermission: AUTH, "RoleRevokePermission", Unary, Voters, ByRules, None;
    HealthCheck: HEALTH, "Check", Unary, Voters, Anyone, None;
    HealthList: HEALTH, "List", Unary, Voters, Anyone, None;
    HealthWatch: HEALTH, "Watch", ServerStream, Voters, Anyone, None;
    Lock: LOCK, "Lock", Unary, Voters, ByRules, None;
    Unlock: LOCK, "Unlock", Unary, Voters, ByRules, None;
    Campaign: ELECTION, "Campaign", Unary, Voters, ByRules, None;
    Proclaim: ELECTION, "Proclaim", Unary, Voters, ByRules, None;
    Leader: ELECTION, "Leader", Unary, Voters, ByRules, None;
    Observe: ELECTION, "Observe", ServerStream, Voters, ByRules, None;
    Resign: ELECTION, "Resign", Unary, Voters, ByRules, None;
    PrefixLoad: DIAGNOSTICS, "PrefixLoad", Unary, Learners, Users, None;
    PrefixSpace: DIAGNOSTICS, "PrefixSpace", Unary, Learners, Users, None;
    MemberReport: DIAGNOSTICS, "Member", Unary, Learners, Users, None;
}

/// The static properties of a gRPC method.
#[derive(Clone, Copy, Debug)]
struct RpcInfo {
    /// The service name, including its protobuf package.
    service: &'static str,
    name: &'static str,
    method_type: MethodType,
    admission: Admission,
    access: Access,
    /// This method's `type` label in etcd's request duration metric, or `None` if etcd does not
    /// measure the method. etcd measures only certain reads and proposals.
    request_type: Option<&'static str>,
}

/// The streaming type of a gRPC method, which is the `grpc_type` label in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MethodType {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    ServerStream,
    /// A stream of requests and a stream of responses.
    BidiStream,
}

/// The conditions under which a member accepts an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Accepted only by a voter.
    Voters,
    /// Accepted by both voters and learners.
    Learners,
}

/// The privileges that an RPC requires while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// No authentication is required.
    Anyone,
    /// Any authenticated user may call the method.
    Users,
    /// The caller must have the `root` role.
    Admins,
    /// The required permissions depend on the request, and are checked when it is served or
    /// applied.
    ByRules,
}

impl Rpc {
    /// The number of methods for which etcd reports gRPC metrics. These methods come first in
    /// `ALL`.
    pub(crate) const METERED_COUNT: usize = 45;

    /// Looks up a method by its request path, such as `/etcdserverpb.KV/Put`.
    pub(crate) fn from_path(path: &str) -> Option<Self> {
        static PATHS: LazyLock<[String; Rpc::ALL.len()]> =
            LazyLock::new(|| Rpc::ALL.map(Rpc::path));
        // The most frequent methods come first, so a linear search is faster than hashing.
        PATHS
            .iter()
            .position(|known| known == path)
            .map(Self::from_index)
    }

    /// Returns the method's HTTP/2 request path.
    pub(crate) fn path(self) -> String {
        format!("/{}/{}", self.service(), self.name())
    }

    /// Returns the method's index in the gRPC metrics, or `None` if etcd has no metrics for this
    /// method.
    pub(crate) fn metrics_index(self) -> Option<usize> {
        let index = self as usize;
        (index < Self::METERED_COUNT).then_some(index)
    }

    /// Returns the method at `index` in declaration order.
    pub(crate) const fn from_index(index: usize) -> Self {
        Self::ALL[index]
    }

    /// Returns the service name, including its protobuf package.
    pub(crate) const fn service(self) -> &'static str {
        self.info().service
    }

    /// Returns the method name without its service.
    pub(crate) const fn name(self) -> &'static str {
        self.info().name
    }

    pub(crate) const fn method_type(self) -> MethodType {
        self.info().method_type
    }

    /// Returns the conditions under which a member accepts this RPC.
    pub(crate) fn admission(self) -> Admission {
        self.info().admission
    }

    /// Returns the privileges that this RPC requires.
    pub(crate) fn access(self) -> Access {
        self.info().access
    }

    /// Returns the `type` label in the request duration metric, or `None` if the method is not
    /// measured.
    pub(crate) fn request_type(self) -> Option<&'static str> {
        self.info().request_type
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::DescriptorPool;
    use prost_reflect::prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn table_matches_the_protobuf_definitions() {
        let files = FileDescriptorSet::decode(quorate_proto::FILE_DESCRIPTOR_SET);
        let files = files.unwrap();
        let pool = DescriptorPool::from_file_descriptor_set(files).unwrap();
        let mut defined = 0;
        for service in pool.services() {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                let rpc = Rpc::from_path(&path)
                    .unwrap_or_else(|| panic!("{path} is missing from the table"));
                let method_type = match (method.is_client_streaming(), method.is_server_streaming())
                {
                    (false, false) => MethodType::Unary,
                    (false, true) => MethodType::ServerStream,
                    (true, _) => MethodType::BidiStream,
                };
                assert_eq!(rpc.method_type(), method_type, "{path}");
                defined += 1;
            }
        }
        assert!(defined > 40, "only {defined} methods are defined");
    }

    #[test]
    fn index_and_path_round_trip() {
        for (index, rpc) in Rpc::ALL.into_iter().enumerate() {
            assert_eq!(rpc as usize, index, "{rpc:?}");
            assert_eq!(Rpc::from_path(&rpc.path()), Some(rpc));
        }
        assert_eq!(Rpc::from_path("/etcdserverpb.KV/Get"), None);
    }
}
