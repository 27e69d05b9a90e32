//! Test harness that runs `quorate` members and proxies as real processes, with their own ports and
//! directories.

use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use tempfile::TempDir;
use tonic::transport::Channel;

pub(crate) use crate::ports::free_port;
use crate::process::{Process, quorate};

/// The message that a member logs once it accepts client requests.
const READY: &str = "ready to serve client requests";

/// Returns a command that runs the shell commands in `setup` and then execs the `quorate` binary.
pub(crate) fn quorate_after(setup: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("{setup}; exec \"$0\" \"$@\"")]);
    shell.arg(quorate().get_program());
    shell
}

/// A member's configuration, temporary directory and, while it runs, its process. The process is
/// killed on drop.
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) peer_url: String,
    client_port: u16,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    shell_setup: Option<String>,
    directory: TempDir,
    process: Option<Process>,
}

impl Member {
    /// Starts a single-member cluster and waits until it is ready.
    pub(crate) fn alone() -> Self {
        let mut members = Self::cluster(1);
        let mut member = members.remove(0);
        member.start();
        member
    }

    /// Configures the members of a new cluster without starting them.
    pub(crate) fn cluster(size: usize) -> Vec<Self> {
        let peer_urls: Vec<_> = (0..size)
            .map(|_| format!("http://127.0.0.1:{}", free_port()))
            .collect();
        let all: Vec<_> = peer_urls
            .iter()
            .enumerate()
            .map(|(number, url)| format!("m{number}={url}"))
            .collect();
        let initial_cluster = all.join(",");
        let members = peer_urls.into_iter().enumerate();
        members
            .map(|(number, peer_url)| Self::new(number, peer_url, &initial_cluster, "new"))
            .collect()
    }

    /// Configures a member that will join the cluster of `running`. Add its peer URL to that
    /// cluster before starting it.
    pub(crate) fn joining(running: &[Self], number: usize) -> Self {
        let peer_url = format!("http://127.0.0.1:{}", free_port());
        let mut all: Vec<_> = running
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer_url))
            .collect();
        all.push(format!("m{number}={peer_url}"));
        Self::new(number, peer_url, &all.join(","), "existing")
    }

    /// Configures a member of a new cluster that finds its peers through the discovery `token` on
    /// `service`.
    pub(crate) fn discovering(service: &Self, number: usize, token: &str) -> Self {
        let peer_url = format!("http://127.0.0.1:{}", free_port());
        let endpoint = service.client_address();
        Self::new(number, peer_url, "", "new").with(&[
            "--discovery-token",
            token,
            "--discovery-endpoints",
            &endpoint,
        ])
    }

    fn new(number: usize, peer_url: String, initial_cluster: &str, state: &str) -> Self {
        let client_port = free_port();
        let client_url = format!("http://127.0.0.1:{client_port}");
        let name = format!("m{number}");
        let arguments = [
            ("--name", name.as_str()),
            ("--listen-client-urls", &client_url),
            ("--advertise-client-urls", &client_url),
            ("--listen-peer-urls", &peer_url),
            ("--initial-advertise-peer-urls", &peer_url),
            ("--initial-cluster", initial_cluster),
            ("--initial-cluster-state", state),
        ];
        let arguments = arguments
            .iter()
            .flat_map(|(flag, value)| [flag.to_string(), value.to_string()])
            .collect();
        let directory = TempDir::new().unwrap();
        Self {
            name,
            peer_url,
            client_port,
            arguments,
            variables: Vec::new(),
            shell_setup: None,
            directory,
            process: None,
        }
    }

    /// Appends command-line arguments for subsequent starts.
    pub(crate) fn with(mut self, arguments: &[&str]) -> Self {
        self.arguments
            .extend(arguments.iter().map(|argument| (*argument).to_owned()));
        self
    }

    /// Sets an environment variable for subsequent starts.
    pub(crate) fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs shell commands, such as `ulimit`, in the process before each start.
    pub(crate) fn after_shell(mut self, setup: &str) -> Self {
        self.shell_setup = Some(setup.to_owned());
        self
    }

    /// Removes a command-line argument for subsequent starts.
    pub(crate) fn drop_argument(&mut self, argument: &str) {
        self.arguments.retain(|known| known != argument);
    }

    /// Returns the member's default data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Spawns the process without waiting for it to become ready.
    pub(crate) fn launch(&mut self) {
        assert!(self.process.is_none(), "{} is already running", self.name);
        let mut arguments = vec!["--data-dir".to_owned()];
        arguments.push(self.data_dir().to_str().unwrap().to_owned());
        // The test's arguments come last, so that they can override `--data-dir`.
        arguments.extend_from_slice(&self.arguments);
        let variables = self.variables.iter().cloned();
        let mut command = self
            .shell_setup
            .as_deref()
            .map_or_else(quorate, quorate_after);
        self.process = Some(Process::spawn(command.args(&arguments).envs(variables)));
    }

    /// Spawns the process and waits until it is ready.
    pub(crate) fn start(&mut self) {
        self.launch();
        self.wait_ready();
    }

    /// Waits until the member accepts client requests.
    pub(crate) fn wait_ready(&self) {
        self.wait_for_log(READY);
    }

    /// Waits until a log line contains `text`.
    pub(crate) fn wait_for_log(&self, text: &str) {
        let process = self.process.as_ref().unwrap();
        assert!(
            process.log.wait_for(text),
            "{}: no line with {text:?} in\n{}",
            self.name,
            process.log.text()
        );
    }

    /// Returns whether the log so far contains `text`.
    pub(crate) fn has_logged(&self, text: &str) -> bool {
        let process = self.process.as_ref().unwrap();
        process.log.text().contains(text)
    }

    /// Sends SIGKILL. This simulates a crash but not a power loss, because the page cache survives.
    pub(crate) fn kill(&mut self) {
        let mut process = self.process.take().unwrap();
        process.child.kill().unwrap();
        process.child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        let process = self.process.as_ref().unwrap();
        let id = process.child.id().to_string();
        let status = Command::new("kill").args(["-TERM", &id]).status().unwrap();
        assert!(status.success(), "process {id} has already exited");
        self.wait_exit().0
    }

    /// Waits for the process to exit, and returns its exit status and complete log.
    pub(crate) fn wait_exit(&mut self) -> (ExitStatus, String) {
        let mut process = self.process.take().unwrap();
        let exited = process.log.wait_for_end();
        assert!(
            exited,
            "{} did not exit:\n{}",
            self.name,
            process.log.text()
        );
        (process.child.wait().unwrap(), process.log.text())
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.process.as_ref().unwrap().child.id()
    }

    /// Returns the `host:port` of the client listener.
    pub(crate) fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Opens a new gRPC connection to the member.
    pub(crate) async fn channel(&self) -> Channel {
        let url = format!("http://{}", self.client_address());
        Channel::from_shared(url).unwrap().connect().await.unwrap()
    }

    /// Returns a KV client on a new connection.
    pub(crate) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await)
    }

    /// Returns a Watch client on a new connection.
    pub(crate) async fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel().await)
    }

    /// Returns a Lease client on a new connection.
    pub(crate) async fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel().await)
    }

    /// Returns a Cluster client on a new connection.
    pub(crate) async fn membership(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel().await)
    }

    /// Returns a Maintenance client on a new connection.
    pub(crate) async fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel().await)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.child.kill();
            let _ = process.child.wait();
            if std::thread::panicking() {
                eprintln!("---- log of {} ----\n{}", self.name, process.log.text());
            }
        }
    }
}

/// A running `quorate gateway` or `quorate grpc-proxy` process, killed on drop.
pub(crate) struct Proxy {
    port: u16,
    process: Process,
}

impl Proxy {
    /// Runs `quorate <command> start` with `flags` on a free port, and waits until a log line
    /// contains `ready`.
    pub(crate) fn start(command: &str, flags: &[&str], ready: &str) -> Self {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let mut arguments = [command, "start", "--listen-addr", &address].to_vec();
        arguments.extend_from_slice(flags);
        let proxy = Self {
            port,
            process: Process::spawn(quorate().args(&arguments)),
        };
        proxy.wait_for_log(ready);
        proxy
    }

    /// Waits until a log line contains `text`.
    pub(crate) fn wait_for_log(&self, text: &str) {
        let log = &self.process.log;
        assert!(
            log.wait_for(text),
            "no line with {text:?} in\n{}",
            log.text()
        );
    }

    /// Returns the `host:port` that the proxy listens on.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Opens a new gRPC connection to the proxy.
    pub(crate) async fn channel(&self) -> Channel {
        let url = format!("http://{}", self.address());
        let endpoint = Channel::from_shared(url).unwrap();
        endpoint.connect().await.unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.child.kill();
        let _ = self.process.child.wait();
        if std::thread::panicking() {
            eprintln!("---- log of the proxy ----\n{}", self.process.log.text());
        }
    }
}
