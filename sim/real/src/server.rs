//! A server's program, and how a member of it is told its name and addresses: by etcd's classic flags.

pub use crate::compat::server::*;
use std::path::{Path, PathBuf};

/// A server program.
#[derive(Clone, Debug)]
pub struct Server {
    /// As it is called in reports.
    pub name: String,
    /// The program.
    pub binary: PathBuf,
    /// Flags for every member.
    pub flags: Vec<String>,
}

/// Where a member is, and what it belongs to.
#[derive(Clone, Copy, Debug)]
pub struct MemberFlags<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its data directory.
    pub data: &'a Path,
    /// Where it listens for members.
    pub peer_url: &'a str,
    /// Where it listens for clients.
    pub client_url: &'a str,
    /// What tells its cluster from others.
    pub token: &'a str,
}

impl Server {
    /// A program with flags for every member.
    pub fn new(binary: &Path, flags: &[String]) -> Result<Self, String> {
        // Members may run with another working directory or name space, so the path is whole.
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

    /// Whether it is etcd itself.
    pub fn is_etcd(&self) -> bool {
        self.name.contains("etcd")
    }
}

impl MemberFlags<'_> {
    /// The flags of a member. `initial_cluster` lists it with the others, as `NAME=URL,NAME=URL`; `state` is `new` or
    /// `existing`.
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
