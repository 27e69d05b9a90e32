//! A cluster of three real members, and the administrative requests that faults need.
//!
//! The members listen only on Unix sockets in a private directory, and advertise the addresses of
//! the proxies. A client that discovers endpoints from the member list therefore cannot bypass the
//! faults, and this module cannot connect to a server that it did not start.

mod peers;
mod recorder;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_net::client::{Client, Config, User};
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Member, READY, cpus, requests};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::port::Port;
use crate::reaper::{Group, Reaper};
use crate::state::{Block, MEMBERS, State, lock};

/// The user that the program under test logs in as. It has the `root` role.
pub(crate) const USER: &str = "chaos";

/// The election timeout is short, so that the cluster starts and fails over quickly. It also
/// lowers the minimum lease TTL to one second.
const FLAGS: [&str; 4] = [
    "--heartbeat-interval=30",
    "--election-timeout=300",
    "--unsafe-no-fsync",
    "--bcrypt-cost=4",
];
const START_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// The longest path of a Unix socket.
const SOCKET_PATH_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

#[derive(Debug)]
pub(crate) struct Cluster {
    state: Arc<State>,
    reaper: Arc<Reaper>,
    /// The process group of each running member.
    groups: Mutex<[Option<Group>; MEMBERS]>,
    members: Mutex<quorate_testkit::Cluster>,
    /// For each member, a client that connects only to that member.
    clients: Vec<Arc<Client>>,
    recorders: Mutex<JoinSet<()>>,
    directory: PathBuf,
    /// The password of [`USER`] and `root`.
    pub(crate) password: String,
}

impl Cluster {
    /// Starts the members, which advertise `client_urls`, and makes `m1` the leader.
    pub(crate) async fn start(
        state: &Arc<State>,
        reaper: &Arc<Reaper>,
        server: &Path,
        directory: &Path,
        client_urls: &[String],
    ) -> Result<Self, String> {
        if socket(directory, 0, "client").as_os_str().len() > SOCKET_PATH_MAX {
            let path = directory.display();
            return Err(format!(
                "the path {path} is too long for a Unix socket: set TMPDIR to a shorter one"
            ));
        }
        let ports: Vec<_> = (0..MEMBERS)
            .map(|_| Port::open())
            .collect::<Result<_, _>>()?;
        let peer_urls = ports.iter().map(|port| format!("http://{}", port.address));
        let peer_urls: Vec<_> = peer_urls.collect();
        let password = format!("{:032x}", rand::random::<u128>());
        let (mut members, mut clients) = (Vec::new(), Vec::new());
        for (index, port) in ports.into_iter().enumerate() {
            let url = format!("unix://{}", socket(directory, index, "client").display());
            let mut member = Member::new(server, directory, &format!("m{}", index + 1))
                .detached()
                .with_args(&FLAGS)
                // Only m1 campaigns early, because a split vote would double the startup time.
                .with_args(&[format!("--initial-election-tick-advance={}", index == 0)])
                // etcd ignores the path of a peer URL, and binds the host in its working directory.
                .with_flag("--listen-peer-urls", format!("unix://m{}.peer", index + 1))
                .with_flag("--listen-client-urls", &url);
            member.working_directory = Some(directory.to_owned());
            member.peer_url = peer_urls[index].clone();
            member.client_url = client_urls[index].clone();
            members.push(member);
            clients.push(Arc::new(client(&url, &password)?));
            let (socket, urls) = (socket(directory, index, "peer"), peer_urls.clone());
            tokio::spawn(peers::serve(state.clone(), port, index, socket, urls));
        }
        let cluster = Self {
            state: state.clone(),
            reaper: reaper.clone(),
            groups: Mutex::default(),
            members: Mutex::new(quorate_testkit::Cluster::from_members(members)),
            clients,
            recorders: Mutex::default(),
            directory: directory.to_owned(),
            password,
        };
        cluster.launch_all(1).await?;
        // The same leader in every run makes a seed more repeatable.
        cluster.move_leader(0).await?;
        Ok(cluster)
    }

    /// Returns the socket on which `member` serves clients.
    pub(crate) fn client_socket(&self, member: usize) -> PathBuf {
        socket(&self.directory, member, "client")
    }

    /// Launches all members, and records the history after `revision`.
    async fn launch_all(&self, revision: i64) -> Result<(), String> {
        let launched = join_all((0..MEMBERS).map(|member| self.launch(member))).await;
        launched.into_iter().collect::<Result<(), _>>()?;
        for client in &self.clients {
            let recorder = recorder::record(self.state.clone(), client.clone(), revision + 1);
            lock(&self.recorders).spawn(recorder);
        }
        Ok(())
    }

    /// Starts `member` unless it is running, and waits until it serves requests.
    pub(crate) async fn launch(&self, member: usize) -> Result<(), String> {
        if !self.is_down(member) {
            return Ok(());
        }
        let id = {
            let process = &mut lock(&self.members)[member];
            // A member that starts on one CPU has one I/O thread, which keeps it small.
            let launched = cpus::on_one(member, || process.try_launch());
            launched.map_err(|error| format!("cannot start the server {error}"))?;
            process.process_id().expect("the member was launched")
        };
        lock(&self.groups)[member] = Some(self.reaper.adopt(id));
        let deadline = Instant::now() + START_TIMEOUT;
        // Another fault may kill the member again.
        while !self.is_down(member) && !self.is_ready(member, deadline)? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.state.set_down(member, self.is_down(member));
        cpus::unpin_process(id);
        Ok(())
    }

    fn is_down(&self, member: usize) -> bool {
        lock(&self.groups)[member].is_none()
    }

    fn is_ready(&self, member: usize, deadline: Instant) -> Result<bool, String> {
        let member = &mut lock(&self.members)[member];
        if member.has_logged(READY) {
            return Ok(true);
        }
        if member.exit_status().is_some() || Instant::now() > deadline {
            let (name, reason) = (&member.name, member.log().exit_reason());
            return Err(format!("member {name} did not start: {reason}"));
        }
        Ok(false)
    }

    pub(crate) fn kill(&self, member: usize) {
        lock(&self.groups)[member] = None;
        lock(&self.members)[member].kill();
        self.state.set_down(member, true);
        self.state.break_links(member);
    }

    /// Returns an error if a member has exited on its own.
    pub(crate) fn check_members(&self) -> Result<(), String> {
        lock(&self.members).check_alive()
    }

    /// Waits until a member reports that it is the leader, and returns its index and status.
    pub(crate) async fn leader(&self) -> Result<(usize, pb::StatusResponse), String> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            let statuses = join_all((0..MEMBERS).map(|member| self.status(member))).await;
            let statuses = statuses.into_iter().enumerate();
            let statuses = statuses.filter_map(|(index, status)| Some((index, status.ok()?)));
            let leaders = statuses.filter(|(_, status)| status.leader == member_id(status));
            if let Some(leader) = leaders.max_by_key(|(_, status)| status.raft_term) {
                return Ok(leader);
            }
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
        Err("the cluster has no leader".to_owned())
    }

    async fn status(&self, member: usize) -> Result<pb::StatusResponse, String> {
        if self.state.is_blocked(Block::Peers(member)) || self.is_down(member) {
            return Err(format!("m{} is down or partitioned", member + 1));
        }
        let status = timeout(STATUS_TIMEOUT, self.clients[member].status());
        status.await.map_err(text)?.map_err(text)
    }

    /// Sends a request to the leader, and retries a few times if that fails.
    async fn on_leader<'a, T, E: Display, F: Future<Output = Result<T, E>>>(
        &'a self,
        send: impl Fn(&'a Client, pb::StatusResponse) -> F,
    ) -> Result<T, String> {
        let mut attempts = 0;
        loop {
            let (leader, status) = self.leader().await?;
            attempts += 1;
            match send(&self.clients[leader], status).await {
                Err(_) if attempts < 4 => tokio::time::sleep(25 * POLL_INTERVAL).await,
                result => return result.map_err(text),
            }
        }
    }

    pub(crate) async fn move_leader(&self, member: usize) -> Result<(), String> {
        let send = async |client: &Client, leader: pb::StatusResponse| {
            let target = member_id(&self.status(member).await?);
            if target != leader.leader {
                client.move_leader(target).await.map_err(text)?;
            }
            Ok::<_, String>(())
        };
        self.on_leader(send).await
    }

    /// Compacts the history up to the current revision.
    pub(crate) async fn compact(&self) -> Result<(), String> {
        let send = async |client: &Client, leader: pb::StatusResponse| {
            let revision = leader.header.map_or(0, |header| header.revision);
            let physical = false;
            let compacted = client.compact(pb::CompactionRequest { revision, physical });
            match compacted.await {
                Err(error) if error.code() != tonic::Code::OutOfRange => Err(error),
                _ => Ok(()),
            }
        };
        self.on_leader(send).await
    }

    /// Returns the remaining whole seconds of a lease, or -1 if the lease does not exist.
    pub(crate) async fn time_to_live(&self, id: i64) -> Result<i64, String> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let response = self.on_leader(|client, _| client.lease_time_to_live(request));
        Ok(response.await?.ttl)
    }

    pub(crate) async fn revoke(&self, id: i64) -> Result<(), String> {
        let response =
            self.on_leader(|client, _| client.lease_revoke(pb::LeaseRevokeRequest { id }));
        response.await.map(drop)
    }

    /// Raises or clears the NOSPACE alarm of `member_id`.
    pub(crate) async fn set_no_space(&self, member_id: u64, is_on: bool) -> Result<(), String> {
        use pb::alarm_request::AlarmAction::{Activate, Deactivate};
        let request = pb::AlarmRequest {
            action: if is_on { Activate } else { Deactivate }.into(),
            member_id,
            alarm: pb::AlarmType::Nospace.into(),
        };
        let response = self.on_leader(|client, _| client.alarm(request));
        response.await.map(drop)
    }

    pub(crate) async fn enable_auth(&self) -> Result<(), String> {
        let client = &self.clients[0];
        for name in ["root", USER] {
            let user = pb::AuthUserAddRequest {
                password: self.password.clone(),
                ..requests::user_add(name)
            };
            client.user_add(user).await.map_err(text)?;
            let grant = requests::user_grant(name, "root");
            client.user_grant_role(grant).await.map_err(text)?;
        }
        let enabled = client.auth_enable(pb::AuthEnableRequest {}).await;
        enabled.map(drop).map_err(text)
    }

    /// Invalidates the tokens of [`USER`] by setting the same password again. Members then reject
    /// those tokens exactly as they reject expired ones.
    pub(crate) async fn expire_tokens(&self) -> Result<(), String> {
        let request = pb::AuthUserChangePasswordRequest {
            password: self.password.clone(),
            ..requests::password_reset(USER)
        };
        let response = self.on_leader(|client, _| client.user_change_password(request.clone()));
        response.await.map(drop)
    }

    /// Saves a snapshot in a temporary file.
    pub(crate) async fn back_up(&self) -> Result<tempfile::NamedTempFile, String> {
        let mut file = tempfile::NamedTempFile::new_in(&self.directory).map_err(text)?;
        let mut chunks = self.on_leader(|client, _| client.snapshot()).await?;
        while let Some(chunk) = chunks.message().await.map_err(text)? {
            std::io::Write::write_all(&mut file, &chunk.blob).map_err(text)?;
        }
        Ok(file)
    }

    /// Stops all members, restores each from `backup` with the binary `tool`, and starts them.
    pub(crate) async fn restore(&self, tool: &Path, backup: &Path) -> Result<(), String> {
        let run = async |arguments: &[&str]| {
            let mut command = tokio::process::Command::new(tool);
            command.env_clear().kill_on_drop(true).arg("snapshot");
            let output = command.args(arguments).arg(backup).output().await;
            let output = output.map_err(|error| format!("{}: {error}", tool.display()))?;
            match output.status.success() {
                true => Ok(output.stdout),
                false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            }
        };
        let status = run(&["status", "--write-out=json"]).await?;
        let status: serde_json::Value = serde_json::from_slice(&status).map_err(text)?;
        let revision = status["revision"].as_i64().unwrap_or(0).max(1);
        lock(&self.recorders).abort_all();
        (0..MEMBERS).for_each(|member| self.kill(member));
        for member in 0..MEMBERS {
            let flags = {
                let member = &mut lock(&self.members)[member];
                member.wipe()?;
                let initial_cluster = member.initial_cluster.as_deref().unwrap_or_default();
                [
                    "restore".to_owned(),
                    format!("--name={}", member.name),
                    format!("--data-dir={}", member.data_dir.display()),
                    format!("--initial-cluster={initial_cluster}"),
                    format!("--initial-advertise-peer-urls={}", member.peer_url),
                ]
            };
            run(&flags.each_ref().map(String::as_str)).await?;
        }
        self.state.trace().restore(revision);
        self.launch_all(revision).await
    }
}

/// Returns an error that explains how to get a binary, if `path` does not exist.
pub(crate) fn require_binary(path: &Path) -> Result<(), String> {
    match path.is_file() {
        true => Ok(()),
        false if path.ends_with("etcd") || path.ends_with("etcdutl") => Err(format!(
            "cannot find {}: install it from an etcd release",
            path.display()
        )),
        false => Err(format!(
            "cannot find {}: install it next to quorate-sim, or build it with `cargo build --release`",
            path.display()
        )),
    }
}

fn socket(directory: &Path, member: usize, role: &str) -> PathBuf {
    directory.join(format!("m{}.{role}", member + 1))
}

fn client(url: &str, password: &str) -> Result<Client, String> {
    let (name, password) = ("root".to_owned(), password.to_owned());
    let config = Config {
        endpoints: vec![url.parse().map_err(text)?],
        call_timeout: Some(Duration::from_secs(2)),
        user: Some(User { name, password }),
        ..Config::default()
    };
    Client::new(config).map_err(text)
}

fn member_id(status: &pb::StatusResponse) -> u64 {
    status.header.as_ref().map_or(0, |header| header.member_id)
}

fn text(error: impl Display) -> String {
    error.to_string()
}
