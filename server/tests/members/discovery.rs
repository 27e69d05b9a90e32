//! Tests of v3 discovery, in which new members find each other through a token in an existing
//! cluster.

use quorate_testkit::{CertificateAuthority, Cluster, Member, assert_contains, free_address};

use crate::membership_changes::{member_ids, put};

async fn set_cluster_size(service: &Member, token: &str, size: &str) {
    let key = format!("/_etcd/registry/{token}/_config/size");
    service.put(&key, size).await;
}

/// Configures a member that finds its peers through the discovery `token`. `service` is the
/// separate etcd server that acts as the discovery service.
fn discovering(service: &Member, number: usize, token: &str) -> Member {
    Member::temporary(number)
        .with_args(&["--initial-cluster=", "--discovery-token", token])
        .with_flag("--discovery-endpoints", service.client_address())
}

#[tokio::test]
async fn members_bootstrap_through_a_token_until_the_cluster_is_full() {
    let service = Member::single().started();
    set_cluster_size(&service, "t1", "3").await;
    let mut members = Cluster::from_members((0..3).map(|n| discovering(&service, n, "t1")));
    // Send SIGTERM to a member that is still waiting for its peers. The member must exit, and must
    // keep its identity when it is restarted.
    members[1].launch();
    members[1].wait_for_log("waiting for peers from discovery service");
    members[1].terminate();
    members.start();
    put(&members[0], "key").await;
    let ids = member_ids(&members[0]).await;
    assert_eq!(ids.len(), 3);
    for member in members.iter() {
        assert!(member.has_key("key").await);
        assert_eq!(member_ids(member).await, ids);
    }
    let full = "failed to join discovery cluster (discovery: cluster is full)";
    let log = discovering(&service, 3, "t1").assert_start_fails(full);
    assert_contains(&log, "do not reuse discovery token");

    // A member with existing data restarts without the discovery service.
    drop(service);
    members[2].kill();
    members[2].start();
    assert!(members[2].has_key("key").await);
}

#[tokio::test]
async fn misconfigured_token_is_rejected_with_etcd_errors() {
    let service = Member::single().started();
    discovering(&service, 0, "unknown").assert_start_fails("(discovery: size key not found)");
    for (token, size) in [("zero", "0"), ("word", "three")] {
        set_cluster_size(&service, token, size).await;
        discovering(&service, 0, token).assert_start_fails("(discovery: size key is bad)");
    }
    set_cluster_size(&service, "bad", "2").await;
    let key = "/_etcd/registry/bad/members/1";
    service.put(key, "m9=nonsense").await;
    discovering(&service, 0, "bad").assert_start_fails("(discovery: invalid peer URL)");

    set_cluster_size(&service, "twice", "2").await;
    let mut twin = discovering(&service, 0, "twice");
    let entry = format!("m8={}", twin.peer_url);
    service.put("/_etcd/registry/twice/members/1", &entry).await;
    twin.assert_start_fails("has duplicate url");
}

#[tokio::test]
async fn discovery_works_over_mutual_tls() {
    let ca = CertificateAuthority::new();
    let tls_address = free_address();
    let service = Member::single()
        .with_tls_listener(&tls_address)
        .with_certificate(&ca)
        .with_client_cert_auth(&ca)
        .started();
    ca.issue("member", "", &[]);
    let ca_file = ca.ca_file();
    let [certificate, key] = ["member.pem", "member.key"].map(|name| ca.path(name));
    let client_cert = ["--discovery-cert", &certificate, "--discovery-key", &key];
    let verified = ["--discovery-cacert", &ca_file];
    let unverified = ["--discovery-insecure-skip-tls-verify"];
    let https = format!("https://{tls_address}");
    for (number, (endpoint, flags)) in [(&https, &verified[..]), (&tls_address, &unverified)]
        .into_iter()
        .enumerate()
    {
        let token = format!("t{number}");
        set_cluster_size(&service, &token, "1").await;
        let member = discovering(&service, number, &token)
            .with_args(&["--discovery-endpoints", endpoint])
            .with_args(&client_cert)
            .with_args(flags)
            .started();
        put(&member, "key").await;
    }

    // The loop below tests two TLS failures, after each of which the member keeps retrying:
    //
    // - The `client_cert` flags name no CA, so the member does not trust the discovery service.
    // - The `trusting` flags name the CA, but give the member no client certificate.
    set_cluster_size(&service, "t", "1").await;
    let trusting = [&verified[..], &["--discovery-insecure-transport=false"]].concat();
    for flags in [&client_cert[..], &trusting] {
        let mut member = discovering(&service, 8, "t")
            .with_args(&["--discovery-endpoints", &https])
            .with_args(flags);
        member.launch();
        member.wait_for_log("retry connecting to discovery service");
    }
    let mut without_key = discovering(&service, 9, "t").with_args(&client_cert[..2]);
    without_key.assert_start_fails("KeyFile and CertFile must both be present");
}
