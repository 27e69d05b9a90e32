//! Describes the server binary under test. Also builds the etcd command-line flags that set each
//! member's name and addresses.

use std::path::{Path, PathBuf};

use quorate_testkit::Member;

use crate::network::Host;

/// A server binary, and the flags for all members that run this binary.
#[derive(Clone, Debug)]
pub struct Server {
    /// The binary's file name, which identifies the server in reports.
    pub name: String,
    /// The absolute path of the binary.
    pub binary: PathBuf,
    /// Extra flags that are passed to every member.
    pub flags: Vec<String>,
}

/// The name, data directory and URLs of one member.
#[derive(Clone, Copy, Debug)]
pub struct MemberFlags<'a> {
    /// The member's name.
    pub name: &'a str,
    /// The member's data directory.
    pub data: &'a Path,
    /// The URL on which the member listens for peers.
    pub peer_url: &'a str,
    /// The URL on which the member listens for clients.
    pub client_url: &'a str,
    /// The `--initial-cluster-token`, which distinguishes this cluster from others.
    pub token: &'a str,
}

impl Server {
    /// Describes the server at `binary`. Fails if that file does not exist.
    pub fn new(binary: &Path, flags: &[String]) -> Result<Self, String> {
        // Use an absolute path, because members may run in another working directory or namespace.
        let binary = std::path::absolute(binary).map_err(|error| error.to_string())?;
        if !binary.is_file() {
            return Err(format!("server binary not found: {}", binary.display()));
        }
        let name = binary.file_name().unwrap_or_default();
        Ok(Self {
            name: name.to_string_lossy().into_owned(),
            flags: flags.to_vec(),
            binary,
        })
    }

    /// Configures the member `m<number>` of this server, on `host` or else on loopback.
    pub fn member(&self, directory: &Path, number: usize, host: Option<&Host>) -> Member {
        let mut member = Member::new(&self.binary, directory, &format!("m{number}"));
        if let Some(host) = host {
            member = member.with_host(&host.address);
            member.wrapper = host.command();
        }
        member
            .with_flag("--initial-cluster-token", "scenario")
            .with_args(&self.flags)
    }

    /// Returns whether the binary is etcd, based on its file name.
    pub fn is_etcd(&self) -> bool {
        self.name.contains("etcd")
    }
}

impl MemberFlags<'_> {
    /// Returns the member's command-line arguments. `initial_cluster` lists all members as
    /// `NAME=URL,NAME=URL`, and `state` is `new` or `existing`.
    pub fn arguments(&self, initial_cluster: &str, state: &str) -> Vec<String> {
        let flags = [
            ("--name", self.name),
            ("--data-dir", &self.data.to_string_lossy()),
            ("--initial-advertise-peer-urls", self.peer_url),
            ("--listen-peer-urls", self.peer_url),
            ("--listen-client-urls", self.client_url),
            ("--advertise-client-urls", self.client_url),
            ("--initial-cluster-token", self.token),
            ("--initial-cluster", initial_cluster),
            ("--initial-cluster-state", state),
        ];
        let pairs = flags.into_iter();
        pairs
            .flat_map(|(flag, value)| [flag.to_owned(), value.to_owned()])
            .collect()
    }
}
