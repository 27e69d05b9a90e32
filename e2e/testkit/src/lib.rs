//! Test kit for code that runs real server processes: integration tests and the crates in `e2e`.
//!
//! | To | Use |
//! |---|---|
//! | Run any command and wait for its log lines | [`Process`], [`Log`] |
//! | Run Quorate, etcd or another server with etcd's flags | [`Member`], [`Cluster`] |
//! | Allocate ports | [`free_port`] |
//! | Provide certificates and DNS records | [`CertificateAuthority`], [`DnsServer`] |
//! | Send requests | [`requests`], [`http`], [`auth_matrix`] |
//! | Measure a function's peak memory | [`allocation`] |
//! | Wait for a condition instead of sleeping | [`wait_until`], [`retry`] |
//!
//! Most functions panic on failure, which suits a test. Tools use the ones that return a `Result`,
//! such as [`Member::try_launch`] and [`retry::until`].
//!
//! ```
//! use quorate_testkit::{Cluster, Signal};
//!
//! // Tests call `Cluster::temporary(3).started()`. Here, a shell script replaces the server.
//! let directory = tempfile::tempdir().unwrap();
//! let mut cluster = Cluster::new("server", directory.path(), 3).with_args(&["--log-level=debug"]);
//! let member = &mut cluster[1];
//! member.wrapper = ["sh", "-c", r#"echo "$@"; exec sleep 600"#].map(String::from).into();
//! member.try_launch()?;
//! member.wait_for_log("--log-level=debug");
//! assert!(member.has_logged("--name m1"));
//!
//! member.signal(Signal::TERM);
//! let (status, _log) = member.wait_exit();
//! assert!(!status.success());
//! # Ok::<(), String>(())
//! ```
#![deny(unsafe_code)]

pub mod allocation;
pub mod auth_matrix;
mod cluster;
pub mod cpus;
mod dns;
pub mod http;
mod member;
mod ports;
mod process;
pub mod reference;
pub mod requests;
pub mod retry;
mod tls;
pub mod wal;

pub use rustix::process::Signal;

pub use self::cluster::{Cluster, OnlineUrls};
pub use self::dns::{DnsServer, in_network_namespace};
pub use self::member::{Member, READY, initial_cluster};
pub use self::ports::{free_address, free_port};
pub use self::process::{Log, Process, assert_contains, quorate, quorate_with_shell_setup};
pub use self::retry::{TIMEOUT, wait_until};
pub use self::tls::{CertificateAuthority, tls_channel, tls_connect};
