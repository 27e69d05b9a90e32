//! Describes the server binary under test.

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

impl Server {
    /// Describes the server at `binary`, which may be a command on `PATH`. Fails if there is none.
    pub fn new(binary: &Path, flags: &[String]) -> Result<Self, String> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let commands = std::env::split_paths(&path).map(|it| it.join(binary));
        let mut candidates = std::iter::once(binary.to_owned()).chain(commands);
        let found = candidates.find(|it| it.is_file());
        let found = found.ok_or(format!("server binary not found: {}", binary.display()))?;
        // Use an absolute path, because members may run in another working directory or namespace.
        let binary = std::path::absolute(found).map_err(|error| error.to_string())?;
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
