//! The themes that test adaptive availability.

use super::themes::ISOLATE;
use super::{MILLISECOND, Options};
use crate::case::load::{self, Group, Work};
use crate::case::plan::{Action, Target, Trigger};
use crate::runtime::random::Stream;

/// The election timeouts that the members get to settle before each single fault.
const CALM_ELECTIONS: u64 = 5;

impl Options {
    /// Makes the network and the disks reliable, with typical delays of at most `delay_ns`.
    pub(super) fn remove_background_faults(&mut self, delay_ns: u64) {
        let network = &mut self.network;
        (network.loss_ppm, network.bandwidth, network.queue_max) = (0, 0, u32::MAX);
        (self.disk.stall_ppm, self.pre_vote) = (0, true);
        for it in [
            &mut network.delay_ns,
            &mut self.disk.sync_ns,
            &mut self.storage.turn_ns,
        ] {
            *it = delay_ns.min(*it);
        }
    }

    /// Adds a writing client for each member.
    fn add_writers(&mut self, think_ns: u64) {
        self.load.groups.push(Group {
            clients: self.members,
            think_ns,
            target: load::Target::Each,
            ..Group::of(Work::Put)
        });
    }
}

/// One member or link at a time is faulty, and nothing else goes wrong.
pub(super) fn single_faults(options: &mut Options, stream: &mut Stream) {
    let election_ns = options.election_ns();
    options.members = options.members.max(3);
    options.plan.clear();
    options.remove_background_faults(election_ns / 500);
    // A reordered append is retried only at the next heartbeat.
    (options.network.repeat_ppm, options.network.overtake_ppm) = (0, 0);
    let mut elections = CALM_ELECTIONS;
    for _ in 0..stream.between(1, 3) {
        let slow_ns = *stream.pick(&[election_ns / 12, 30 * MILLISECOND, 300 * MILLISECOND]);
        let factor = |typical_ns: u64| (slow_ns / typical_ns).clamp(2, 10_000);
        let actions = [
            Action::Crash,
            Action::Pause,
            Action::SlowDisk(factor(options.disk.sync_ns)),
            Action::StalledDisk,
            Action::SlowLinks(factor(options.network.delay_ns)),
            ISOLATE,
            Action::CutLink,
        ];
        let targets = [Target::Leader, Target::Leader, Target::Follower];
        let (action, target) = (stream.pick(&actions).clone(), stream.pick(&targets).clone());
        let from = Trigger::At(elections * election_ns + stream.below(election_ns));
        let length = *stream.pick(&[1, 3, 6, 6]);
        options.add_fault(action, target, from, length * election_ns);
        elections += length + CALM_ELECTIONS;
    }
    options.last_at_least(elections - 2);
    options.add_writers(election_ns);
}

/// Forwarded proposals arrive late and out of order, while the leader changes several times.
pub(super) fn late_proposals(options: &mut Options, stream: &mut Stream) {
    let election_ns = options.election_ns();
    options.members = options.members.max(3);
    options.last_at_least(10);
    options.add_writers(options.safety_ns / 20);
    let mut from_ns = 2 * election_ns;
    let (from, length_ns) = (Trigger::At(from_ns), options.safety_ns);
    options.add_fault(Action::LateProposals, Target::Any, from, length_ns);
    for _ in 0..stream.between(2, 6) {
        from_ns += stream.with_tail(election_ns);
        let kinds = [Action::Transfer, Action::Transfer, Action::Crash, ISOLATE];
        let (kind, length_ns) = (stream.pick(&kinds).clone(), stream.with_tail(election_ns));
        options.add_fault(kind, Target::Leader, Trigger::At(from_ns), length_ns);
    }
}

/// One or several followers at a time wrongly conclude that the leader has exited.
pub(super) fn false_suspicions(options: &mut Options, stream: &mut Stream) {
    for _ in 0..stream.between(1, 3) {
        let from = Trigger::At(stream.between(options.safety_ns / 4, options.safety_ns));
        for _ in 0..*stream.pick(&[1, 1, options.members]) {
            options.add_fault(Action::FalseSuspicion, Target::Follower, from.clone(), 0);
        }
    }
}

/// A member applies entries that its disk lacks, and then meets a second fault.
pub(super) fn bypassed_disk(options: &mut Options, stream: &mut Stream) {
    options.members = options.members.max(3);
    let (disk, length_ns) = (options.plan.len(), options.safety_ns / 3);
    let from_ns = stream.between(length_ns, 2 * length_ns);
    options.add_fault(
        Action::StalledDisk,
        Target::Any,
        Trigger::At(from_ns),
        length_ns,
    );
    let second = [
        (Action::PowerLoss, Target::SameAs(disk)),
        (Action::Reset, Target::SameAs(disk)),
        (Action::StalledDisk, Target::NotSameAs(disk)),
        (Action::Crash, Target::Leader),
        (Action::CutLink, Target::Any),
    ];
    let (action, target) = stream.pick(&second).clone();
    let from = Trigger::At(from_ns + stream.below(length_ns));
    options.add_fault(action, target, from, length_ns / 3);
}

/// Some members, or all, behave as etcd and older releases do.
pub(super) fn old_peers(options: &mut Options, stream: &mut Stream) {
    let members = stream.between(1, options.members);
    options.add_setting(Action::NotAdaptive { members });
}
