//! Test harness that launches a member with the exact flags, environment variables and files of a
//! "consumer": a tool or distribution that runs etcd, such as kubeadm. Only addresses and paths are
//! rewritten: ports become free ports, and absolute paths move under a temporary root directory.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use quorate_net::client::Client;
use quorate_net::tls::TlsInfo;
use quorate_testkit::{CertificateAuthority, Process, free_port, quorate};
use tempfile::TempDir;

use super::requests::client;

/// The fixed ports that appear in the configurations under test. Each [`Node`] maps them to free
/// ports.
const PORTS: [u16; 7] = [2379, 2380, 2381, 2382, 9977, 9978, 9979];

/// A second loopback address that represents the node's external IP address. It replaces the
/// placeholder `IP` in the configurations under test.
pub(crate) const IP: &str = "127.0.0.2";

/// The environment of one member's process. It represents a machine, a pod or a container.
pub(crate) struct Node {
    // Declared first, so that the process is killed before its files are deleted.
    process: Option<Process>,
    root: TempDir,
    ports: [u16; PORTS.len()],
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    /// The user ID to run as, and a copy of the binary that this user can execute.
    user: Option<(u32, PathBuf)>,
}

impl Node {
    pub(crate) fn new() -> Self {
        Self {
            root: TempDir::new().unwrap(),
            ports: PORTS.map(|_| free_port()),
            flags: Vec::new(),
            variables: Vec::new(),
            user: None,
            process: None,
        }
    }

    /// Adapts `text`, such as flags or a URL, to this node: placeholder and wildcard hosts become
    /// [`IP`], well-known ports become free ports, and absolute paths move under the node's root
    /// directory.
    pub(crate) fn localize(&self, text: &str) -> String {
        let root = self.root.path().display();
        let mut text = text
            .replace("=/", &format!("={root}/"))
            .replace(" /", &format!(" {root}/"));
        for placeholder in ["//IP:", "//0.0.0.0:", "//[::]:"] {
            text = text.replace(placeholder, &format!("//{IP}:"));
        }
        let mut parts = text.split(':');
        let mut localized = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
            let port = &part[..part.len() - rest.len()];
            let known = PORTS.iter().position(|known| port == known.to_string());
            let port = known.map_or(port.to_owned(), |known| self.ports[known].to_string());
            localized.push_str(&format!(":{port}{rest}"));
        }
        localized
    }

    /// Resolves `path` under the node's temporary root directory.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    /// Writes a file under the node's root directory, creating its parent directories.
    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Issues a certificate that is valid for both servers and clients. Writes the certificate to
    /// `<path>.crt`, its private key to `<path>.key`, and the CA certificate to `ca_file`.
    pub(crate) fn install(&self, ca: &CertificateAuthority, path: &str, ca_file: &str) {
        // Leave the common name empty, because etcd treats a client certificate's common name as a
        // user name. For that reason, `grpc-proxy` refuses to use a certificate with a common name.
        ca.issue("node", "", &["localhost", "127.0.0.1", IP]);
        let read = |path: String| std::fs::read_to_string(path).unwrap();
        self.write(&format!("{path}.crt"), &read(ca.path("node.pem")));
        self.write(&format!("{path}.key"), &read(ca.path("node.key")));
        self.write(ca_file, &read(ca.ca_file()));
    }

    /// Sets the flags for the next launch from whitespace-separated text. `""` stands for an empty
    /// argument.
    pub(crate) fn set_flags(&mut self, text: &str) {
        let text = self.localize(text);
        let arguments = text.split_whitespace();
        self.flags = arguments
            .map(|word| word.trim_matches('"').to_owned())
            .collect();
    }

    /// Sets the entire environment for the next launch from text in systemd's `EnvironmentFile`
    /// format.
    pub(crate) fn set_variables(&mut self, text: &str) {
        let text = self.localize(text);
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let pairs = lines.map(|line| line.split_once('=').unwrap());
        self.variables = pairs
            .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
            .collect();
    }

    /// Changes the value of a variable that `set_variables` has already defined.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        let mut known = self.variables.iter_mut();
        let known = known.find(|(known, _)| known == name);
        known.unwrap().1 = value.to_owned();
    }

    /// Makes `user` the owner of this node's files, and runs the node's server as `user` from its
    /// next start on. The test must run as root.
    pub(crate) fn run_as(&mut self, user: u32) {
        // Copy the binary, because the build directory may be unreadable for other users.
        let binary = self.path("/usr/local/bin/etcd");
        std::fs::create_dir_all(binary.parent().unwrap()).unwrap();
        std::fs::copy(quorate(), &binary).unwrap();
        chown_recursive(self.root.path(), user);
        self.user = Some((user, binary));
    }

    /// Spawns the process without waiting for it to become ready.
    pub(crate) fn launch(&mut self) {
        assert!(self.process.is_none(), "the process is already running");
        let mut command = Command::new(quorate());
        if let Some((user, binary)) = &self.user {
            command = Command::new(binary);
            // Switching from root to another user also drops all capabilities.
            command.uid(*user).gid(*user);
        }
        // The scripts of the tools that launch etcd look for a process named `etcd`.
        command.arg0("etcd").args(&self.flags);
        command
            .env_clear()
            .envs(self.variables.iter().map(|(name, value)| (name, value)));
        self.process = Some(Process::spawn(command.current_dir(self.root.path())));
    }

    /// Waits until a log line contains `text`.
    pub(crate) fn wait_for_log(&self, text: &str) {
        self.running().wait_for_log(text);
    }

    /// Returns a client for the node's plaintext client port.
    pub(crate) fn client(&self) -> Client {
        client(&self.localize("http://IP:2379"), &TlsInfo::default())
    }

    /// Returns the log output so far.
    pub(crate) fn log(&self) -> String {
        self.running().log().text()
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.running().id()
    }

    /// Sends SIGTERM, as process supervisors do, and asserts that the process exits successfully.
    pub(crate) fn terminate(&mut self) {
        self.process.take().unwrap().terminate();
    }

    /// Waits for the process to exit, and returns its exit status and complete log.
    pub(crate) fn wait_exit(&mut self) -> (ExitStatus, String) {
        self.process.take().unwrap().wait_exit()
    }

    fn running(&self) -> &Process {
        self.process.as_ref().unwrap()
    }
}

/// Changes the owner and group of `path` and everything below it.
fn chown_recursive(path: &Path, user: u32) {
    chown(path, Some(user), Some(user)).unwrap();
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            chown_recursive(&entry.unwrap().path(), user);
        }
    }
}
