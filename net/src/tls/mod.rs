//! TLS on top of rustls, with etcd's settings, certificate rules and error messages.
//!
//! [`TlsInfo`] holds the values of etcd's TLS flags. [`ServerTls`] is built from it and accepts
//! connections, and [`ClientTls`] is built from it and opens them. For `--auto-tls`,
//! [`self_signed::certificate`] generates a certificate and returns its [`TlsInfo`].
//!
//! Certificates, keys, CA bundles and certificate revocation lists (CRLs) are reloaded when their
//! files change. New handshakes use the new files, and open connections are unaffected. If a reload
//! fails, a warning is logged and the last valid version stays in use, except that an unreadable
//! CRL rejects every certificate. Each handshake retries a failed reload.
//!
//! As in etcd, a server with a `trusted_ca_file` requires client certificates, with or without
//! `client_cert_auth`. This module does not decide what a certificate's user may do, and never logs
//! a private key.

mod certificate;
mod client;
mod files;
pub(crate) mod go_errors;
mod info;
mod names;
mod pem;
pub mod self_signed;
mod server;
pub mod server_name;
mod suites;
#[cfg(test)]
mod tests;
mod validity;
mod verify;
mod x509;

pub use tokio_rustls::client::TlsStream as ClientStream;
pub use tokio_rustls::rustls::ServerConnection;
pub use tokio_rustls::server::TlsStream as ServerStream;

pub use self::certificate::PeerCertificate;
pub use self::client::ClientTls;
pub use self::go_errors::is_expired;
pub(crate) use self::go_errors::is_not_tls;
pub use self::go_errors::{is_alert, reason};
pub use self::info::{TlsError, TlsInfo, TlsVersion};
pub use self::server::{Accepted, HANDSHAKE_TIMEOUT, ServerTls};
pub use self::validity::Validity;
pub use self::x509::fuzz::fuzz_certificates;
