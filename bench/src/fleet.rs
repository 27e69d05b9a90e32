//! Manages a cluster of real processes whose membership changes under client load.
//!
//! Each member has its own data directory and, optionally, its own network namespace. [`Fleet`]
//! performs operator actions and waits for them to take effect, and [`step_runner`] sequences and
//! measures those actions. Servers are treated as black boxes, except that the fleet reads WAL file
//! names and log output.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::free_ports;
use crate::faults::client_pool::ClientPool;
use quorate_sim_real::network::{Host, Network};
use quorate_sim_real::operator::{self as api, initial_cluster};
use quorate_sim_real::process::Process;
use quorate_sim_real::retry::until;
use quorate_sim_real::server::{MemberFlags, Server};

/// After sending a snapshot, etcd retains all Raft log entries in memory for this long, for the
/// member that received it.
const ETCD_LOG_RETENTION: Duration = Duration::from_secs(31);

/// A cluster member and its process.
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) client_url: String,
    peer_url: String,
    pub(crate) data: PathBuf,
    server: Server,
    process: Process,
    host: Option<Host>,
    is_voter: bool,
    /// Whether the test has deliberately stopped or partitioned this member.
    is_offline: bool,
}

/// A cluster of server processes, with the clients that send load to it.
pub(crate) struct Fleet {
    directory: PathBuf,
    network: Option<Rc<Network>>,
    members: Vec<Member>,
    pub(crate) clients: ClientPool,
    /// The number of members created so far. New names derive from it, so they are never reused.
    members_created: usize,
    /// The last time that a member received, or may have received, a snapshot.
    snapshot_at: Instant,
}

impl Fleet {
    pub(crate) fn new(directory: &Path, network: Option<Rc<Network>>, clients: ClientPool) -> Self {
        Self {
            directory: directory.to_path_buf(),
            network,
            members: Vec::new(),
            clients,
            members_created: 0,
            snapshot_at: Instant::now(),
        }
    }

    /// Starts a new cluster with one voter per entry of `servers`, and starts their clients.
    pub(crate) async fn bootstrap(&mut self, servers: &[Server]) -> Result<(), String> {
        assert!(
            self.members.is_empty(),
            "the cluster is already bootstrapped"
        );
        let size = servers.len();
        for server in servers {
            let member = self.new_member(server)?;
            self.members.push(member);
        }
        let initial = self
            .members
            .iter()
            .map(Member::initial_cluster_entry)
            .collect::<Vec<_>>();
        for member in &mut self.members {
            member.launch(&initial.join(","), "new")?;
        }
        for index_of in 0..size {
            self.wait_until_ready(index_of).await?;
        }
        let listed = api::list(&self.members[0].client_url).await?;
        for index_of in 0..size {
            let member = &mut self.members[index_of];
            let found = listed
                .iter()
                .find(|listed_member| listed_member.name == member.name);
            member.id = found
                .ok_or("an initial member is missing from the member list")?
                .id;
            self.mark_voter(index_of)?;
        }
        Ok(())
    }

    /// Adds a learner with an empty data directory, starts it, and promotes it once it has caught
    /// up.
    pub(crate) async fn join(&mut self, server: &Server) -> Result<(), String> {
        let mut member = self.new_member(server)?;
        let (id, listed) = api::add_learner(&self.urls(), &member.peer_url).await?;
        member.id = id;
        let name = member.name.clone();
        member.launch(&initial_cluster(&listed, id, &name), "existing")?;
        self.members.push(member);
        let index_of = self.members.len() - 1;
        api::promote(&self.urls(), id).await?;
        self.wait_until_ready(index_of).await?;
        self.on_snapshot();
        self.mark_voter(index_of)
    }

    /// Records that a member has received a snapshot.
    pub(crate) fn on_snapshot(&mut self) {
        self.snapshot_at = Instant::now();
    }

    /// Waits until etcd members resume Raft log compaction, which they suspend after sending a
    /// snapshot.
    pub(crate) async fn wait_for_log_retention_to_end(&self) {
        if self.members.iter().any(Member::is_etcd) {
            tokio::time::sleep_until(self.snapshot_at + ETCD_LOG_RETENTION).await;
        }
    }

    /// Removes a member from the cluster, waits for its process to exit on its own, and deletes its
    /// data.
    pub(crate) async fn remove(&mut self, name: &str) -> Result<(), String> {
        let index_of = self.index_of(name);
        let mut member = self.members.remove(index_of);
        self.clients.detach(&member.client_url);
        self.publish_urls();
        // The request goes to the remaining members, so at least one must be left.
        api::remove(&self.urls(), member.id).await?;
        if member.process.id().is_some() {
            until("waiting for a removed member to exit", async || {
                let ended = member.process.exit_status();
                ended.map(|_| ()).ok_or_else(|| name.to_string())
            })
            .await?;
            member.process.kill();
        }
        wipe(&member.data)
    }

    /// Sends SIGTERM to a member and waits for it to exit.
    pub(crate) async fn stop(&mut self, name: &str) -> Result<(), String> {
        let index_of = self.index_of(name);
        self.set_offline(index_of, true);
        let process = &mut self.members[index_of].process;
        process.signal("-TERM");
        until("waiting for a member to exit", async || {
            let ended = process.exit_status();
            ended.map(|_| ()).ok_or_else(|| name.to_string())
        })
        .await?;
        process.kill();
        Ok(())
    }

    /// Kills a member and destroys its data.
    pub(crate) fn lose_disk(&mut self, name: &str) -> Result<(), String> {
        let index_of = self.index_of(name);
        self.set_offline(index_of, true);
        let member = &mut self.members[index_of];
        member.process.kill();
        wipe(&member.data)
    }

    /// Sets the binary and arguments that a stopped member uses from its next start.
    pub(crate) fn replace_binary(&mut self, name: &str, server: &Server, arguments: Vec<String>) {
        let index_of = self.index_of(name);
        let member = &mut self.members[index_of];
        member.process.set_binary(&server.binary);
        member.process.set_arguments(arguments);
        member.server = server.clone();
    }

    /// Restarts a stopped member and waits until it serves reads.
    pub(crate) async fn start(&mut self, name: &str) -> Result<(), String> {
        let index_of = self.index_of(name);
        self.members[index_of].process.start()?;
        self.wait_until_ready(index_of).await?;
        self.set_offline(index_of, false);
        Ok(())
    }

    /// Marks a member as offline or online. Offline members are excluded from [`Fleet::urls`].
    pub(crate) fn set_offline(&mut self, index_of: usize, is_offline: bool) {
        self.members[index_of].is_offline = is_offline;
        self.publish_urls();
    }

    /// Returns the index of the named member. Panics if there is no such member.
    pub(crate) fn index_of(&self, name: &str) -> usize {
        let found = self.members.iter().position(|member| member.name == name);
        found.expect("the named member is in the fleet")
    }

    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }

    pub(crate) fn member(&self, name: &str) -> &Member {
        &self.members[self.index_of(name)]
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let names = self.members.iter().map(|member| member.name.clone());
        names.collect()
    }

    /// Returns the client URLs of the online voters.
    pub(crate) fn urls(&self) -> Vec<String> {
        let online = self
            .members
            .iter()
            .filter(|member| member.is_online_voter());
        online.map(|member| member.client_url.clone()).collect()
    }

    /// Returns the name of the leader according to the online voters.
    pub(crate) async fn leader(&self) -> Result<String, String> {
        let id = api::leader(&self.urls()).await?;
        let found = self.members.iter().find(|member| member.id == id);
        Ok(found
            .ok_or("the leader is not a known member")?
            .name
            .clone())
    }

    /// Transfers leadership to the named member.
    pub(crate) async fn transfer_leadership(&self, name: &str) -> Result<(), String> {
        api::move_leader(&self.urls(), self.member(name).id).await
    }

    /// Returns the name of the newest member that is not the leader.
    pub(crate) async fn follower(&self) -> Result<String, String> {
        let leader = self.leader().await?;
        let found = self
            .members
            .iter()
            .rev()
            .find(|member| member.name != leader);
        Ok(found.ok_or("there is no follower")?.name.clone())
    }

    /// Waits until every online voter serves linearizable reads. Fails if any of them has exited.
    pub(crate) async fn wait_until_all_ready(&mut self) -> Result<(), String> {
        for index_of in 0..self.members.len() {
            if self.members[index_of].is_online_voter() {
                self.wait_until_ready(index_of).await?;
            }
        }
        Ok(())
    }

    async fn wait_until_ready(&mut self, index_of: usize) -> Result<(), String> {
        let member = &mut self.members[index_of];
        let label = format!("waiting for {} to serve requests", member.name);
        let mut end = None;
        let served = until(&label, async || {
            if let Some(status) = member.process.exit_status() {
                end = Some(status);
                return Ok(());
            }
            api::read(&member.client_url).await.map(|_| ())
        })
        .await;
        let ended = end.map(|status| format!("{} exited unexpectedly ({status})", member.name));
        served
            .and_then(|()| ended.map_or(Ok(()), Err))
            .map_err(|error| format!("{error}\n{}", member.process.last_lines()))
    }

    /// Returns an error with the member's last log lines if any member has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        for member in &mut self.members {
            if member.process.exit_status().is_some() {
                let lines = member.process.last_lines();
                return Err(format!("{} exited unexpectedly:\n{lines}", member.name));
            }
        }
        Ok(())
    }

    /// Returns the index, exit status and last output of a member that has exited unexpectedly, if
    /// any.
    pub(crate) fn exited_member(&mut self) -> Option<(usize, String)> {
        let mut members = self.members.iter_mut().enumerate();
        members.find_map(|(index_of, member)| {
            let status = member.process.exit_status()?;
            Some((
                index_of,
                format!("{status}: {}", member.process.exit_reason()),
            ))
        })
    }

    /// Marks a member as a voter and starts its clients.
    fn mark_voter(&mut self, index_of: usize) -> Result<(), String> {
        self.members[index_of].is_voter = true;
        self.publish_urls();
        self.clients.attach(&self.members[index_of].client_url)
    }

    fn publish_urls(&self) {
        *self
            .clients
            .online_urls
            .lock()
            .expect("the lock is not poisoned") = self.urls();
    }

    /// Returns the name that the next new member will get.
    pub(crate) fn next_name(&self) -> String {
        format!("m{}", self.members_created + 1)
    }

    fn new_member(&mut self, server: &Server) -> Result<Member, String> {
        let name = self.next_name();
        self.members_created += 1;
        let host = match &self.network {
            Some(network) => Some(network.add_host()?),
            None => None,
        };
        let (address, ports) = match &host {
            Some(host) => (host.address.clone(), vec![2379, 2380]),
            None => ("127.0.0.1".to_string(), free_ports(2)?),
        };
        let url = |port: u16| format!("http://{address}:{port}");
        let mut command = host.as_ref().map(Host::command).unwrap_or_default();
        command.push(server.binary.to_string_lossy().into_owned());
        let data = self.directory.join(&name);
        let log = self.directory.join(format!("{name}.log"));
        Ok(Member {
            id: 0,
            client_url: url(ports[0]),
            peer_url: url(ports[1]),
            data,
            server: server.clone(),
            process: Process::new(command, Vec::new(), log),
            host,
            is_voter: false,
            is_offline: false,
            name,
        })
    }
}

impl Member {
    fn is_online_voter(&self) -> bool {
        self.is_voter && !self.is_offline
    }

    pub(crate) fn is_etcd(&self) -> bool {
        self.server.is_etcd()
    }

    pub(crate) fn host(&self) -> Option<&Host> {
        self.host.as_ref()
    }

    /// Returns the number of snapshots that this member has received, according to its log output.
    pub(crate) fn snapshots_received(&self) -> usize {
        self.count_in_log("received and saved database snapshot")
    }

    /// Whether this member has no connection to the peer with ID `other`, according to its latest
    /// log line about that peer.
    pub(crate) fn is_disconnected_from(&self, other: u64) -> bool {
        let log = std::fs::read_to_string(self.process.log()).unwrap_or_default();
        let id = format!("\"peer-id\":\"{other:x}\"");
        let lines = log.lines().filter(|line| line.contains(&id));
        let mut transitions = lines.filter_map(|line| {
            let is_lost = line.contains("\"peer became inactive");
            (is_lost || line.contains("\"peer became active")).then_some(is_lost)
        });
        transitions.next_back().unwrap_or(true)
    }

    fn count_in_log(&self, text: &str) -> usize {
        let log = std::fs::read(self.process.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).matches(text).count()
    }

    /// Returns the first Raft index that this member's WAL may still hold. etcd and Quorate use the
    /// same WAL file names.
    pub(crate) fn first_wal_index(&self) -> Result<u64, String> {
        let directory = self.data.join("member/wal");
        let names = std::fs::read_dir(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let names = names.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        first_index(names).ok_or_else(|| format!("{}: no WAL files", directory.display()))
    }

    fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    fn launch(&mut self, initial_cluster: &str, state: &str) -> Result<(), String> {
        let member_config = MemberFlags {
            name: &self.name,
            data: &self.data,
            peer_url: &self.peer_url,
            client_url: &self.client_url,
            token: "lifecycle",
        };
        let mut arguments = member_config.arguments(initial_cluster, state);
        arguments.extend_from_slice(&self.server.flags);
        self.process.set_arguments(arguments);
        self.process.start()
    }
}

/// Removes a data directory if it exists.
fn wipe(data: &Path) -> Result<(), String> {
    match std::fs::remove_dir_all(data) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{}: {error}", data.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the lowest Raft index in WAL file names such as `0000000000000003-000000000000a1b2.wal`.
fn first_index(names: impl Iterator<Item = String>) -> Option<u64> {
    let indexes = names.filter_map(|name| {
        let (_, index) = name.strip_suffix(".wal")?.split_once('-')?;
        u64::from_str_radix(index, 16).ok()
    });
    indexes.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_index_is_parsed_from_wal_file_names() {
        let names = [
            "0000000000000003-000000000000a1b2.wal",
            "0000000000000002-0000000000000010.wal",
            "0.tmp",
        ];
        assert_eq!(first_index(names.map(String::from).into_iter()), Some(16));
        assert_eq!(first_index(std::iter::once("0.tmp".to_string())), None);
    }
}
