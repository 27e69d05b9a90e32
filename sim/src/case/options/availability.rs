//! The stable period and the themes, which test availability.

use super::themes::ISOLATE;
use super::{MILLISECOND, Options, SECOND};
use crate::case::load::{self, Group, Work};
use crate::case::plan::{Action, Target, Trigger};
use crate::runtime::random::Stream;

/// The election timeouts that the members get to settle before each single fault.
const CALM_ELECTIONS: u64 = 5;

/// In a stable period, an election timeout is at least this many typical delays.
const DELAYS_PER_ELECTION: u64 = 500;

impl Options {
    /// Makes the network and the disks reliable and fast.
    pub(crate) fn remove_background_faults(&mut self) {
        let delay_ns = self.election_ns() / DELAYS_PER_ELECTION;
        let network = &mut self.network;
        network.loss_ppm = 0;
        network.bandwidth = 0;
        network.queue_max = u32::MAX;
        network.repeat_ppm = 0;
        network.overtake_ppm = 0;
        self.disk.stall_ppm = 0;
        for it in [
            &mut network.delay_ns,
            &mut self.disk.sync_ns,
            &mut self.storage.turn_ns,
        ] {
            *it = delay_ns.min(*it);
        }
    }

    /// Extends the workload by a period in which the availability bounds apply, whatever state the
    /// earlier faults have left. Some of those faults stay in place, or new ones come one at a time.
    pub(super) fn add_stable_period(&mut self, stream: &mut Stream) {
        let (start_ns, election_ns) = (self.safety_ns, self.election_ns());
        let mut end_ns = start_ns + (CALM_ELECTIONS + 2) * election_ns + SECOND;
        let is_slower = |it| matches!(it, Action::SmallBatches | Action::NotAdaptive { .. });
        let has_bounds = self.members >= 3 && self.pre_vote && !self.actions().any(is_slower);
        let has_single_faults = has_bounds && stream.chance(600_000);
        for fault in &mut self.plan {
            if let (Trigger::At(from_ns), Trigger::At(length_ns)) = (&fault.from, &mut fault.until)
                && (*from_ns..*from_ns + *length_ns).contains(&start_ns)
                && fault.action != Action::RollingRestart
            {
                let stays = !has_single_faults
                    && !fault.action.spec().targets_all
                    && stream.chance(700_000);
                *length_ns = if stays { end_ns } else { start_ns } - from_ns;
            }
        }
        self.add_fault(Action::Stabilize, Target::Any, Trigger::At(start_ns), 0);
        let mut calm_ns = start_ns + election_ns;
        for _ in 0..u64::from(has_single_faults) * stream.pick(&[1, 2]) {
            let from_ns = calm_ns + CALM_ELECTIONS * election_ns + stream.below(election_ns);
            let length_ns = stream.pick(&[1, 3, 6]) * election_ns;
            let action = self.sample_single_fault(stream);
            let target = stream
                .pick(&[Target::Leader, Target::Leader, Target::Follower])
                .clone();
            // Otherwise, a fault would seldom meet a request in flight.
            let storm = Trigger::At(from_ns - (MILLISECOND >> stream.below(4)));
            self.add_fault(Action::RetryStorm { requests: 2 }, Target::Any, storm, 0);
            self.add_fault(action, target, Trigger::At(from_ns), length_ns);
            calm_ns = from_ns + length_ns;
            end_ns = end_ns.max(calm_ns + 2 * election_ns);
        }
        self.safety_ns = end_ns;
    }

    /// Returns a fault for which `majority.available` has a bound.
    fn sample_single_fault(&self, stream: &mut Stream) -> Action {
        let election_ns = self.election_ns();
        let slow_ns = *stream.pick(&[election_ns / 12, 30 * MILLISECOND, 300 * MILLISECOND]);
        let factor = |typical_ns: u64| {
            (slow_ns / typical_ns.min(election_ns / DELAYS_PER_ELECTION).max(1)).clamp(2, 10_000)
        };
        let actions = [
            Action::Crash,
            Action::Pause,
            Action::SlowDisk(factor(self.disk.sync_ns)),
            Action::StalledDisk,
            Action::SlowLinks(factor(self.network.delay_ns)),
            ISOLATE,
            Action::CutLink,
        ];
        stream.pick(&actions).clone()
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

/// Some members, or all, behave as etcd and older releases do.
pub(super) fn old_peers(options: &mut Options, stream: &mut Stream) {
    let members = stream.between(1, options.members);
    options.add_setting(Action::NotAdaptive { members });
}
