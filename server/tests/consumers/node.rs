//! A member as a consumer starts it: with the very words of its flags, variables and files. Only addresses and paths are
//! moved: ports to free ones, and all files below a directory that stands for the root of the node.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use tempfile::TempDir;

use crate::authority::Authority;
use crate::ports::free_port;
use crate::process::{Process, quorate};

/// The ports that consumers write.
const PORTS: [u16; 7] = [2379, 2380, 2381, 2382, 9977, 9978, 9979];

/// The node's own address, beside `127.0.0.1`; `IP` in the words of a consumer.
pub(crate) const IP: &str = "127.0.0.2";

/// One machine, pod or container with a member.
pub(crate) struct Node {
    root: TempDir,
    ports: [u16; PORTS.len()],
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    /// Whom the process belongs to, and which binary it may read.
    user: Option<(u32, PathBuf)>,
    process: Option<Process>,
}

impl Node {
    pub(crate) fn new() -> Self {
        Self {
            root: TempDir::new().expect("the system has a temporary directory"),
            ports: PORTS.map(|_| free_port()),
            flags: Vec::new(),
            variables: Vec::new(),
            user: None,
            process: None,
        }
    }

    /// A consumer's text, with the addresses and paths of this node.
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

    /// Where a path of the node really is.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    /// Writes a file of the node.
    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        std::fs::create_dir_all(path.parent().expect("it is in a folder")).expect("made");
        std::fs::write(path, text).expect("written");
    }

    /// Lays a certificate for servers and clients and its key to `path.crt` and `path.key`, and the authority's to `ca`.
    pub(crate) fn install(&self, ca: &Authority, path: &str, ca_file: &str) {
        // `grpc-proxy` takes no certificate for its calls that names a user.
        ca.issue("node", "", &["localhost", "127.0.0.1", IP]);
        let read = |path: String| std::fs::read_to_string(path).expect("it was issued");
        self.write(&format!("{path}.crt"), &read(ca.path("node.pem")));
        self.write(&format!("{path}.key"), &read(ca.path("node.key")));
        self.write(ca_file, &read(ca.certificate()));
    }

    /// The flags of the next start, as words between spaces; `""` is an empty one.
    pub(crate) fn set_flags(&mut self, text: &str) {
        let text = self.localize(text);
        let arguments = text.split_whitespace();
        self.flags = arguments
            .map(|word| word.trim_matches('"').to_owned())
            .collect();
    }

    /// The whole environment of the next start, as systemd reads it from a file.
    pub(crate) fn set_variables(&mut self, text: &str) {
        let text = self.localize(text);
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let pairs = lines.map(|line| line.split_once('=').expect("a name and a value"));
        self.variables = pairs
            .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
            .collect();
    }

    /// Sets one of these variables anew.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        let mut known = self.variables.iter_mut();
        let known = known.find(|(known, _)| known == name);
        known.expect("consumers set it").1 = value.to_owned();
    }

    /// Gives the node's files to this user, and starts the process as it; only root can.
    pub(crate) fn run_as(&mut self, user: u32) {
        // The build's own folder may be closed to others.
        let binary = self.path("/usr/local/bin/etcd");
        std::fs::create_dir_all(binary.parent().expect("it is in a folder")).expect("made");
        std::fs::copy(quorate().get_program(), &binary).expect("copied");
        chown_recursive(self.root.path(), user);
        self.user = Some((user, binary));
    }

    /// Starts the process without waiting for anything.
    pub(crate) fn launch(&mut self) {
        assert!(self.process.is_none(), "it runs already");
        let mut command = quorate();
        if let Some((user, binary)) = &self.user {
            command = Command::new(binary);
            // Leaving root behind drops all capabilities as well.
            command.uid(*user).gid(*user);
        }
        // Scripts find the process by its name.
        command.arg0("etcd").args(&self.flags);
        command
            .env_clear()
            .envs(self.variables.iter().map(|(name, value)| (name, value)));
        self.process = Some(Process::spawn(command.current_dir(self.root.path())));
    }

    /// Waits until a log line holds `text`.
    pub(crate) fn wait_for_log(&self, text: &str) {
        let log = &self.running().log;
        assert!(
            log.wait_for(text),
            "no line with {text:?} in\n{}",
            log.text()
        );
    }

    /// What has been logged so far.
    pub(crate) fn log(&self) -> String {
        self.running().log.text()
    }

    /// The number of the process.
    pub(crate) fn process_id(&self) -> u32 {
        self.running().child.id()
    }

    /// Asks the process to end, as every supervisor does.
    pub(crate) fn terminate(&mut self) {
        let id = self.process_id().to_string();
        let sent = Command::new("kill").args(["-TERM", &id]).status();
        assert!(sent.expect("there is kill").success());
        let (status, log) = self.wait_exit();
        assert!(status.success(), "{log}");
    }

    /// Waits for the end; also gives all that was logged.
    pub(crate) fn wait_exit(&mut self) -> (ExitStatus, String) {
        let mut process = self.process.take().expect("it was started");
        let exited = process.log.wait_for_end();
        let log = process.log.text();
        if !exited {
            let _ = process.child.kill();
        }
        let status = process.child.wait().expect("it is our child");
        assert!(exited, "it does not end:\n{log}");
        (status, log)
    }

    fn running(&self) -> &Process {
        self.process.as_ref().expect("it was started")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.child.kill();
            let _ = process.child.wait();
            if std::thread::panicking() {
                eprintln!("---- log ----\n{}", process.log.text());
            }
        }
    }
}

/// Changes the owner of a folder with all in it.
fn chown_recursive(path: &Path, user: u32) {
    chown(path, Some(user), Some(user)).expect("root may");
    if path.is_dir() {
        for entry in std::fs::read_dir(path).expect("it is a folder") {
            chown_recursive(&entry.expect("listed").path(), user);
        }
    }
}
