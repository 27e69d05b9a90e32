//! Integration tests that run real `quorate` processes, alone and in clusters, and drive them
//! through gRPC and signals.

mod auth;
mod auth_table;
mod availability;
mod client_metrics;
mod client_security;
mod closed_watches;
mod concurrency;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod consensus_thread;
mod consumers;
mod corruption;
mod deadlines;
mod diagnostics;
mod directories;
mod discovery;
mod disk_space;
mod downgrade;
mod embedded;
mod file_backed_values;
mod file_descriptors;
mod force_new_cluster;
mod format_compatibility;
mod gateway;
mod grpc_proxy;
mod grpc_proxy_freshness;
mod grpc_proxy_limits;
mod hash;
mod headers;
mod health;
mod http_endpoints;
mod large_requests;
mod listeners;
mod logs;
mod membership_changes;
mod memory_limit;
mod metrics;
mod monitoring;
mod new_token;
mod one_member;
mod operating_system;
mod peer_identity;
mod peer_security;
mod profiles;
mod proxy;
mod quota;
mod raft_entries;
mod rejoin;
mod replace_all;
mod required_auth;
mod rust_client;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod seccomp;
mod signals;
mod slow_disk;
mod slow_readers;
mod snapshots;
mod sockets;
mod srv;
mod stalls;
mod startup;
mod three_members;
mod tls_ports;
mod traces;
mod unusual_clients;
mod v2_data;
mod watches;
mod websockets;

/// Asserts that a call failed with the given status code and message.
#[track_caller]
fn assert_rejected<T>(result: Result<T, tonic::Status>, expected: (tonic::Code, &str)) {
    let status = result.map(drop).unwrap_err();
    assert_eq!((status.code(), status.message()), expected);
}

/// Compacts up to `revision`, and waits until the old revisions are removed.
async fn compact(member: &quorate_testkit::Member, revision: i64) {
    let request = quorate_testkit::requests::physical_compaction(revision);
    member.kv().compact(request).await.unwrap();
}
