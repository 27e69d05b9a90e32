//! A table of etcd's gRPC methods and their properties: name, streaming type, admission and access.
//!
//! Admission control, authorization and metrics all consult this table. A new method is a new
//! variant of [`Rpc`], which does not compile until its row is filled in. The handlers are in
//! `services`.

use std::sync::LazyLock;

/// A gRPC method of the etcd API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rpc {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberList,
    MemberPromote,
    Alarm,
    Status,
    Defragment,
    Hash,
    HashKv,
    Snapshot,
    MoveLeader,
    Downgrade,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    Authenticate,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
    HealthCheck,
    HealthList,
    HealthWatch,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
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
    /// The `type` label in etcd's request duration metric, for the reads and proposals that etcd
    /// measures.
    request_type: Option<&'static str>,
}

/// The streaming type of a gRPC method, which is the `grpc_type` label in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodType {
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
    /// Accepted only by a voter that is not overloaded.
    Voters,
    /// Accepted by a voter or a learner that is not overloaded.
    Learners,
    /// Accepted by any member, even under overload.
    Always,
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
    /// All methods in declaration order. Those with gRPC metrics in etcd come first, in the order
    /// in which etcd reports them.
    const ALL: [Self; 52] = [
        Self::Range,
        Self::RangeStream,
        Self::Put,
        Self::DeleteRange,
        Self::Txn,
        Self::Compact,
        Self::Watch,
        Self::LeaseGrant,
        Self::LeaseRevoke,
        Self::LeaseKeepAlive,
        Self::LeaseTimeToLive,
        Self::LeaseLeases,
        Self::MemberAdd,
        Self::MemberRemove,
        Self::MemberUpdate,
        Self::MemberList,
        Self::MemberPromote,
        Self::Alarm,
        Self::Status,
        Self::Defragment,
        Self::Hash,
        Self::HashKv,
        Self::Snapshot,
        Self::MoveLeader,
        Self::Downgrade,
        Self::AuthEnable,
        Self::AuthDisable,
        Self::AuthStatus,
        Self::Authenticate,
        Self::UserAdd,
        Self::UserGet,
        Self::UserList,
        Self::UserDelete,
        Self::UserChangePassword,
        Self::UserGrantRole,
        Self::UserRevokeRole,
        Self::RoleAdd,
        Self::RoleGet,
        Self::RoleList,
        Self::RoleDelete,
        Self::RoleGrantPermission,
        Self::RoleRevokePermission,
        Self::HealthCheck,
        Self::HealthList,
        Self::HealthWatch,
        Self::Lock,
        Self::Unlock,
        Self::Campaign,
        Self::Proclaim,
        Self::Leader,
        Self::Observe,
        Self::Resign,
    ];

    /// The number of methods, at the start of `ALL`, for which etcd reports gRPC metrics.
    pub(crate) const METERED_COUNT: usize = 45;

    const fn info(self) -> RpcInfo {
        use Access::{Admins, Anyone, ByRules, Users};
        use Admission::{Always, Learners, Voters};
        use MethodType::{BidiStream, ServerStream, Unary};
        const KV: &str = "etcdserverpb.KV";
        const WATCH: &str = "etcdserverpb.Watch";
        const LEASE: &str = "etcdserverpb.Lease";
        const CLUSTER: &str = "etcdserverpb.Cluster";
        const MAINTENANCE: &str = "etcdserverpb.Maintenance";
        const AUTH: &str = "etcdserverpb.Auth";
        const HEALTH: &str = "grpc.health.v1.Health";
        const LOCK: &str = "v3lockpb.Lock";
        const ELECTION: &str = "v3electionpb.Election";
        let (service, name, method_type, admission, access, request_type) = match self {
            Self::Range => (KV, "Range", Unary, Learners, ByRules, Some("Range")),
            Self::RangeStream => (KV, "RangeStream", ServerStream, Voters, ByRules, None),
            Self::Put => (KV, "Put", Unary, Voters, ByRules, Some("Put")),
            Self::DeleteRange => (
                KV,
                "DeleteRange",
                Unary,
                Voters,
                ByRules,
                Some("DeleteRange"),
            ),
            Self::Txn => (KV, "Txn", Unary, Voters, ByRules, Some("Txn")),
            Self::Compact => (KV, "Compact", Unary, Voters, Admins, Some("Compaction")),
            Self::Watch => (WATCH, "Watch", BidiStream, Voters, ByRules, None),
            Self::LeaseGrant => (
                LEASE,
                "LeaseGrant",
                Unary,
                Voters,
                Users,
                Some("LeaseGrant"),
            ),
            Self::LeaseRevoke => (
                LEASE,
                "LeaseRevoke",
                Unary,
                Voters,
                Users,
                Some("LeaseRevoke"),
            ),
            Self::LeaseKeepAlive => (LEASE, "LeaseKeepAlive", BidiStream, Voters, ByRules, None),
            Self::LeaseTimeToLive => (LEASE, "LeaseTimeToLive", Unary, Voters, Users, None),
            Self::LeaseLeases => (LEASE, "LeaseLeases", Unary, Voters, ByRules, None),
            Self::MemberAdd => (CLUSTER, "MemberAdd", Unary, Voters, Admins, None),
            Self::MemberRemove => (CLUSTER, "MemberRemove", Unary, Voters, Admins, None),
            Self::MemberUpdate => (CLUSTER, "MemberUpdate", Unary, Voters, Admins, None),
            Self::MemberList => (CLUSTER, "MemberList", Unary, Voters, Users, None),
            Self::MemberPromote => (CLUSTER, "MemberPromote", Unary, Voters, Admins, None),
            Self::Alarm => (MAINTENANCE, "Alarm", Unary, Voters, ByRules, Some("Alarm")),
            Self::Status => (MAINTENANCE, "Status", Unary, Always, Users, None),
            Self::Defragment => (MAINTENANCE, "Defragment", Unary, Voters, Admins, None),
            Self::Hash => (MAINTENANCE, "Hash", Unary, Voters, Admins, None),
            Self::HashKv => (MAINTENANCE, "HashKV", Unary, Voters, Admins, None),
            Self::Snapshot => (
                MAINTENANCE,
                "Snapshot",
                ServerStream,
                Learners,
                Admins,
                None,
            ),
            Self::MoveLeader => (MAINTENANCE, "MoveLeader", Unary, Voters, Admins, None),
            Self::Downgrade => (MAINTENANCE, "Downgrade", Unary, Voters, Admins, None),
            Self::AuthEnable => (AUTH, "AuthEnable", Unary, Voters, ByRules, None),
            Self::AuthDisable => (AUTH, "AuthDisable", Unary, Voters, ByRules, None),
            Self::AuthStatus => (AUTH, "AuthStatus", Unary, Voters, ByRules, None),
            Self::Authenticate => (AUTH, "Authenticate", Unary, Voters, Anyone, None),
            Self::UserAdd => (AUTH, "UserAdd", Unary, Voters, Admins, None),
            Self::UserGet => (AUTH, "UserGet", Unary, Voters, ByRules, None),
            Self::UserList => (AUTH, "UserList", Unary, Voters, ByRules, None),
            Self::UserDelete => (AUTH, "UserDelete", Unary, Voters, ByRules, None),
            Self::UserChangePassword => (AUTH, "UserChangePassword", Unary, Voters, Admins, None),
            Self::UserGrantRole => (AUTH, "UserGrantRole", Unary, Voters, ByRules, None),
            Self::UserRevokeRole => (AUTH, "UserRevokeRole", Unary, Voters, ByRules, None),
            Self::RoleAdd => (AUTH, "RoleAdd", Unary, Voters, ByRules, None),
            Self::RoleGet => (AUTH, "RoleGet", Unary, Voters, ByRules, None),
            Self::RoleList => (AUTH, "RoleList", Unary, Voters, ByRules, None),
            Self::RoleDelete => (AUTH, "RoleDelete", Unary, Voters, ByRules, None),
            Self::RoleGrantPermission => {
                (AUTH, "RoleGrantPermission", Unary, Voters, ByRules, None)
            }
            Self::RoleRevokePermission => {
                (AUTH, "RoleRevokePermission", Unary, Voters, ByRules, None)
            }
            Self::HealthCheck => (HEALTH, "Check", Unary, Voters, Anyone, None),
            Self::HealthList => (HEALTH, "List", Unary, Voters, Anyone, None),
            Self::HealthWatch => (HEALTH, "Watch", ServerStream, Voters, Anyone, None),
            Self::Lock => (LOCK, "Lock", Unary, Voters, ByRules, None),
            Self::Unlock => (LOCK, "Unlock", Unary, Voters, ByRules, None),
            Self::Campaign => (ELECTION, "Campaign", Unary, Voters, ByRules, None),
            Self::Proclaim => (ELECTION, "Proclaim", Unary, Voters, ByRules, None),
            Self::Leader => (ELECTION, "Leader", Unary, Voters, ByRules, None),
            Self::Observe => (ELECTION, "Observe", ServerStream, Voters, ByRules, None),
            Self::Resign => (ELECTION, "Resign", Unary, Voters, ByRules, None),
        };
        RpcInfo {
            service,
            name,
            method_type,
            admission,
            access,
            request_type,
        }
    }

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

    /// Returns the method's index in the gRPC metrics, or `None` if etcd reports none for it.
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
