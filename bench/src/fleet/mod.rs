//! A cluster whose members come and go while clients use it: real processes, each with an own data directory, in one
//! network or each in an own namespace.
//!
//! A fleet carries out what an operator does, with all the waiting that belongs to it; [`trial`] puts such steps in a row
//! and measures them. It never looks into a server, except that it reads the names of log files and counts lines of logs.

pub(crate) mod client_pool;
pub(crate) mod filler;
pub(crate) mod step_runner;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::free_ports;
use client_pool::ClientPool;
use quorate_sim_real::network::{Host, Network};
use quorate_sim_real::operator::{self as api, initial_cluster};
use quorate_sim_real::process::Process;
use quorate_sim_real::retry::until;
use quorate_sim_real::server::{MemberFlags, Server};

/// For so long after it has sent a snapshot, an etcd keeps all entries in its memory for the member that got it.
const ETCD_LOG_RETENTION: Duration = Duration::from_secs(31);

/// One member, from its addition to its removal.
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
    /// Stopped or cut off on purpose.
    is_offline: bool,
}

/// The cluster.
pub(crate) struct Fleet {
    directory: PathBuf,
    network: Option<Rc<Network>>,
    members: Vec<Member>,
    pub(crate) clients: ClientPool,
    /// Names are never given twice.
    members_created: usize,
    /// When a member last got a snapshot, or may have got one.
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

    /// Starts a new cluster with a voter of each of these servers, and their clients.
    pub(crate) async fn bootstrap(&mut self, servers: &[Server]) -> Result<(), String> {
        assert!(self.members.is_empty(), "a cluster is founded once");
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

    /// Adds a learner with an empty disk, starts it and promotes it as soon as it is in sync.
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

    /// A member has got a snapshot.
    pub(crate) fn on_snapshot(&mut self) {
        self.snapshot_at = Instant::now();
    }

    /// Waits until every member drops old entries again, which an etcd does not after a snapshot.
    pub(crate) async fn wait_for_log_retention_to_end(&self) {
        if self.members.iter().any(Member::is_etcd) {
            tokio::time::sleep_until(self.snapshot_at + ETCD_LOG_RETENTION).await;
        }
    }

    /// Removes a member and waits until it has stopped by itself, if it runs.
    pub(crate) async fn remove(&mut self, name: &str) -> Result<(), String> {
        let index_of = self.index_of(name);
        let mut member = self.members.remove(index_of);
        self.clients.detach(&member.client_url);
        self.publish_urls();
        // The last member cannot remove itself: one must be left.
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

    /// SIGTERM, and waits until the process is gone.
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

    /// Has a member that was stopped run another program with these arguments from its next start on.
    pub(crate) fn replace_binary(&mut self, name: &str, server: &Server, arguments: Vec<String>) {
        let index_of = self.index_of(name);
        let member = &mut self.members[index_of];
        member.process.set_binary(&server.binary);
        member.process.set_arguments(arguments);
        member.server = server.clone();
    }

    /// Starts a member that was stopped, and waits until it serves.
    pub(crate) async fn start(&mut self, name: &str) -> Result<(), String> {
        let index_of = self.index_of(name);
        self.members[index_of].process.start()?;
        self.wait_until_ready(index_of).await?;
        self.set_offline(index_of, false);
        Ok(())
    }

    /// Marks a member as one that is not asked for now, or as one that is back.
    pub(crate) fn set_offline(&mut self, index_of: usize, is_offline: bool) {
        self.members[index_of].is_offline = is_offline;
        self.publish_urls();
    }

    /// Where a member stands among the others.
    pub(crate) fn index_of(&self, name: &str) -> usize {
        let found = self.members.iter().position(|member| member.name == name);
        found.expect("a member is named while it is there")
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

    /// The client URLs of the voters that are not away.
    pub(crate) fn urls(&self) -> Vec<String> {
        let online = self
            .members
            .iter()
            .filter(|member| member.is_online_voter());
        online.map(|member| member.client_url.clone()).collect()
    }

    /// The name of the member that leads those that are not away.
    pub(crate) async fn leader(&self) -> Result<String, String> {
        let id = api::leader(&self.urls()).await?;
        let found = self.members.iter().find(|member| member.id == id);
        Ok(found
            .ok_or("the leader is not a known member")?
            .name
            .clone())
    }

    /// Hands the leadership to a member.
    pub(crate) async fn transfer_leadership(&self, name: &str) -> Result<(), String> {
        api::move_leader(&self.urls(), self.member(name).id).await
    }

    /// The name of a member that does not lead.
    pub(crate) async fn follower(&self) -> Result<String, String> {
        let leader = self.leader().await?;
        let found = self
            .members
            .iter()
            .rev()
            .find(|member| member.name != leader);
        Ok(found.ok_or("there is no follower")?.name.clone())
    }

    /// Waits until every voter that is not away serves linearizable reads; none may have ended by itself.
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

    /// A member that has ended by itself.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        for member in &mut self.members {
            if member.process.exit_status().is_some() {
                let lines = member.process.last_lines();
                return Err(format!("{} exited unexpectedly:\n{lines}", member.name));
            }
        }
        Ok(())
    }

    /// The place of a member that has ended by itself, and why, by its last words.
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

    /// A member becomes a voter that clients ask.
    fn mark_voter(&mut self, index_of: usize) -> Result<(), String> {
        self.members[index_of].is_voter = true;
        self.publish_urls();
        self.clients.attach(&self.members[index_of].client_url)
    }

    fn publish_urls(&self) {
        *self.clients.online_urls.lock().expect("no panic") = self.urls();
    }

    /// The name of the member that joins next.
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

    /// How often a member has received a snapshot, by its own log.
    pub(crate) fn snapshots_received(&self) -> usize {
        self.count_in_log("received and saved database snapshot")
    }

    /// Whether a member has no connection to another one, by the last word about it in its own log.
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

    /// The first index that its log files may still hold; etcd and Quorate name the files alike.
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

/// Removes a data directory, if it is there.
fn wipe(data: &Path) -> Result<(), String> {
    match std::fs::remove_dir_all(data) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{}: {error}", data.display()))
        }
        _ => Ok(()),
    }
}

/// The lowest index in names such as `0000000000000003-000000000000a1b2.wal`.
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
