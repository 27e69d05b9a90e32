//! The faults, and how each is injected and undone.

use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use quorate_sim_real::network::Host;
use quorate_testkit::{Cluster, Process, Signal};

const SLOW_FSYNC: Duration = Duration::from_millis(300);
const HUNG_FSYNC: Duration = Duration::from_secs(3600);
/// The one-way latency of a slow link.
const SLOW_LINK: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    LeaderStopped,
    LeaderKilled,
    LeaderFrozen,
    LeaderDiskSlow,
    FollowerDiskSlow,
    LeaderDiskHung,
    FollowerDiskHung,
    LeaderNetworkSlow,
    OneLinkCut,
    LeaderIsolated,
    FollowerIsolated,
    AllDisksSlow,
    AllLinksSlow,
    FullLoad,
}

impl Fault {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::LeaderStopped => "Leader stopped with SIGTERM",
            Self::LeaderKilled => "Leader killed",
            Self::LeaderFrozen => "Leader frozen",
            Self::LeaderDiskSlow => "Leader's fsync takes 300 ms",
            Self::FollowerDiskSlow => "Follower's fsync takes 300 ms",
            Self::LeaderDiskHung => "Leader's disk hangs",
            Self::FollowerDiskHung => "Follower's disk hangs",
            Self::LeaderNetworkSlow => "Leader's links delayed by 150 ms",
            Self::OneLinkCut => "One of the leader's links cut",
            Self::LeaderIsolated => "Leader cut off from its peers",
            Self::FollowerIsolated => "Follower cut off from its peers",
            Self::AllDisksSlow => "Every fsync takes 300 ms",
            Self::AllLinksSlow => "All links delayed by 150 ms",
            Self::FullLoad => "Full write load on all members",
        }
    }

    /// Returns whether the fault affects all members equally, so that no other leader is better.
    pub(super) fn is_uniform(self) -> bool {
        matches!(
            self,
            Self::AllDisksSlow | Self::AllLinksSlow | Self::FullLoad
        )
    }
}

/// Applies one fault to a cluster. A repeated fault affects the same members each time.
pub(super) struct Injector<'a> {
    fault: Fault,
    cluster: &'a mut Cluster,
    hosts: &'a [Host],
    leader: usize,
    /// The `strace` processes that delay fsync.
    tracers: Vec<Process>,
}

impl<'a> Injector<'a> {
    pub(super) fn new(
        fault: Fault,
        cluster: &'a mut Cluster,
        hosts: &'a [Host],
        leader: usize,
    ) -> Self {
        let tracers = Vec::new();
        Self {
            fault,
            cluster,
            hosts,
            leader,
            tracers,
        }
    }

    pub(super) fn inject(&mut self) -> Result<(), String> {
        let (hosts, leader) = (self.hosts, self.leader);
        let (mut all, follower) = (0..hosts.len(), (leader + 1) % hosts.len());
        let cut = |a: usize, b: usize| {
            hosts[a].block_link_to(&hosts[b]);
            hosts[b].block_link_to(&hosts[a]);
        };
        let delay_links = |member: usize| {
            for peer in hosts {
                hosts[member].set_fixed_delay_to(peer, SLOW_LINK);
                peer.set_fixed_delay_to(&hosts[member], SLOW_LINK);
            }
        };
        match self.fault {
            Fault::LeaderStopped => self.cluster[leader].signal(Signal::TERM),
            Fault::LeaderKilled => self.cluster[leader].signal(Signal::KILL),
            Fault::LeaderFrozen => self.cluster[leader].pause(true),
            Fault::LeaderDiskSlow => self.delay_fsync(leader, SLOW_FSYNC)?,
            Fault::FollowerDiskSlow => self.delay_fsync(follower, SLOW_FSYNC)?,
            Fault::LeaderDiskHung => self.delay_fsync(leader, HUNG_FSYNC)?,
            Fault::FollowerDiskHung => self.delay_fsync(follower, HUNG_FSYNC)?,
            Fault::LeaderNetworkSlow => delay_links(leader),
            Fault::OneLinkCut => cut(leader, follower),
            Fault::LeaderIsolated => all.for_each(|peer| cut(leader, peer)),
            Fault::FollowerIsolated => all.for_each(|peer| cut(follower, peer)),
            Fault::AllDisksSlow => all.try_for_each(|it| self.delay_fsync(it, SLOW_FSYNC))?,
            Fault::AllLinksSlow => all.for_each(delay_links),
            // The trial generates this load.
            Fault::FullLoad => {}
        }
        Ok(())
    }

    /// Ends the fault. Fails if a disk fault was not in effect until now.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        for mut tracer in self.tracers.drain(..) {
            if tracer.exit_status().is_some() {
                return Err(format!("strace exited early: {}", tracer.log().text()));
            }
        }
        for from in self.hosts {
            for to in self.hosts {
                from.unblock_link_to(to);
                from.set_fixed_delay_to(to, Duration::ZERO);
            }
        }
        let leader = &mut self.cluster[self.leader];
        match self.fault {
            Fault::LeaderStopped | Fault::LeaderKilled => {
                leader.kill();
                leader.try_launch()?;
            }
            Fault::LeaderFrozen => leader.pause(false),
            _ => {}
        }
        Ok(())
    }

    /// Uses `strace`, because it works for any server binary.
    fn delay_fsync(&mut self, member: usize, delay: Duration) -> Result<(), String> {
        let member = &self.cluster[member];
        let arguments = format!(
            "-f -q -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter={}ms \
             -p {}",
            delay.as_millis(),
            member.process_id().expect("the member was started")
        );
        let mut strace = Command::new("strace");
        strace.args(arguments.split(' '));
        let log = member.data_dir.with_extension("strace");
        self.tracers.push(Process::try_spawn(&mut strace, &log)?);
        Ok(())
    }
}
