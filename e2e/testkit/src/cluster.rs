//! The cluster of real processes that all tests, fault injectors and benchmarks run on.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use rustix::process::Signal;

use crate::member::{Member, READY, initial_cluster};
use crate::retry::until;

/// The members of one cluster. It dereferences to a `Vec`, so `cluster[1].kill()` kills a member.
#[derive(Debug)]
pub struct Cluster {
    members: Vec<Member>,
    online_urls: OnlineUrls,
}

/// The client URLs of a cluster's online members, for a task that runs while the cluster changes.
#[derive(Clone, Debug, Default)]
pub struct OnlineUrls(Arc<RwLock<Vec<String>>>);

impl Cluster {
    /// Configures members `m0`, `m1` and so on in `directory`, without starting them.
    pub fn new(binary: impl AsRef<Path>, directory: &Path, size: usize) -> Self {
        let member = |number| Member::new(binary.as_ref(), directory, &format!("m{number}"));
        Self::from_members((0..size).map(member))
    }

    /// Configures Quorate members in temporary directories, without starting them.
    pub fn temporary(size: usize) -> Self {
        Self::from_members((0..size).map(Member::temporary))
    }

    /// Makes `members` the initial members of a new cluster: sets each member's `--initial-cluster`
    /// to the names and current peer URLs of all of them.
    pub fn from_members(members: impl IntoIterator<Item = Member>) -> Self {
        let mut members: Vec<_> = members.into_iter().collect();
        let all = initial_cluster(&members);
        for member in &mut members {
            member.initial_cluster = Some(all.clone());
        }
        let online_urls = OnlineUrls::default();
        Self {
            members,
            online_urls,
        }
    }

    /// Reconfigures every member with `configure`.
    pub fn map(self, configure: impl FnMut(Member) -> Member) -> Self {
        let members = self.members.into_iter().map(configure).collect();
        Self { members, ..self }
    }

    /// Appends command-line arguments to every member.
    pub fn with_args(self, args: &[impl AsRef<str>]) -> Self {
        self.map(|member| member.with_args(args))
    }

    /// Spawns every member's process, without waiting for it to become ready.
    pub fn try_launch(&mut self) -> Result<(), String> {
        self.iter_mut().try_for_each(Member::try_launch)
    }

    /// Like [`Self::try_launch`], but panics on failure.
    pub fn launch(&mut self) {
        self.try_launch().unwrap();
    }

    /// Launches every member and waits until all are ready.
    pub fn start(&mut self) {
        self.launch();
        self.iter().for_each(|member| member.wait_for_log(READY));
    }

    /// Starts the cluster and returns it.
    pub fn started(mut self) -> Self {
        self.start();
        self
    }

    /// Launches every member, and waits until all serve linearizable reads.
    pub async fn serving(mut self) -> Result<Self, String> {
        self.try_launch()?;
        self.wait_until_serving().await?;
        Ok(self)
    }

    /// Waits until every online member serves linearizable reads. Fails if one has exited.
    pub async fn wait_until_serving(&mut self) -> Result<(), String> {
        for member in self.iter_mut().filter(|it| !it.is_offline) {
            member.wait_until_serving().await?;
        }
        Ok(())
    }

    /// Kills every member with SIGKILL.
    pub fn kill(&mut self) {
        self.iter_mut().for_each(Member::kill);
    }

    /// Pauses or resumes every member.
    pub fn pause(&mut self, is_paused: bool) {
        self.iter_mut().for_each(|it| it.pause(is_paused));
    }

    /// Takes a member offline, sends it SIGTERM, and waits for its exit.
    pub async fn stop_member(&mut self, name: &str) -> Result<(), String> {
        self.set_offline(name, true);
        self.member_mut(name).signal(Signal::TERM);
        self.member_mut(name).wait_until_exited().await
    }

    /// Launches a member unless it is running, and puts it online once it serves reads.
    pub async fn start_member(&mut self, name: &str) -> Result<(), String> {
        let member = self.member_mut(name);
        if member.process_id().is_none() {
            member.try_launch()?;
        }
        member.wait_until_serving().await?;
        self.set_offline(name, false);
        Ok(())
    }

    /// Takes a member offline, kills it and deletes its data.
    pub fn lose_disk(&mut self, name: &str) -> Result<(), String> {
        self.set_offline(name, true);
        self.member_mut(name).wipe()
    }

    /// Records whether a member is deliberately stopped or partitioned, and so should not be used.
    pub fn set_offline(&mut self, name: &str, is_offline: bool) {
        self.member_mut(name).is_offline = is_offline;
        *self.online_urls.0.write().unwrap() = self.client_urls();
    }

    /// Returns a view of [`Self::client_urls`] that [`Self::set_offline`] keeps current.
    pub fn online_urls(&self) -> OnlineUrls {
        *self.online_urls.0.write().unwrap() = self.client_urls();
        self.online_urls.clone()
    }

    /// Returns the members that are not marked as offline.
    pub fn online_members(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| !member.is_offline)
    }

    /// Returns the member called `name`, which must exist.
    pub fn member(&self, name: &str) -> &Member {
        self.iter().find(|it| it.name == name).expect(name)
    }

    /// Returns the member called `name`, which must exist.
    pub fn member_mut(&mut self, name: &str) -> &mut Member {
        self.iter_mut().find(|it| it.name == name).expect(name)
    }

    /// Returns the names of all members, oldest first.
    pub fn names(&self) -> Vec<String> {
        self.iter().map(|it| it.name.clone()).collect()
    }

    /// Returns [`Self::names`] without `name`.
    pub fn names_except(&self, name: &str) -> Vec<String> {
        self.names().into_iter().filter(|it| it != name).collect()
    }

    /// Returns the client URL of every online member.
    pub fn client_urls(&self) -> Vec<String> {
        let online = self.online_members();
        online.map(|it| it.client_url.clone()).collect()
    }

    /// Returns the index of a member whose process has exited on its own, if there is one.
    pub fn exited_member(&mut self) -> Option<usize> {
        self.iter_mut().position(|it| it.exit_status().is_some())
    }

    /// Returns the index of a member that has exited on its own, with its status and the reason.
    pub fn first_exit(&mut self) -> Option<(usize, String)> {
        let index = self.exited_member()?;
        let (status, reason) = (self[index].exit_status()?, self[index].log().exit_reason());
        Some((index, format!("{status}: {reason}")))
    }

    /// Like [`Self::first_exit`], but waits up to two seconds, because a crashing server closes its
    /// connections before it exits.
    pub async fn wait_for_crash(&mut self) -> Option<(usize, String)> {
        let exit = until("a crash", async || self.first_exit().ok_or(String::new()));
        let exit = tokio::time::timeout(Duration::from_secs(2), exit).await;
        exit.ok()?.ok()
    }

    /// Fails with a member's last output if that member has exited on its own.
    pub fn check_alive(&mut self) -> Result<(), String> {
        let Some((index, exit)) = self.first_exit() else {
            return Ok(());
        };
        let (name, lines) = (&self[index].name, self[index].log().last_lines());
        Err(format!("member {name} exited with {exit}\n{lines}"))
    }

    /// Returns the index of the leader, as reported by the first member.
    pub async fn leader(&self) -> usize {
        // List the members first: `member_list` is linearizable, so it waits until there is a
        // leader for `status` to report.
        let listed = self[0].member_list().await;
        let id = self[0].status().await.leader;
        let leader = listed.iter().find(|member| member.id == id).unwrap();
        self.iter().position(|it| it.name == leader.name).unwrap()
    }
}

impl OnlineUrls {
    /// Returns the current URLs.
    pub fn get(&self) -> Vec<String> {
        self.0.read().unwrap().clone()
    }
}

impl Deref for Cluster {
    type Target = Vec<Member>;

    fn deref(&self) -> &Vec<Member> {
        &self.members
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Vec<Member> {
        &mut self.members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stopped_member_is_offline_and_only_a_crash_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::new("server", directory.path(), 2);
        let mut cluster = cluster.map(|it| it.with_shell_setup("exec sleep 600"));
        cluster.launch();
        let urls = cluster.online_urls();
        cluster.stop_member("m0").await.unwrap();
        assert_eq!(urls.get(), [cluster[1].client_url.as_str()]);
        assert_eq!(cluster.check_alive(), Ok(()));

        cluster[1].signal(Signal::KILL);
        let error = crate::retry::wait_for("m1 exits", async || cluster.check_alive().err()).await;
        assert!(error.starts_with("member m1 exited"), "{error}");
    }
}
