//! Manages a cluster of real processes whose membership changes.
//!
//! Each member has its own data directory and, optionally, its own network namespace. [`Fleet`]
//! performs operator actions and waits for them to take effect. Servers are treated as black boxes,
//! except that the fleet reads WAL file names and log output.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use quorate_sim_real::network::{Host, Network};
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::retry::until;
use quorate_testkit::{Log, Signal, initial_cluster};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::Context as _;

/// How long to wait for etcd to resume Raft log compaction after it has sent a snapshot. Until
/// then, etcd keeps all log entries in memory, so that the snapshot's receiver can catch up.
const ETCD_LOG_RETENTION: Duration = Duration::from_secs(31);

/// A cluster member and its process.
pub(crate) struct Member {
    pub(crate) process: quorate_testkit::Member,
    pub(crate) id: u64,
    pub(crate) is_etcd: bool,
    /// The member's network namespace, or `None` if all members share the loopback interface.
    pub(crate) host: Option<Host>,
    /// Whether the test has deliberately stopped or partitioned this member.
    is_offline: bool,
}

/// A cluster of server processes. A joining member is added to `members` only once it has been
/// promoted to a voter.
pub(crate) struct Fleet {
    directory: PathBuf,
    members: Vec<Member>,
    network: Option<Rc<Network>>,
    /// Publishes the client URLs of the online members to background tasks.
    online_urls: watch::Sender<Vec<String>>,
    /// The number of members created so far. A new member's name contains this count, so names are
    /// never reused.
    members_created: usize,
    /// The last time that any member received a snapshot. Adding a member is assumed to send one.
    /// etcd suspends Raft log compaction for a while after it sends a snapshot.
    snapshot_at: Instant,
}

impl Fleet {
    /// Starts a new cluster with one voter per entry of `servers`.
    pub(crate) async fn bootstrap(
        directory: &Path,
        network: Option<Rc<Network>>,
        servers: &[Server],
    ) -> Result<Self, String> {
        let mut fleet = Self {
            directory: directory.to_path_buf(),
            members: Vec::new(),
            network,
            online_urls: watch::Sender::default(),
            members_created: 0,
            snapshot_at: Instant::now(),
        };
        for server in servers {
            let member = fleet.new_member(server)?;
            fleet.members.push(member);
        }
        let initial = initial_cluster(fleet.members.iter().map(|member| &member.process));
        for Member { process, .. } in &mut fleet.members {
            process.initial_cluster = Some(initial.clone());
            process.try_launch()?;
        }
        fleet.wait_until_all_ready().await?;
        fleet.update_ids().await?;
        fleet.publish_urls();
        Ok(fleet)
    }

    /// Reads the members' IDs from the member list. A member that has rejoined has a new one.
    pub(crate) async fn update_ids(&mut self) -> Result<(), String> {
        for listed in api::list(&self.urls()[0]).await? {
            let has_peer_url = |it: &&mut Member| listed.peer_urls.contains(&it.process.peer_url);
            let member = self.members.iter_mut().find(has_peer_url);
            member.ok_or("the member list has an unknown member")?.id = listed.id;
        }
        if self.members.iter().any(|member| member.id == 0) {
            return Err("a member is missing from the member list".into());
        }
        Ok(())
    }

    /// Adds a learner with an empty data directory, starts it, and promotes it once it has caught
    /// up. Returns its client URL.
    pub(crate) async fn join(&mut self, server: &Server) -> Result<String, String> {
        let mut member = self.new_member(server)?;
        let process = &mut member.process;
        let (id, listed) = api::add_learner(&self.urls(), &process.peer_url).await?;
        process.initial_cluster = Some(api::initial_cluster(&listed, id, &process.name));
        process.initial_cluster_state = "existing";
        process.try_launch()?;
        api::promote(&self.urls(), id).await?;
        process.wait_until_serving().await?;
        let url = process.client_url.clone();
        self.members.push(Member { id, ..member });
        self.on_snapshot();
        self.publish_urls();
        Ok(url)
    }

    /// Records that a member has just received a snapshot. etcd suspends Raft log compaction for a
    /// while after it sends a snapshot. [`Fleet::wait_for_log_retention_to_end`] measures that
    /// pause from this call.
    pub(crate) fn on_snapshot(&mut self) {
        self.snapshot_at = Instant::now();
    }

    /// Waits until etcd members resume Raft log compaction, which they suspend after sending a
    /// snapshot.
    pub(crate) async fn wait_for_log_retention_to_end(&self) {
        if self.members.iter().any(|member| member.is_etcd) {
            tokio::time::sleep_until(self.snapshot_at + ETCD_LOG_RETENTION).await;
        }
    }

    /// Removes a member from the cluster, waits for its process to exit on its own, and deletes its
    /// data.
    pub(crate) async fn remove(&mut self, name: &str) -> Result<(), String> {
        let mut member = self.members.remove(self.index_of(name));
        self.publish_urls();
        // Send the `MemberRemove` request to the other members. At least one of them must be
        // online.
        api::remove(&self.urls(), member.id).await?;
        if member.process.process_id().is_some() {
            member.wait_for_exit().await?;
        }
        member.wipe()
    }

    /// Sends SIGTERM to a member and waits for it to exit.
    pub(crate) async fn stop(&mut self, name: &str) -> Result<(), String> {
        self.set_offline(name, true);
        let member = self.member_mut(name);
        member.process.signal(Signal::TERM);
        member.wait_for_exit().await
    }

    /// Kills a member and destroys its data.
    pub(crate) fn lose_disk(&mut self, name: &str) -> Result<(), String> {
        self.set_offline(name, true);
        let member = self.member_mut(name);
        member.process.kill();
        member.wipe()
    }

    /// Restarts a stopped member and waits until it serves reads.
    pub(crate) async fn start(&mut self, name: &str) -> Result<(), String> {
        self.member_mut(name).process.try_launch()?;
        self.bring_online(name).await
    }

    /// Restarts a stopped member with the binary of `server`. `arguments` replaces the member's
    /// whole command line.
    pub(crate) async fn start_as(
        &mut self,
        name: &str,
        server: &Server,
        arguments: &[String],
    ) -> Result<(), String> {
        let member = self.member_mut(name);
        member.is_etcd = server.is_etcd();
        member.process.binary = server.binary.clone();
        member.process.try_launch_with(arguments)?;
        self.bring_online(name).await
    }

    async fn bring_online(&mut self, name: &str) -> Result<(), String> {
        self.member_mut(name).process.wait_until_serving().await?;
        self.set_offline(name, false);
        Ok(())
    }

    /// Marks a member as offline or online. Offline members are excluded from [`Fleet::urls`].
    pub(crate) fn set_offline(&mut self, name: &str, is_offline: bool) {
        self.member_mut(name).is_offline = is_offline;
        self.publish_urls();
    }

    fn index_of(&self, name: &str) -> usize {
        let found = self.members.iter().position(|it| it.process.name == name);
        found.expect("the named member is in the fleet")
    }

    pub(crate) fn member(&self, name: &str) -> &Member {
        &self.members[self.index_of(name)]
    }

    fn member_mut(&mut self, name: &str) -> &mut Member {
        let index = self.index_of(name);
        &mut self.members[index]
    }

    pub(crate) fn online_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_offline)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|it| it.process.name.clone())
            .collect()
    }

    /// Returns the names of all members except `name`, oldest member first.
    pub(crate) fn names_except(&self, name: &str) -> Vec<String> {
        self.names().into_iter().filter(|it| it != name).collect()
    }

    /// Returns the client URLs of the online members.
    pub(crate) fn urls(&self) -> Vec<String> {
        let online = self.online_members();
        online.map(|it| it.process.client_url.clone()).collect()
    }

    /// Returns a receiver that always holds the current [`Fleet::urls`].
    pub(crate) fn subscribe_to_urls(&self) -> watch::Receiver<Vec<String>> {
        self.online_urls.subscribe()
    }

    fn publish_urls(&self) {
        self.online_urls.send_replace(self.urls());
    }

    /// Returns the name of the leader according to the online voters.
    pub(crate) async fn leader(&self) -> Result<String, String> {
        let id = api::leader(&self.urls()).await?;
        let found = self.members.iter().find(|member| member.id == id);
        let leader = found.ok_or("the leader is not a known member")?;
        Ok(leader.process.name.clone())
    }

    /// Transfers leadership to the named member.
    pub(crate) async fn transfer_leadership(&self, name: &str) -> Result<(), String> {
        api::move_leader(&self.urls(), self.member(name).id).await
    }

    /// Returns the name of the newest member that is not the leader.
    pub(crate) async fn follower(&self) -> Result<String, String> {
        let mut followers = self.names_except(&self.leader().await?);
        Ok(followers.pop().ok_or("there is no follower")?)
    }

    /// Waits until every online member serves linearizable reads. Fails if any of them has exited.
    pub(crate) async fn wait_until_all_ready(&mut self) -> Result<(), String> {
        for member in self.members.iter_mut().filter(|it| !it.is_offline) {
            member.process.wait_until_serving().await?;
        }
        Ok(())
    }

    /// Returns an error if a member has exited unexpectedly. The error includes that member's last
    /// lines of output.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        let Some((index, _)) = self.exited_member() else {
            return Ok(());
        };
        let process = &self.members[index].process;
        let lines = process.log().last_lines();
        Err(format!("{} exited unexpectedly:\n{lines}", process.name))
    }

    /// Looks for a member that has exited unexpectedly. Returns its index, and a message with its
    /// exit status and last output.
    pub(crate) fn exited_member(&mut self) -> Option<(usize, String)> {
        let mut members = self.members.iter_mut().enumerate();
        members.find_map(|(index, Member { process, .. })| {
            let status = process.exit_status()?;
            Some((index, format!("{status}: {}", process.log().exit_reason())))
        })
    }

    /// Like [`Fleet::exited_member`], but waits up to two seconds for an exit. A crashing server
    /// closes its connections before it exits, so a client can see the failure while the process
    /// still runs.
    pub(crate) async fn wait_for_crash(&mut self) -> Option<(usize, String)> {
        let exit = until("a crash", async || {
            self.exited_member().ok_or_else(String::new)
        });
        let exit = tokio::time::timeout(Duration::from_secs(2), exit).await;
        exit.ok()?.ok()
    }

    /// Returns the name that the next new member will get.
    pub(crate) fn next_name(&self) -> String {
        format!("m{}", self.members_created + 1)
    }

    fn new_member(&mut self, server: &Server) -> Result<Member, String> {
        let name = self.next_name();
        self.members_created += 1;
        let mut process = quorate_testkit::Member::new(&server.binary, &self.directory, &name)
            .with_flag("--initial-cluster-token", "lifecycle")
            .with_args(&server.flags);
        let host = self.network.as_deref().map(Network::add_host).transpose()?;
        if let Some(host) = &host {
            process = process.with_host(&host.address);
            process.wrapper = host.command();
        }
        Ok(Member {
            process,
            id: 0,
            is_etcd: server.is_etcd(),
            host,
            is_offline: false,
        })
    }
}

impl Member {
    /// Returns the number of snapshots that this member has received, according to its log output.
    pub(crate) fn snapshots_received(&self) -> usize {
        self.times_logged("received and saved database snapshot")
    }

    /// Counts the occurrences of `text` in the logs of all of this member's processes.
    pub(crate) fn times_logged(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    /// Whether this member has no connection to the peer with ID `other`, according to its latest
    /// log line about that peer.
    pub(crate) fn is_disconnected_from(&self, other: u64) -> bool {
        let log = self.log();
        let id = format!("\"peer-id\":\"{other:x}\"");
        let lines = log.lines().filter(|line| line.contains(&id));
        let mut transitions = lines.filter_map(|line| {
            let is_lost = line.contains("\"peer became inactive");
            (is_lost || line.contains("\"peer became active")).then_some(is_lost)
        });
        transitions.next_back().unwrap_or(true)
    }

    /// Returns this member's log output, including the output from before any restarts.
    fn log(&self) -> String {
        Log::new(self.process.log().path()).text()
    }

    /// Returns a lower bound on the Raft indexes in this member's WAL, based on the WAL's file
    /// names. etcd and Quorate name these files in the same way.
    pub(crate) fn first_wal_index(&self) -> Result<u64, String> {
        let directory = self.process.data_dir.join("member/wal");
        let names = std::fs::read_dir(&directory).context(directory.display())?;
        let names = names.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        first_index(names).ok_or_else(|| format!("{}: no WAL files", directory.display()))
    }

    /// Waits for the process to exit on its own.
    async fn wait_for_exit(&mut self) -> Result<(), String> {
        let label = format!("waiting for {} to exit", self.process.name);
        let exit = async || self.process.exit_status().ok_or("still running".into());
        until(&label, exit).await?;
        self.process.kill();
        Ok(())
    }

    /// Removes the data directory if it exists.
    fn wipe(&self) -> Result<(), String> {
        match std::fs::remove_dir_all(&self.process.data_dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.context(self.process.data_dir.display()),
        }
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
