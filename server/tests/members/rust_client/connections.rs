//! Tests failover, login and TLS.

use std::fs::read;
use std::time::Duration;

use quorate_client::{Certificate, Client, Error, Identity, Session, TlsOptions, WatchStream};
use quorate_testkit::{CertificateAuthority, Signal, free_address, wait_until};

use super::recipes::wait_for_queue;
use super::{Result, Server, options};

async fn assert_values(stream: &mut WatchStream, expected: &str) -> Result {
    let mut values = String::new();
    while values.len() < expected.len() {
        for event in stream.message().await?.unwrap().events() {
            values += event.kv().unwrap().value_str()?;
        }
    }
    assert_eq!(values, expected);
    Ok(())
}

pub(crate) async fn watch_and_lock_survive_a_frozen_leader(server: &Server) -> Result {
    let mut cluster = server.cluster(3).started();
    let leader = cluster.leader().await;
    cluster.swap(0, leader);
    let client = Client::connect(cluster.client_urls(), Some(options())).await?;
    let mut stream = client.watch("k", None).await?;
    let lock = Session::new(&client, 600).await?.lock("l").await?;
    let waiter = tokio::spawn(Session::new(&client, 600).await?.lock("l"));
    wait_for_queue(&client, 2).await;
    client.put("k", "1", None).await?;

    let frozen = cluster[0].id().await;
    cluster[0].signal(Signal::STOP);
    let member = async || client.get("k", None).await.unwrap().take_header().unwrap();
    let has_moved = async || member().await.member_id() != frozen;
    wait_until("another member serves reads", has_moved).await;
    client.put("k", "2", None).await?;
    assert_values(&mut stream, "12").await?;
    lock.release().await?;
    Ok(waiter.await??.release().await?)
}

pub(crate) async fn client_logs_in_again_after_a_restart(server: &Server) -> Result {
    let mut cluster = server.cluster(1).started();
    let root = options().with_user("root", "secret");
    let client = Client::connect(cluster.client_urls(), Some(root)).await?;
    client.user_add("root", "secret", None).await?;
    client.user_grant_role("root", "root").await?;
    client.auth_enable().await?;
    let mut stream = client.watch("k", None).await?;
    client.put("k", "1", None).await?;

    cluster[0].kill();
    let impatient = client.with_timeout(Duration::from_millis(100));
    assert!(impatient.get("k", None).await.unwrap_err().is_transient());
    let error = impatient.put("k", "x", None).await.unwrap_err();
    assert!(error.is_transient() && !error.is_outcome_unknown());
    cluster[0].start();
    client.put("k", "2", None).await?;
    assert_values(&mut stream, "12").await
}

pub(crate) async fn tls_verifies_both_sides(server: &Server) -> Result {
    let (ca, address) = (CertificateAuthority::new(), free_address());
    let cluster = server.cluster(1).map(|member| {
        member
            .with_certificate(&ca)
            .with_client_cert_auth(&ca)
            .with_tls_listener(&address)
    });
    let cluster = cluster.started();
    ca.issue("app", "app", &[]);
    let files = ca.identity("app");
    let anonymous = TlsOptions::new().ca_certificate(Certificate::from_pem(read(ca.ca_file())?));
    let identity = Identity::from_pem(read(files.cert_file)?, read(files.key_file)?);
    let valid = anonymous.clone().identity(identity);
    let connect = |address, tls| Client::connect([address], Some(options().with_tls(tls)));
    connect(&address, valid.clone())
        .await?
        .put("k", "", None)
        .await?;

    for (tls, reason) in [
        (anonymous, "alert"),
        (valid.clone().domain_name("other"), "not valid for name"),
    ] {
        let client = connect(&address, tls).await?;
        // A broken pipe can hide the member's alert. A write is then in doubt, and is not retried.
        let put = async || client.put("k", "", None).await.unwrap_err();
        wait_until(reason, async || put().await.to_string().contains(reason)).await;
        for error in [
            client.get("k", None).await.unwrap_err(),
            client.watch("k", None).await.unwrap_err(),
            client.list_and_watch("k").message().await.unwrap_err(),
            client.observe("k").await.unwrap_err(),
            Session::new(&client, 600).await.unwrap_err(),
        ] {
            assert!(matches!(error, Error::Tls { .. }), "{error:?}");
            assert!(!error.is_transient() && error.to_string().contains(reason));
        }
    }
    // The error is not permanent while another endpoint may recover.
    let untrusted = options().with_tls(valid.clone().domain_name("other"));
    let client = Client::connect([&address, &free_address()], Some(untrusted)).await?;
    let client = client.with_timeout(Duration::from_millis(200));
    assert!(client.get("k", None).await.unwrap_err().is_transient());
    let not_pem = TlsOptions::new().ca_certificate(Certificate::from_pem("ca.pem"));
    for (address, tls) in [(&cluster[0].client_url, valid), (&address, not_pem)] {
        let result = connect(address, tls).await;
        assert!(matches!(result, Err(Error::InvalidArgs(_))), "{result:?}");
    }
    Ok(())
}
