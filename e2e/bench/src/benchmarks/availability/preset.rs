//! The benchmark's named faults. Each is a preset: a list of the cluster's faults, with a timing.

use std::time::Duration;

use clap::ValueEnum;
use quorate_sim_real::fault::{LinkFault, MemberFault};
use quorate_sim_real::network::Filter;
use serde::Serialize;

pub(super) const PEER_PORT: u16 = 2380;

const SLOW_DISK: MemberFault = MemberFault::SlowFsync(Duration::from_millis(300));
const HUNG_DISK: MemberFault = MemberFault::SlowFsync(Duration::from_secs(3600));
const SLOW_LINK: LinkFault = LinkFault::Delayed(Duration::from_millis(150));
const PACKET_LOSS: LinkFault = LinkFault::Lossy(100_000);
const WRONG_MTU: LinkFault = LinkFault::Filtered(Filter::DropLargerThan(1400));
const BLOCKED_PORT: LinkFault = LinkFault::Filtered(Filter::DropToPort(PEER_PORT));
const FORGOTTEN: LinkFault = LinkFault::Filtered(Filter::ForgetConnections);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Preset {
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
    /// A control run.
    None,
    LeaderHostDies,
    FollowerHostDies,
    LeaderFsyncFails,
    LeaderCpuThrottled,
    LeaderLosesPackets,
    FollowerLosesPackets,
    LeaderLosesLargePackets,
    FollowerLosesLargePackets,
    LeaderPeerPortBlocked,
    FollowerPeerPortBlocked,
    OneLinkFlaps,
    FollowerNetworkSlow,
    PeerConnectionsReset,
    PeerConnectionsForgotten,
    PeerProxiesRestart,
    DiskHungAndLearnerAdded,
    DiskHungAndLeaderKilled,
    QuorumLost,
    #[value(name = "follower-outage-500ms")]
    #[serde(rename = "follower-outage-500ms")]
    FollowerOutage500ms,
    #[value(name = "follower-outage-1500ms")]
    #[serde(rename = "follower-outage-1500ms")]
    FollowerOutage1500ms,
    #[value(name = "follower-outage-2500ms")]
    #[serde(rename = "follower-outage-2500ms")]
    FollowerOutage2500ms,
    #[value(name = "follower-outage-4s")]
    #[serde(rename = "follower-outage-4s")]
    FollowerOutage4s,
    #[value(name = "follower-outage-6s")]
    #[serde(rename = "follower-outage-6s")]
    FollowerOutage6s,
    #[value(name = "leader-outage-500ms")]
    #[serde(rename = "leader-outage-500ms")]
    LeaderOutage500ms,
    #[value(name = "leader-outage-2500ms")]
    #[serde(rename = "leader-outage-2500ms")]
    LeaderOutage2500ms,
    #[value(name = "leader-outage-6s")]
    #[serde(rename = "leader-outage-6s")]
    LeaderOutage6s,
    LeaderKilledDuringPause,
    MigratedDiskStalls,
    FollowerOutageRecurs,
    LeaderDiskSlowRecurs,
    LeaderNetworkSlowRecurs,
    ReaderLinkSlow,
    WatcherLinkSlow,
}

/// A fault, and the role that it affects. The follower is the member after the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Leader(MemberFault),
    Follower(MemberFault),
    AllMembers(MemberFault),
    LeaderLinks(LinkFault),
    FollowerLinks(LinkFault),
    LinksToLeader(LinkFault),
    LinksToFollower(LinkFault),
    /// Affects the link between the leader and the follower.
    OneLink(LinkFault),
    AllLinks(LinkFault),
}

/// The part of a run in which a fault is in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timing {
    Sustained,
    Brief { length: Duration },
    Recurring { length: Duration, pause: Duration },
}

impl Preset {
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
            Self::None => "No fault",
            Self::LeaderHostDies => "Leader's host dies silently",
            Self::FollowerHostDies => "Follower's host dies silently",
            Self::LeaderFsyncFails => "Leader's fsync fails",
            Self::LeaderCpuThrottled => "Leader runs 50 ms of every 250 ms",
            Self::LeaderLosesPackets => "Leader loses 10 % of packets",
            Self::FollowerLosesPackets => "Follower loses 10 % of packets",
            Self::LeaderLosesLargePackets => "Leader loses large packets",
            Self::FollowerLosesLargePackets => "Follower loses large packets",
            Self::LeaderPeerPortBlocked => "Leader's peer port blocked",
            Self::FollowerPeerPortBlocked => "Follower's peer port blocked",
            Self::OneLinkFlaps => "One of the leader's links flaps",
            Self::FollowerNetworkSlow => "Follower's links delayed by 150 ms",
            Self::PeerConnectionsReset => "Peer connections reset every 2 s",
            Self::PeerConnectionsForgotten => "Firewall forgets the peer connections",
            Self::PeerProxiesRestart => "Peer proxies restart in turn",
            Self::DiskHungAndLearnerAdded => "Follower's disk hangs, learner added",
            Self::DiskHungAndLeaderKilled => "Disk hangs and leader killed, of five",
            Self::QuorumLost => "Quorum lost",
            Self::FollowerOutage500ms => "Follower cut off for 0.5 s",
            Self::FollowerOutage1500ms => "Follower cut off for 1.5 s",
            Self::FollowerOutage2500ms => "Follower cut off for 2.5 s",
            Self::FollowerOutage4s => "Follower cut off for 4 s",
            Self::FollowerOutage6s => "Follower cut off for 6 s",
            Self::LeaderOutage500ms => "Leader cut off for 0.5 s",
            Self::LeaderOutage2500ms => "Leader cut off for 2.5 s",
            Self::LeaderOutage6s => "Leader cut off for 6 s",
            Self::LeaderKilledDuringPause => "Leader killed, follower paused for 2.5 s",
            Self::MigratedDiskStalls => "Disk of etcd's follower hangs for 6 s",
            Self::FollowerOutageRecurs => "Follower cut off for 2.5 s of every 6 s",
            Self::LeaderDiskSlowRecurs => "Leader's fsync slow for 5 s of every 7 s",
            Self::LeaderNetworkSlowRecurs => "Leader's links delayed for 4 s of every 7 s",
            Self::ReaderLinkSlow => "Large reads over 20 Mbit/s",
            Self::WatcherLinkSlow => "Watch fan-out over 100 Mbit/s",
        }
    }

    /// Returns the faults to inject, in order.
    pub(super) fn effects(self) -> &'static [Effect] {
        use Effect::*;
        use LinkFault::Cut;
        use MemberFault::*;
        match self {
            Self::LeaderStopped => &[Leader(Terminate)],
            Self::LeaderKilled => &[Leader(Kill)],
            Self::LeaderFrozen | Self::LeaderCpuThrottled => &[Leader(Pause)],
            Self::LeaderHostDies => &[Leader(PowerOff)],
            Self::FollowerHostDies => &[Follower(PowerOff)],
            Self::LeaderKilledDuringPause => &[Follower(Pause), Leader(Kill)],
            Self::LeaderDiskSlow | Self::LeaderDiskSlowRecurs => &[Leader(SLOW_DISK)],
            Self::FollowerDiskSlow => &[Follower(SLOW_DISK)],
            Self::AllDisksSlow => &[AllMembers(SLOW_DISK)],
            Self::LeaderDiskHung => &[Leader(HUNG_DISK)],
            Self::FollowerDiskHung | Self::MigratedDiskStalls => &[Follower(HUNG_DISK)],
            Self::DiskHungAndLearnerAdded => &[Follower(HUNG_DISK)],
            Self::DiskHungAndLeaderKilled => &[Follower(HUNG_DISK), Leader(Kill)],
            Self::LeaderFsyncFails => &[Leader(FailedFsync)],
            Self::ReaderLinkSlow => &[Follower(SlowClientLink(20))],
            Self::WatcherLinkSlow => &[Follower(SlowClientLink(100))],
            Self::LeaderNetworkSlow | Self::LeaderNetworkSlowRecurs => &[LeaderLinks(SLOW_LINK)],
            Self::FollowerNetworkSlow => &[FollowerLinks(SLOW_LINK)],
            Self::AllLinksSlow => &[AllLinks(SLOW_LINK)],
            Self::OneLinkCut | Self::OneLinkFlaps => &[OneLink(Cut)],
            Self::LeaderIsolated
            | Self::LeaderOutage500ms
            | Self::LeaderOutage2500ms
            | Self::LeaderOutage6s => &[LeaderLinks(Cut)],
            Self::FollowerIsolated
            | Self::FollowerOutage500ms
            | Self::FollowerOutage1500ms
            | Self::FollowerOutage2500ms
            | Self::FollowerOutage4s
            | Self::FollowerOutage6s
            | Self::FollowerOutageRecurs => &[FollowerLinks(Cut)],
            Self::QuorumLost => &[AllLinks(Cut)],
            Self::LeaderLosesPackets => &[LeaderLinks(PACKET_LOSS)],
            Self::FollowerLosesPackets => &[FollowerLinks(PACKET_LOSS)],
            Self::LeaderLosesLargePackets => &[LeaderLinks(WRONG_MTU)],
            Self::FollowerLosesLargePackets => &[FollowerLinks(WRONG_MTU)],
            Self::LeaderPeerPortBlocked => &[LinksToLeader(BLOCKED_PORT)],
            Self::FollowerPeerPortBlocked => &[LinksToFollower(BLOCKED_PORT)],
            Self::PeerConnectionsForgotten => &[AllLinks(FORGOTTEN)],
            // The schedule resets connections.
            Self::PeerConnectionsReset | Self::PeerProxiesRestart => &[],
            // The trial generates this load.
            Self::FullLoad | Self::None => &[],
        }
    }

    pub(super) fn timing(self) -> Timing {
        let brief = |length_ms| Timing::Brief {
            length: Duration::from_millis(length_ms),
        };
        let recurring = |length_ms, pause_ms| Timing::Recurring {
            length: Duration::from_millis(length_ms),
            pause: Duration::from_millis(pause_ms),
        };
        match self {
            Self::FollowerOutage500ms | Self::LeaderOutage500ms => brief(500),
            Self::FollowerOutage1500ms => brief(1500),
            Self::FollowerOutage2500ms
            | Self::LeaderOutage2500ms
            | Self::LeaderKilledDuringPause => brief(2500),
            Self::FollowerOutage4s => brief(4000),
            Self::FollowerOutage6s | Self::LeaderOutage6s | Self::MigratedDiskStalls => brief(6000),
            Self::FollowerOutageRecurs => recurring(2500, 3500),
            Self::LeaderDiskSlowRecurs => recurring(5000, 2000),
            Self::LeaderNetworkSlowRecurs => recurring(4000, 3000),
            _ => Timing::Sustained,
        }
    }

    /// Returns the Go client's workload that saturates the fault's slow link to the clients.
    pub(super) fn bulk_workload(self) -> Option<&'static str> {
        match self {
            Self::ReaderLinkSlow => Some("large-reads"),
            Self::WatcherLinkSlow => Some("fan-out"),
            _ => None,
        }
    }

    /// Returns whether the fault affects all members equally, so that no other leader is better.
    pub(super) fn is_uniform(self) -> bool {
        matches!(
            self,
            Self::AllDisksSlow | Self::AllLinksSlow | Self::FullLoad
        )
    }

    /// Returns whether this is one of the eleven faults that the request benchmark runs by default.
    pub(super) fn is_basic(self) -> bool {
        matches!(
            self,
            Self::LeaderStopped
                | Self::LeaderKilled
                | Self::LeaderFrozen
                | Self::LeaderDiskSlow
                | Self::FollowerDiskSlow
                | Self::LeaderDiskHung
                | Self::FollowerDiskHung
                | Self::LeaderNetworkSlow
                | Self::OneLinkCut
                | Self::LeaderIsolated
                | Self::FollowerIsolated
        )
    }

    /// Returns whether the fault leaves the network alone.
    pub(super) fn works_on_loopback(self) -> bool {
        matches!(
            self,
            Self::None
                | Self::LeaderStopped
                | Self::LeaderKilled
                | Self::LeaderFrozen
                | Self::LeaderCpuThrottled
                | Self::LeaderDiskSlow
                | Self::FollowerDiskSlow
                | Self::LeaderDiskHung
                | Self::FollowerDiskHung
                | Self::AllDisksSlow
                | Self::DiskHungAndLeaderKilled
        )
    }

    /// Returns whether this fault, which works on loopback, ends or freezes the leader's process.
    pub(super) fn stops_leader(self) -> bool {
        use MemberFault::{Kill, Pause, Terminate};
        let stops = |it: &Effect| matches!(it, Effect::Leader(Kill | Terminate | Pause));
        self != Self::LeaderCpuThrottled && self.effects().iter().any(stops)
    }

    /// Returns whether the fault treats the member after the leader unlike the other followers.
    pub(super) fn singles_out_follower(self) -> bool {
        use Effect::*;
        self.effects().iter().any(|effect| match effect {
            Follower(_) | FollowerLinks(_) | LinksToFollower(_) | OneLink(_) => true,
            // When an outage ends, the link to that follower returns last.
            LeaderLinks(LinkFault::Cut) => self.timing() != Timing::Sustained,
            Leader(_) | AllMembers(_) | LeaderLinks(_) | LinksToLeader(_) | AllLinks(_) => false,
        })
    }

    /// Returns the size of the smallest cluster that the fault is meant for.
    pub(super) fn members_min(self) -> u8 {
        match self {
            Self::DiskHungAndLeaderKilled => 5,
            _ => 3,
        }
    }

    /// Returns the server flags that the fault needs.
    pub(super) fn flags(self) -> &'static [&'static str] {
        match self {
            Self::FullLoad => &["--auto-compaction-retention=5s"],
            // The check would reject the learner until all peers have been connected for 5 s.
            Self::DiskHungAndLearnerAdded => &["--strict-reconfig-check=false"],
            _ => &[],
        }
    }
}
