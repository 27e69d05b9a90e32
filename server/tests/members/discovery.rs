//! Tests of v3 discovery, in which new members find each other through a token in an existing
//! cluster.

use quorate_proto::etcdserverpb as pb;

use crate::authority::Authority;
use crate::cluster::{has, start};
use crate::membership_changes::{member_ids, put};
use crate::support::{Member, free_port};

async fn set_cluster_size(service: &Member, token: &str, size: &str) {
    write(
        service,
        format!("/_etcd/registry/{token}/_config/size"),
        size,
    )
    .await;
}

async fn write(service: &Member, key: String, value: &str) {
    let request = pb::PutRequest {
        key: key.into(),
        value: value.to_owned().into(),
        ..Default::default()
    };
    service.kv().await.put(request).await.unwrap();
}

fn failed_start_log(mut member: Member) -> String {
    member.launch();
    let (status, log) = member.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    log
}

#[tokio::test]
async fn members_bootstrap_through_a_token_until_the_cluster_is_full() {
    let service = Member::alone();
    set_cluster_size(&service, "t1", "3").await;
    let mut members: Vec<_> = (0..3)
        .map(|number| Member::discovering(&service, number, "t1"))
        .collect();
    // A member that is waiting for its peers exits on SIGTERM, and keeps its identity when
    // restarted.
    members[1].launch();
    members[1].wait_for_log("waiting for peers from discovery service");
    assert!(members[1].terminate().success());
    start(&mut members);
    put(&members[0], "key").await;
    let ids = member_ids(&members[0]).await;
    assert_eq!(ids.len(), 3);
    for member in &members {
        assert!(has(member, "key", false).await);
        assert_eq!(member_ids(member).await, ids);
    }
    let late = failed_start_log(Member::discovering(&service, 3, "t1"));
    assert!(late.contains("failed to join discovery cluster (discovery: cluster is full)"));
    assert!(late.contains("do not reuse discovery token"), "{late}");

    // A member with existing data restarts without the discovery service.
    drop(service);
    members[2].kill();
    members[2].start();
    assert!(has(&members[2], "key", false).await);
}

#[tokio::test]
async fn misconfigured_token_is_rejected_with_etcd_errors() {
    let service = Member::alone();
    let log = failed_start_log(Member::discovering(&service, 0, "unknown"));
    assert!(log.contains("(discovery: size key not found)"), "{log}");
    for (token, size) in [("zero", "0"), ("word", "three")] {
        set_cluster_size(&service, token, size).await;
        let log = failed_start_log(Member::discovering(&service, 0, token));
        assert!(log.contains("(discovery: size key is bad)"), "{log}");
    }
    set_cluster_size(&service, "bad", "2").await;
    write(
        &service,
        "/_etcd/registry/bad/members/1".into(),
        "m9=nonsense",
    )
    .await;
    let log = failed_start_log(Member::discovering(&service, 0, "bad"));
    assert!(log.contains("(discovery: invalid peer URL)"), "{log}");

    set_cluster_size(&service, "twice", "2").await;
    let twin = Member::discovering(&service, 0, "twice");
    let entry = format!("m8={}", twin.peer_url);
    write(&service, "/_etcd/registry/twice/members/1".into(), &entry).await;
    let log = failed_start_log(twin);
    assert!(log.contains("has duplicate url"), "{log}");
}

/// Starts a discovery service with an additional TLS listener that requires client certificates.
/// Returns the service and that listener's address.
fn tls_service(ca: &Authority) -> (Member, String) {
    ca.issue("service", "", &["localhost", "127.0.0.1"]);
    let member = Member::cluster(1).remove(0);
    let tls_address = format!("127.0.0.1:{}", free_port());
    let urls = format!("http://{},https://{tls_address}", member.client_address());
    let files = ["service.pem", "service.key"].map(|name| ca.path(name));
    let mut member = member.with(&[
        "--listen-client-urls",
        &urls,
        "--advertise-client-urls",
        &urls,
        "--cert-file",
        &files[0],
        "--key-file",
        &files[1],
        "--client-cert-auth",
        "--trusted-ca-file",
        &ca.certificate(),
    ]);
    member.start();
    (member, tls_address)
}

#[tokio::test]
async fn discovery_works_over_mutual_tls() {
    let ca = Authority::new();
    let (service, tls_address) = tls_service(&ca);
    ca.issue("member", "", &[]);
    let ca_file = ca.certificate();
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
        let mut member = Member::discovering(&service, number, &token)
            .with(&["--discovery-endpoints", endpoint])
            .with(&client_cert)
            .with(flags);
        member.start();
        put(&member, "key").await;
    }

    // Discovery keeps retrying if the member does not trust the service's certificate, or has no
    // client certificate.
    set_cluster_size(&service, "t", "1").await;
    for flags in [
        &client_cert[..],
        &[
            "--discovery-insecure-transport=false",
            verified[0],
            verified[1],
        ],
    ] {
        let mut member = Member::discovering(&service, 8, "t")
            .with(&["--discovery-endpoints", &https])
            .with(flags);
        member.launch();
        member.wait_for_log("retry connecting to discovery service");
    }
    let without_key = Member::discovering(&service, 9, "t").with(&client_cert[..2]);
    let log = failed_start_log(without_key);
    let expected_message = "KeyFile and CertFile must both be present";
    assert!(log.contains(expected_message), "{log}");
}
