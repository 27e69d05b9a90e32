//! Injects, repeats and undoes the faults of a preset on time.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_net::client::Client;
use quorate_sim::case::plan::Direction;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::fault::{Fault, LinkFault, Links};
use quorate_sim_real::network::Filter;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::preset::{Effect, PEER_PORT, Preset, Timing};
use crate::error::Context as _;

/// The learner's peer port, on which nothing listens.
const LEARNER_PORT: u16 = 2390;
/// To its peers, a member behind a restarting proxy looks like a closed port.
const RESTARTING_PROXY: LinkFault = LinkFault::Filtered(Filter::RefusePort(PEER_PORT));

/// Runs one preset on a cluster. A repeated fault affects the same members each time.
pub(super) struct Schedule<'a> {
    preset: Preset,
    cluster: &'a mut Cluster,
    admin: &'a Client,
    leader: usize,
    follower: usize,
    has_learner: bool,
    active: Vec<Fault>,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(
        preset: Preset,
        cluster: &'a mut Cluster,
        admin: &'a Client,
        leader: usize,
    ) -> Self {
        Self {
            preset,
            follower: (leader + 1) % cluster.len(),
            cluster,
            admin,
            leader,
            has_learner: false,
            active: Vec::new(),
        }
    }

    /// Starts the fault. A periodic, brief or recurring fault also needs [`Self::sustain`].
    pub(super) async fn inject(&mut self) -> Result<(), String> {
        for &effect in self.preset.effects() {
            for fault in self.resolve(effect) {
                self.apply(fault)?;
                self.cluster.wait_until_injected().await?;
            }
        }
        if self.preset == Preset::DiskHungAndLearnerAdded && !self.has_learner {
            self.has_learner = true;
            self.add_learner().await?;
        }
        Ok(())
    }

    /// Lets the fault run its course for `duration`.
    pub(super) async fn sustain(&mut self, duration: Duration) -> Result<(), String> {
        timeout(duration, self.follow_timing())
            .await
            .unwrap_or(Ok(()))
    }

    /// Ends the fault. Fails if a disk fault was not in effect until now.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        let mut active = self.active.drain(..);
        active.try_for_each(|fault| self.cluster.undo(&fault))
    }

    fn apply(&mut self, fault: Fault) -> Result<(), String> {
        self.cluster.inject(&fault)?;
        self.active.push(fault);
        Ok(())
    }

    /// Assigns members to the roles of `effect`.
    fn resolve(&self, effect: Effect) -> Vec<Fault> {
        use Direction::{Both, In};
        let (leader, follower) = (self.leader, self.follower);
        let all = Vec::from_iter(0..self.cluster.len());
        let on_links = |inside: &[usize], outside: &[usize], direction, fault| {
            let links = Links::between(inside, outside, direction);
            vec![Fault::Links(links, fault)]
        };
        match effect {
            Effect::Leader(fault) => vec![Fault::Member(leader, fault)],
            Effect::Follower(fault) => vec![Fault::Member(follower, fault)],
            Effect::AllMembers(fault) => all.iter().map(|&it| Fault::Member(it, fault)).collect(),
            Effect::LeaderLinks(fault) => on_links(&[leader], &all, Both, fault),
            Effect::FollowerLinks(fault) => on_links(&[follower], &all, Both, fault),
            Effect::LinksToLeader(fault) => on_links(&[leader], &all, In, fault),
            Effect::LinksToFollower(fault) => on_links(&[follower], &all, In, fault),
            Effect::OneLink(fault) => on_links(&[leader], &[follower], Both, fault),
            Effect::AllLinks(fault) => on_links(&all, &all, Both, fault),
        }
    }

    /// Ends and repeats the fault on its schedule. Returns only on an error.
    async fn follow_timing(&mut self) -> Result<(), String> {
        match self.preset.timing() {
            Timing::Sustained => self.repeat().await,
            Timing::Brief { length } => {
                self.heal_after(length).await?;
                std::future::pending().await
            }
            Timing::Recurring { length, pause } => loop {
                self.heal_after(length).await?;
                sleep(pause).await;
                self.inject().await?;
            },
        }
    }

    /// Ends the fault after `length`. Cut links return at half of that time, except for the one
    /// between the leader and the follower. TCP's backoff has the same effect, but only by chance.
    async fn heal_after(&mut self, length: Duration) -> Result<(), String> {
        sleep(length / 2).await;
        let is_cut = |it: &mut Fault| matches!(it, Fault::Links(_, LinkFault::Cut));
        if let Some(outage) = self.active.pop_if(is_cut) {
            let last = Links::between(&[self.leader], &[self.follower], Direction::Both);
            self.apply(Fault::Links(last, LinkFault::Cut))?;
            self.cluster.undo(&outage)?;
        }
        sleep(length / 2).await;
        self.heal()
    }

    /// Runs the cycles of a periodic fault. Returns only on an error.
    async fn repeat(&mut self) -> Result<(), String> {
        let (size, mut proxy) = (self.cluster.len(), self.leader);
        loop {
            let (on_ms, off_ms) = match self.preset {
                Preset::LeaderCpuThrottled => (200, 50),
                Preset::OneLinkFlaps => (700, 1300),
                Preset::PeerConnectionsReset => {
                    try_join_all((0..size).map(|it| self.reset_peer_connections(it))).await?;
                    (0, 2000)
                }
                Preset::PeerProxiesRestart => {
                    let incoming = Links::around(proxy, size, Direction::In);
                    self.apply(Fault::Links(incoming, RESTARTING_PROXY))?;
                    self.reset_peer_connections(proxy).await?;
                    proxy = (proxy + 1) % size;
                    (50, 950)
                }
                _ => std::future::pending().await,
            };
            sleep(Duration::from_millis(on_ms)).await;
            self.heal()?;
            sleep(Duration::from_millis(off_ms)).await;
            self.inject().await?;
        }
    }

    async fn reset_peer_connections(&self, member: usize) -> Result<(), String> {
        let host = self.cluster.host(member)?.clone();
        let reset = spawn_blocking(move || host.reset_connections_on(PEER_PORT));
        reset.await.context("cannot reset connections")?
    }

    async fn add_learner(&self) -> Result<(), String> {
        let endpoint = self.admin.endpoints()[self.leader].clone();
        let leader = self.admin.with_endpoint(endpoint).context("client")?;
        let address = &self.cluster.host(self.leader)?.address;
        let url = format!("http://{address}:{LEARNER_PORT}");
        let added = leader.member_add(vec![url], true).await;
        added.map(drop).context("cannot add a learner")
    }
}
