//! Injects, sustains and undoes a fault.

use std::process::Command;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_net::client::Client;
use quorate_sim_real::network::{Filter, Host, LinkQuality};
use quorate_testkit::{Cluster, Process, Signal, retry};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::client_link::ClientLink;
use super::fault::{Fault, Timing};
use crate::error::Context as _;

// The `strace` actions for fsync.
const SLOW_FSYNC: &str = "delay_enter=300ms";
const HUNG_FSYNC: &str = "delay_enter=3600s";
const FAILED_FSYNC: &str = "error=EIO";

/// The one-way latency of a slow link.
const SLOW_LINK: Duration = Duration::from_millis(150);
const LOSS_PPM: u32 = 100_000;
const LARGE_PACKETS: Filter = Filter::DropLargerThan(1400);
const PEER_PORT: u16 = 2380;
/// The learner's peer port, on which nothing listens.
const LEARNER_PORT: u16 = 2390;

/// Applies one fault to a cluster. A repeated fault affects the same members each time.
pub(super) struct Injector<'a> {
    fault: Fault,
    cluster: &'a mut Cluster,
    hosts: &'a [Host],
    admin: &'a Client,
    leader: usize,
    follower: usize,
    has_learner: bool,
    is_in_effect: bool,
    client_link: Option<ClientLink>,
    /// The `strace` processes that delay or fail fsync.
    tracers: Vec<Process>,
}

impl<'a> Injector<'a> {
    pub(super) fn new(
        fault: Fault,
        cluster: &'a mut Cluster,
        hosts: &'a [Host],
        admin: &'a Client,
        leader: usize,
    ) -> Self {
        Self {
            fault,
            follower: (leader + 1) % cluster.len(),
            hosts: &hosts[..cluster.len().min(hosts.len())],
            cluster,
            admin,
            leader,
            has_learner: false,
            is_in_effect: false,
            client_link: None,
            tracers: Vec::new(),
        }
    }

    /// Starts the fault. A periodic, brief or recurring fault also needs [`Self::sustain`].
    pub(super) async fn inject(&mut self) -> Result<(), String> {
        let (hosts, leader, follower) = (self.hosts, self.leader, self.follower);
        let all = 0..self.cluster.len();
        let on_links = |member: usize, apply: fn(&Host, &Host)| {
            for peer in hosts {
                apply(&hosts[member], peer);
                apply(peer, &hosts[member]);
            }
        };
        let isolate = |member| on_links(member, Host::block_link_to);
        let delay = |member| on_links(member, |a, b| a.set_fixed_delay_to(b, SLOW_LINK));
        let lose = |member| on_links(member, |a, b| set_loss(a, b, LOSS_PPM));
        let lose_large = |member| on_links(member, |a, b| a.set_filter_to(b, Some(LARGE_PACKETS)));
        let block_port = Some(Filter::DropToPort(PEER_PORT));
        self.is_in_effect = true;
        match self.fault {
            Fault::LeaderStopped => self.cluster[leader].signal(Signal::TERM),
            Fault::LeaderKilled => self.cluster[leader].signal(Signal::KILL),
            Fault::LeaderFrozen => self.cluster[leader].pause(true),
            Fault::LeaderHostDies | Fault::FollowerHostDies => {
                let member = self.stopped_member().expect("the fault stops a member");
                isolate(member);
                hosts[member].block_clients(true);
                self.cluster[member].signal(Signal::KILL);
            }
            Fault::LeaderDiskSlow | Fault::LeaderDiskSlowRecurs => {
                self.alter_fsync(leader, SLOW_FSYNC).await?
            }
            Fault::FollowerDiskSlow => self.alter_fsync(follower, SLOW_FSYNC).await?,
            Fault::LeaderDiskHung => self.alter_fsync(leader, HUNG_FSYNC).await?,
            Fault::FollowerDiskHung | Fault::MigratedDiskStalls => {
                self.alter_fsync(follower, HUNG_FSYNC).await?
            }
            Fault::LeaderFsyncFails => self.alter_fsync(leader, FAILED_FSYNC).await?,
            Fault::AllDisksSlow => {
                for member in all {
                    self.alter_fsync(member, SLOW_FSYNC).await?;
                }
            }
            Fault::DiskHungAndLearnerAdded => {
                self.alter_fsync(follower, HUNG_FSYNC).await?;
                self.add_learner().await?;
            }
            Fault::DiskHungAndLeaderKilled => {
                self.alter_fsync(follower, HUNG_FSYNC).await?;
                self.cluster[leader].signal(Signal::KILL);
            }
            Fault::LeaderKilledDuringPause => {
                self.cluster[follower].pause(true);
                self.cluster[leader].signal(Signal::KILL);
            }
            Fault::ReaderLinkSlow => {
                self.client_link = Some(ClientLink::new(&hosts[follower], 20)?)
            }
            Fault::WatcherLinkSlow => {
                self.client_link = Some(ClientLink::new(&hosts[follower], 100)?)
            }
            Fault::LeaderNetworkSlow | Fault::LeaderNetworkSlowRecurs => delay(leader),
            Fault::FollowerNetworkSlow => delay(follower),
            Fault::AllLinksSlow => all.for_each(delay),
            Fault::OneLinkCut => self.on_one_link(Host::block_link_to),
            Fault::LeaderIsolated
            | Fault::LeaderOutage500ms
            | Fault::LeaderOutage2500ms
            | Fault::LeaderOutage6s => isolate(leader),
            Fault::FollowerIsolated
            | Fault::FollowerOutage500ms
            | Fault::FollowerOutage1500ms
            | Fault::FollowerOutage2500ms
            | Fault::FollowerOutage4s
            | Fault::FollowerOutage6s
            | Fault::FollowerOutageRecurs => isolate(follower),
            Fault::QuorumLost => all.for_each(isolate),
            Fault::LeaderLosesPackets => lose(leader),
            Fault::FollowerLosesPackets => lose(follower),
            Fault::LeaderLosesLargePackets => lose_large(leader),
            Fault::FollowerLosesLargePackets => lose_large(follower),
            Fault::LeaderPeerPortBlocked => self.filter_incoming(leader, block_port),
            Fault::FollowerPeerPortBlocked => self.filter_incoming(follower, block_port),
            Fault::PeerConnectionsForgotten => {
                all.for_each(|it| self.filter_incoming(it, Some(Filter::ForgetConnections)))
            }
            Fault::LeaderCpuThrottled
            | Fault::OneLinkFlaps
            | Fault::PeerConnectionsReset
            | Fault::PeerProxiesRestart => {}
            // The trial generates this load.
            Fault::FullLoad | Fault::None => {}
        }
        Ok(())
    }

    /// Lets the fault run its course for `duration`.
    pub(super) async fn sustain(&mut self, duration: Duration) -> Result<(), String> {
        timeout(duration, self.follow_timing())
            .await
            .unwrap_or(Ok(()))
    }

    /// Ends and repeats the fault on its schedule. Returns only on an error.
    async fn follow_timing(&mut self) -> Result<(), String> {
        match self.fault.timing() {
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
        for (number, host) in self.hosts.iter().enumerate() {
            if number != self.leader && number != self.follower {
                for peer in self.hosts {
                    host.unblock_link_to(peer);
                    peer.unblock_link_to(host);
                }
            }
        }
        sleep(length / 2).await;
        self.heal()
    }

    /// Runs the cycles of a periodic fault. Returns only on an error.
    async fn repeat(&mut self) -> Result<(), String> {
        let wait_ms = |ms| sleep(Duration::from_millis(ms));
        let mut proxy = self.leader;
        loop {
            match self.fault {
                Fault::LeaderCpuThrottled => {
                    self.cluster[self.leader].pause(true);
                    wait_ms(200).await;
                    self.cluster[self.leader].pause(false);
                    wait_ms(50).await;
                }
                Fault::OneLinkFlaps => {
                    self.on_one_link(Host::block_link_to);
                    wait_ms(700).await;
                    self.on_one_link(Host::unblock_link_to);
                    wait_ms(1300).await;
                }
                Fault::PeerConnectionsReset => {
                    try_join_all(self.hosts.iter().map(reset_peer_connections)).await?;
                    wait_ms(2000).await;
                }
                // To its peers, a member behind a restarting proxy looks like a closed port.
                Fault::PeerProxiesRestart => {
                    self.filter_incoming(proxy, Some(Filter::RefusePort(PEER_PORT)));
                    reset_peer_connections(&self.hosts[proxy]).await?;
                    wait_ms(50).await;
                    self.filter_incoming(proxy, None);
                    wait_ms(950).await;
                    proxy = (proxy + 1) % self.hosts.len();
                }
                _ => std::future::pending().await,
            }
        }
    }

    /// Ends the fault. Fails if a disk fault was not in effect until now.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        if !self.is_in_effect {
            return Ok(());
        }
        self.is_in_effect = false;
        for mut tracer in std::mem::take(&mut self.tracers) {
            // A member exits after a failed fsync, and `strace` with it.
            let may_exit = self.fault == Fault::LeaderFsyncFails
                && self.cluster[self.leader].exit_status().is_some();
            if tracer.exit_status().is_some() && !may_exit {
                return Err(format!("strace exited early: {}", tracer.log().text()));
            }
        }
        self.restore_network();
        self.client_link = None;
        for member in self.cluster.iter_mut().filter(|it| it.is_paused()) {
            member.pause(false);
        }
        if let Some(member) = self.stopped_member() {
            self.cluster[member].kill();
            self.cluster[member].try_launch()?;
        }
        Ok(())
    }

    fn restore_network(&self) {
        let is_lossy = matches!(
            self.fault,
            Fault::LeaderLosesPackets | Fault::FollowerLosesPackets
        );
        for from in self.hosts {
            from.block_clients(false);
            for to in self.hosts {
                from.unblock_link_to(to);
                from.set_fixed_delay_to(to, Duration::ZERO);
                from.set_filter_to(to, None);
                // Any link quality makes the switch queue the link's frames.
                if is_lossy {
                    set_loss(from, to, 0);
                }
            }
        }
    }

    /// Returns the member whose process the fault ends.
    fn stopped_member(&self) -> Option<usize> {
        match self.fault {
            Fault::LeaderStopped
            | Fault::LeaderKilled
            | Fault::LeaderHostDies
            | Fault::LeaderFsyncFails
            | Fault::LeaderKilledDuringPause
            | Fault::DiskHungAndLeaderKilled => Some(self.leader),
            Fault::FollowerHostDies => Some(self.follower),
            _ => None,
        }
    }

    fn on_one_link(&self, apply: fn(&Host, &Host)) {
        apply(&self.hosts[self.leader], &self.hosts[self.follower]);
        apply(&self.hosts[self.follower], &self.hosts[self.leader]);
    }

    fn filter_incoming(&self, member: usize, filter: Option<Filter>) {
        for peer in self.hosts {
            peer.set_filter_to(&self.hosts[member], filter);
        }
    }

    async fn add_learner(&mut self) -> Result<(), String> {
        if std::mem::replace(&mut self.has_learner, true) {
            return Ok(());
        }
        let endpoint = self.admin.endpoints()[self.leader].clone();
        let leader = self.admin.with_endpoint(endpoint).context("client")?;
        let url = format!("http://{}:{LEARNER_PORT}", self.hosts[self.leader].address);
        let added = leader.member_add(vec![url], true).await;
        added.map(drop).context("cannot add a learner")
    }

    /// Uses `strace`, because it works for any server binary. Returns once `strace` has attached.
    async fn alter_fsync(&mut self, member: usize, action: &str) -> Result<(), String> {
        let member = &self.cluster[member];
        let pid = member.process_id().expect("the member was started");
        let arguments = format!(
            "-f -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:{action} -p {pid}"
        );
        let mut strace = Command::new("strace");
        strace.args(arguments.split(' '));
        let tracer = Process::try_spawn(&mut strace, &member.data_dir.with_extension("strace"))?;
        let attached = async || match tracer.log().text() {
            text if text.contains(" attached") => Ok(()),
            text => Err(text),
        };
        retry::until("waiting for strace to attach", attached).await?;
        self.tracers.push(tracer);
        Ok(())
    }
}

/// The next run uses the same hosts, even if this one fails midway.
impl Drop for Injector<'_> {
    fn drop(&mut self) {
        self.restore_network();
    }
}

fn set_loss(from: &Host, to: &Host, loss_ppm: u32) {
    let quality = LinkQuality {
        loss_ppm,
        ..LinkQuality::default()
    };
    from.set_link_quality_to(to, quality);
}

async fn reset_peer_connections(host: &Host) -> Result<(), String> {
    let host = host.clone();
    let reset = spawn_blocking(move || host.reset_connections_on(PEER_PORT));
    reset.await.context("cannot reset connections")?
}
