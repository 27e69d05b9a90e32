//! A set of members that bootstrap a cluster together.

use std::ops::{Deref, DerefMut};
use std::path::Path;

use crate::member::{Member, READY, initial_cluster};

/// The members of one cluster. It dereferences to a `Vec`, so `cluster[1].kill()` kills a member.
#[derive(Debug)]
pub struct Cluster(Vec<Member>);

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
        Self(members)
    }

    /// Reconfigures every member with `configure`.
    pub fn map(self, configure: impl FnMut(Member) -> Member) -> Self {
        Self(self.0.into_iter().map(configure).collect())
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

    /// Returns the client URL of every member.
    pub fn client_urls(&self) -> Vec<String> {
        self.iter().map(|it| it.client_url.clone()).collect()
    }

    /// Returns the index of a member whose process has exited on its own, if there is one.
    pub fn exited_member(&mut self) -> Option<usize> {
        self.iter_mut().position(|it| it.exit_status().is_some())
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

impl Deref for Cluster {
    type Target = Vec<Member>;

    fn deref(&self) -> &Vec<Member> {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Vec<Member> {
        &mut self.0
    }
}
