//! A cluster member: its etcd flags, its data directory and its process.

mod client;

use std::fmt::Display;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::ports::free_address;
use crate::process::{Log, Process, assert_contains, quorate, shell_wrapper};
use crate::retry::until;
use crate::tls::CertificateAuthority;

/// The message that a member logs once it accepts client requests.
pub const READY: &str = "ready to serve client requests";

/// A member of a cluster, running or not. Dropping it kills its process.
///
/// Changes to the fields and calls to `with_*` methods take effect at the next launch.
#[derive(Debug)]
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The URL that the member listens on and advertises for peers.
    pub peer_url: String,
    /// The URL that the member listens on and advertises for clients.
    pub client_url: String,
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// The value of `--initial-cluster`. `None` makes this member the only one.
    pub initial_cluster: Option<String>,
    /// The value of `--initial-cluster-state`: `new` or `existing`.
    pub initial_cluster_state: &'static str,
    /// Extra command-line arguments. They come last, so they can override the flags that the fields
    /// above produce.
    pub args: Vec<String>,
    /// The server binary, which must accept etcd's flags.
    pub binary: PathBuf,
    /// An optional command prefix that runs the binary, such as `strace` or `ip netns exec NAME`.
    pub wrapper: Vec<String>,
    /// The working directory of the process, which is otherwise inherited.
    pub working_directory: Option<PathBuf>,
    variables: Vec<(String, String)>,
    is_detached: bool,
    is_paused: bool,
    /// See [`crate::Cluster::set_offline`].
    pub(crate) is_offline: bool,
    log: Log,
    // Declared before `temporary_directory`, so that on drop the process is killed before its files
    // are deleted.
    process: Option<Process>,
    temporary_directory: Option<TempDir>,
}

impl Member {
    /// Configures a member on free loopback ports. Its data directory is `directory/NAME`, and its
    /// log file is `directory/NAME.log`.
    pub fn new(binary: impl Into<PathBuf>, directory: &Path, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            peer_url: format!("http://{}", free_address()),
            client_url: format!("http://{}", free_address()),
            data_dir: directory.join(name),
            initial_cluster: None,
            initial_cluster_state: "new",
            args: Vec::new(),
            binary: binary.into(),
            wrapper: Vec::new(),
            working_directory: None,
            variables: Vec::new(),
            is_detached: false,
            is_paused: false,
            is_offline: false,
            log: Log::new(directory.join(format!("{name}.log"))),
            process: None,
            temporary_directory: None,
        }
    }

    /// Configures a Quorate member named `m<number>` in a temporary directory.
    pub fn temporary(number: usize) -> Self {
        let directory = TempDir::new().unwrap();
        let mut member = Self::new(quorate(), directory.path(), &format!("m{number}"));
        member.temporary_directory = Some(directory);
        member
    }

    /// Configures a single-member cluster whose data is in a temporary directory.
    pub fn single() -> Self {
        Self::temporary(0)
    }

    /// Configures this member to join the existing cluster whose members are `running`. Call
    /// [`Self::add_member`] on one of them before launching this member.
    pub fn joining(mut self, running: &[Self]) -> Self {
        self.initial_cluster = Some(initial_cluster(running.iter().chain([&self])));
        self.initial_cluster_state = "existing";
        self
    }

    /// Uses etcd's default ports on `address`, for a member with its own network namespace.
    pub fn with_host(mut self, address: &str) -> Self {
        self.client_url = format!("http://{address}:2379");
        self.peer_url = format!("http://{address}:2380");
        self
    }

    /// Appends command-line arguments.
    pub fn with_args(mut self, args: &[impl AsRef<str>]) -> Self {
        let args = args.iter().map(|arg| arg.as_ref().to_owned());
        self.args.extend(args);
        self
    }

    /// Appends a flag and its value.
    pub fn with_flag(self, flag: &str, value: impl Display) -> Self {
        self.with_args(&[flag, &value.to_string()])
    }

    /// Sets an environment variable.
    pub fn with_variable(mut self, name: &str, value: impl Display) -> Self {
        self.variables.push((name.to_owned(), value.to_string()));
        self
    }

    /// Runs the process in its own process group, so that a terminal's signals do not reach it, and
    /// without inherited environment variables, which could set flags.
    pub fn detached(mut self) -> Self {
        self.is_detached = true;
        self
    }

    /// Runs shell commands, such as `ulimit`, in the process before it execs the binary.
    pub fn with_shell_setup(mut self, setup: &str) -> Self {
        self.wrapper = shell_wrapper(setup).into();
        self
    }

    /// Issues a certificate named `server`, and uses it for the member's `https` client listeners.
    pub fn with_certificate(self, ca: &CertificateAuthority) -> Self {
        ca.issue("server", "", &["localhost", "127.0.0.1"]);
        self.with_flag("--cert-file", ca.path("server.pem"))
            .with_flag("--key-file", ca.path("server.key"))
    }

    /// Requires every TLS client to present a certificate that `ca` issued.
    pub fn with_client_cert_auth(self, ca: &CertificateAuthority) -> Self {
        self.with_args(&["--client-cert-auth", "--trusted-ca-file", &ca.ca_file()])
    }

    /// Adds a TLS client listener on `address`, next to the plaintext one.
    pub fn with_tls_listener(self, address: &str) -> Self {
        let urls = format!("{},https://{address}", self.client_url);
        self.with_flag("--listen-client-urls", urls)
    }

    /// Returns the `host:port` of the client URL.
    pub fn client_address(&self) -> String {
        host_and_port(&self.client_url)
    }

    /// Returns the `host:port` of the peer URL.
    pub fn peer_address(&self) -> String {
        host_and_port(&self.peer_url)
    }

    /// Spawns the process without waiting for it to become ready.
    pub fn try_launch(&mut self) -> Result<(), String> {
        let alone = || initial_cluster([&*self]);
        let initial_cluster = self.initial_cluster.clone().unwrap_or_else(alone);
        let flags = [
            ["--name", &self.name],
            ["--data-dir", &self.data_dir.to_string_lossy()],
            ["--initial-advertise-peer-urls", &self.peer_url],
            ["--listen-peer-urls", &self.peer_url],
            ["--listen-client-urls", &self.client_url],
            ["--advertise-client-urls", &self.client_url],
            ["--initial-cluster", &initial_cluster],
            ["--initial-cluster-state", self.initial_cluster_state],
        ]
        .map(|pair| pair.map(String::from));
        self.try_launch_with(&[flags.as_flattened(), &self.args].concat())
    }

    /// Spawns the process with exactly `args` instead of the configured flags.
    pub fn try_launch_with(&mut self, args: &[String]) -> Result<(), String> {
        assert!(self.process.is_none(), "{} is already running", self.name);
        let wrapper = self.wrapper.iter().map(Path::new);
        let command_line: Vec<_> = wrapper.chain([self.binary.as_path()]).collect();
        let mut command = Command::new(command_line[0]);
        command.args(&command_line[1..]).args(args);
        if self.is_detached {
            command.env_clear().process_group(0);
        }
        if let Some(directory) = &self.working_directory {
            command.current_dir(directory);
        }
        command.envs(self.variables.iter().cloned());
        let process = Process::try_spawn(&mut command, self.log.path())?;
        self.log = process.log().clone();
        self.process = Some(process);
        self.is_paused = false;
        Ok(())
    }

    /// Like [`Self::try_launch`], but panics on failure.
    pub fn launch(&mut self) {
        self.try_launch().unwrap();
    }

    /// Launches the member and waits until it is ready.
    #[track_caller]
    pub fn start(&mut self) {
        self.launch();
        self.wait_for_log(READY);
    }

    /// Starts the member and returns it.
    #[track_caller]
    pub fn started(mut self) -> Self {
        self.start();
        self
    }

    /// Launches the member, asserts that it logs `reason` and exits with 1, and returns its log.
    #[track_caller]
    pub fn assert_start_fails(&mut self, reason: &str) -> String {
        self.launch();
        let (status, log) = self.wait_exit();
        assert_eq!(status.code(), Some(1), "{log}");
        assert_contains(&log, reason);
        log
    }

    /// Returns the stdout and stderr of the most recently launched process.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Returns whether the most recently launched process has logged `text` so far.
    pub fn has_logged(&self, text: &str) -> bool {
        self.log.contains(text)
    }

    /// Returns the output of all processes of this member, including those before a restart.
    pub fn full_log(&self) -> String {
        Log::new(self.log.path()).text()
    }

    /// Counts the occurrences of `text` in [`Self::full_log`].
    pub fn times_logged(&self, text: &str) -> usize {
        self.full_log().matches(text).count()
    }

    /// Returns whether the binary is etcd, based on its file name.
    pub fn is_etcd(&self) -> bool {
        let name = self.binary.file_name().unwrap_or_default();
        name.to_string_lossy().contains("etcd")
    }

    /// Waits until the running process has logged `text`.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        self.process.as_ref().unwrap().wait_for_log(text);
    }

    /// Returns the process ID, or `None` if the member has not been launched or has been stopped.
    pub fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    /// Sends `signal` to the process, if there is one.
    pub fn signal(&mut self, signal: Signal) {
        if let Some(process) = &mut self.process {
            process.signal(signal);
        }
    }

    /// Pauses the process with SIGSTOP, or resumes it with SIGCONT.
    pub fn pause(&mut self, is_paused: bool) {
        self.signal(if is_paused {
            Signal::STOP
        } else {
            Signal::CONT
        });
        self.is_paused = is_paused;
    }

    /// Returns whether [`Self::pause`] has stopped the current process.
    pub fn is_paused(&self) -> bool {
        self.is_paused && self.process.is_some()
    }

    /// Returns the exit status if the process has exited on its own. Does not block. After such an
    /// exit, call [`Self::kill`] to discard the old process before launching the member again.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.exit_status()
    }

    /// Sends SIGKILL and waits for the exit. This simulates a crash but not a power loss, because
    /// the page cache survives.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the process, and deletes the data directory if it exists.
    pub fn wipe(&mut self) -> Result<(), String> {
        self.kill();
        match std::fs::remove_dir_all(&self.data_dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| format!("{}: {error}", self.data_dir.display())),
        }
    }

    /// Waits until the process, if there is one, exits on its own.
    pub async fn wait_until_exited(&mut self) -> Result<(), String> {
        if let Some(mut process) = self.process.take() {
            let exit = async || process.exit_status().ok_or("still running".into());
            until(&format!("waiting for {} to exit", self.name), exit).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM, and asserts that the process exits successfully.
    pub fn terminate(&mut self) {
        self.process.take().unwrap().terminate();
    }

    /// Waits for the process to exit, and returns its exit status and complete log.
    pub fn wait_exit(&mut self) -> (ExitStatus, String) {
        self.process.take().unwrap().wait_exit()
    }
}

/// Formats `members` as the value of `--initial-cluster`.
pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let entry = |member: &Member| format!("{}={}", member.name, member.peer_url);
    let entries: Vec<_> = members.into_iter().map(entry).collect();
    entries.join(",")
}

fn host_and_port(url: &str) -> String {
    url.split_once("://").unwrap().1.to_owned()
}
