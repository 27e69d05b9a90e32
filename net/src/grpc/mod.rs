//! gRPC server and client stubs for all services of etcd's client API.
//!
//! The stubs are generated at build time from the descriptors of `quorate-proto` and use that
//! crate's message types. They contain no service logic or size limits. Servers set limits with
//! [`max_decoding_message_size`](etcdserverpb::kv_server::KvServer::max_decoding_message_size) and
//! [`max_encoding_message_size`](etcdserverpb::kv_server::KvServer::max_encoding_message_size).

mod codec;
pub mod compression;
pub mod deadline;
pub mod messages;
pub mod metadata;
pub mod txn;

pub use self::codec::{MessageCodec, MessageDecoder};
pub use self::generated::{etcdserverpb, v3electionpb, v3lockpb};

#[expect(
    unused_qualifications,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated"
)]
mod generated {
    /// The KV, Watch, Lease, Cluster, Maintenance and Auth services.
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }

    /// The lock service.
    pub mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }

    /// The election service.
    pub mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
}

/// The standard health service, `grpc.health.v1`.
pub mod health {
    pub use tonic_health::ServingStatus;
    pub use tonic_health::pb::health_check_response::ServingStatus as HealthStatus;
    pub use tonic_health::pb::health_client::HealthClient;
    pub use tonic_health::pb::health_server;
    pub use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
    pub use tonic_health::server::{HealthReporter, health_reporter};
}
