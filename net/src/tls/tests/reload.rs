//! Tests of reloading TLS files after a failure.

use std::sync::atomic::{AtomicU32, Ordering};

use super::super::files::Reloadable;
use super::*;

#[test]
fn a_failed_reload_is_retried_although_no_file_changes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let reads = AtomicU32::new(0);
    let value = Reloadable::new(vec![file.path().to_owned()], move |_| {
        match reads.fetch_add(1, Ordering::Relaxed) {
            1 | 2 => Err(TlsError::Settings("too many open files".to_owned())),
            count => Ok(count),
        }
    });
    let value = value.unwrap();
    std::fs::write(&file, "renewed").unwrap();
    for expected in [(0, true), (0, true), (3, false), (3, false)] {
        let (current, error) = value.current();
        assert_eq!((*current, error.is_some()), expected);
    }
}

#[tokio::test]
async fn an_invalid_key_does_not_keep_a_removed_ca_trusted() {
    for name in ["server", "client"] {
        let (ca, other) = (TestCa::new(), TestCa::new());
        let settings = |name: &str| {
            ca.issue(name, LeafParams::default());
            let trusted_ca_file = ca.path(&format!("{name}.ca"));
            std::fs::copy(ca.path("ca.pem"), &trusted_ca_file).unwrap();
            TlsInfo {
                trusted_ca_file,
                ..ca.settings(name, false)
            }
        };
        let server = ServerTls::new(&settings("server")).unwrap();
        let client = ClientTls::new(&settings("client")).unwrap();
        std::fs::write(ca.path(&format!("{name}.key")), "").unwrap();
        handshake(&server, &client, LOOPBACK).await.expect(name);
        std::fs::rename(other.path("ca.pem"), ca.path(&format!("{name}.ca"))).unwrap();
        handshake(&server, &client, LOOPBACK).await.expect_err(name);
    }
}
