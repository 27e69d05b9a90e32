//! The faults, and the members that each one affects.

use clap::ValueEnum;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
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
    PeerProxiesRestart,
    DiskHungAndLearnerAdded,
    DiskHungAndLeaderKilled,
    QuorumLost,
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
            Self::PeerProxiesRestart => "Peer proxies restart in turn",
            Self::DiskHungAndLearnerAdded => "Follower's disk hangs, learner added",
            Self::DiskHungAndLeaderKilled => "Disk hangs and leader killed, of five",
            Self::QuorumLost => "Quorum lost",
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
        matches!(
            self,
            Self::LeaderStopped
                | Self::LeaderKilled
                | Self::LeaderFrozen
                | Self::DiskHungAndLeaderKilled
        )
    }

    /// Returns whether the fault treats the member after the leader unlike the other followers.
    pub(super) fn singles_out_follower(self) -> bool {
        matches!(
            self,
            Self::FollowerDiskSlow
                | Self::FollowerDiskHung
                | Self::OneLinkCut
                | Self::FollowerIsolated
                | Self::FollowerHostDies
                | Self::FollowerLosesPackets
                | Self::FollowerLosesLargePackets
                | Self::FollowerPeerPortBlocked
                | Self::OneLinkFlaps
                | Self::FollowerNetworkSlow
                | Self::DiskHungAndLearnerAdded
                | Self::DiskHungAndLeaderKilled
        )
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
