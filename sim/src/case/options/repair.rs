//! Adds damage that the members must repair by themselves to an otherwise random run.

use std::time::Duration;

use super::themes::{ISOLATE, checkpoints};
use super::{MILLISECOND, Options, SECOND};
use crate::case::load::Work;
use crate::case::plan::{Action, Alteration, FOREVER_NS, RotTarget, Target, Trigger};
use crate::runtime::random::{Purpose, Stream};

/// The time that members with `--auto-rejoin` take to agree that their cluster is new.
const BOOTSTRAP_NS: u64 = 1_300 * MILLISECOND;

/// The damage that any run can have, each kind repeated according to its weight.
pub(super) const DAMAGE: [Action; 15] = [
    Action::Rot(RotTarget::Checkpoint),
    Action::Rot(RotTarget::Checkpoint),
    Action::Rot(RotTarget::Log),
    Action::LostWrite,
    Action::MisdirectedWrite,
    Action::DeleteFile,
    Action::TruncateFile,
    Action::WipeDisk,
    Action::WipeDisk,
    Action::WipeDisk,
    Action::OldDisk,
    Action::OldDisk,
    Action::PartialRestore,
    Action::Unmount,
    Action::Unmount,
];

/// The steps of a repair, at which a fault is most likely to expose a bug.
const STEPS: [&str; 5] = [
    "repair.started",
    "rejoin.started",
    "rejoin.started",
    "rejoin.set-aside",
    "rejoin.joined",
];

/// The faults that follow a step. `Any` is the member that took it.
const INTERRUPTIONS: [(Action, Target); 10] = [
    (Action::Fuse(0), Target::Any),
    (Action::Fuse(0), Target::Any),
    (Action::Crash, Target::Any),
    (ISOLATE, Target::Any),
    (Action::Rot(RotTarget::Anywhere), Target::Any),
    (Action::WipeDisk, Target::Any),
    (Action::WipeDisk, Target::Follower),
    (Action::PowerLoss, Target::Leader),
    (Action::Rot(RotTarget::Checkpoint), Target::Leader),
    (ISOLATE, Target::Leader),
];

impl Options {
    /// Enables `--auto-rejoin`, and adds faults that make the members use it.
    pub(super) fn add_rejoins(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 30);
        self.last_at_least(16);
        let interval = *stream.pick(&[500, 2_000, 4_000]) * MILLISECOND;
        self.add_setting(Action::Scrub { interval });
        // Most runs get enough members to outnumber the damaged ones, so that the repair must succeed.
        if stream.chance(800_000) {
            self.members = match self.members {
                2 => 3,
                3 | 4 if self.alters_data() || stream.chance(300_000) => 5,
                members => members,
            };
        }
        match stream.below(10) {
            _ if self.members == 1 && !self.alters_data() && stream.chance(800_000) => {
                grown_cluster(self, stream)
            }
            0 | 1 if self.members > 2 => altered_member(self, stream),
            2 => lost_majority(self, stream),
            3 => damaged_values(self, stream),
            _ => random_damage(self, stream),
        }
        for (mistake, ppm) in [
            (Action::SecondProcess, 200_000),
            (Action::OldVersion, 150_000),
            (Action::Retire, 80_000),
        ] {
            if stream.chance(ppm) {
                let from = Trigger::At(stream.between(3, 6) * self.election_ns());
                let target = stream.pick(&[Target::Any, Target::Leader]).clone();
                self.add_fault(mistake, target, from, self.safety_ns / 2);
            }
        }
        for _ in 0..stream.between(0, 3) {
            let (mut action, target) = stream.pick(&INTERRUPTIONS).clone();
            if let Action::Fuse(operations) = &mut action {
                *operations = stream.below(16);
            }
            let after = Trigger::after(
                stream.pick::<&str>(&STEPS),
                *stream.pick(&[1, 1, 2]),
                FOREVER_NS,
            );
            self.add_fault(action, target, after, stream.with_tail(self.election_ns()));
        }
        // In the other runs, the faults also hit the bootstrap.
        let delay_ns = u64::from(stream.chance(850_000)) * BOOTSTRAP_NS;
        self.safety_ns += BOOTSTRAP_NS;
        for fault in self.plan.iter_mut().filter(|it| !it.action.is_setting()) {
            if let Trigger::At(from_ns) = &mut fault.from {
                *from_ns += delay_ns;
            }
        }
        self.add_setting(Action::AutoRejoin);
    }

    fn sample_time(&self, stream: &mut Stream) -> u64 {
        stream.between(self.safety_ns / 4, self.safety_ns * 3 / 4)
    }
}

/// Most of the damage hits one member, so that a quorum usually keeps its data.
fn random_damage(options: &mut Options, stream: &mut Stream) {
    if stream.chance(500_000) {
        checkpoints(options, stream);
    }
    let usual = Target::Member(stream.between(1, options.members));
    for _ in 0..stream.between(1, 3) {
        let (damage, from_ns) = (stream.pick(&DAMAGE).clone(), options.sample_time(stream));
        // The page cache hides such damage from everything but the scrubber.
        let loses_power = matches!(
            damage,
            Action::Rot(_) | Action::LostWrite | Action::MisdirectedWrite
        ) && stream.chance(500_000);
        let target =
            (*stream.pick(&[&usual, &usual, &usual, &Target::Any, &Target::Leader])).clone();
        let length_ns = stream.between(1, 8) * options.election_ns();
        options.add_fault(damage, target, Trigger::At(from_ns), length_ns);
        if loses_power {
            let (same, from) = (
                Target::SameAs(options.plan.len() - 1),
                Trigger::At(from_ns + stream.below(SECOND / 2)),
            );
            options.add_fault(Action::PowerLoss, same, from, options.restart_ns);
        }
    }
}

/// Values are read from files, and several members' files rot, in some runs while a member is down.
pub(super) fn damaged_values(options: &mut Options, stream: &mut Stream) {
    options.add_setting(Action::Offload);
    options.add_setting(Action::Scrub {
        interval: 500 * MILLISECOND,
    });
    options.storage.segment_bytes = 4_096;
    options.add_client(Work::Put, 2_000, 80);
    for _ in 0..stream.between(2, 6) {
        let from = Trigger::At(options.sample_time(stream));
        options.add_fault(Action::Rot(RotTarget::Anywhere), Target::Any, from, 0);
    }
    if stream.chance(500_000) {
        let (kind, from_ns) = (
            stream.pick(&[ISOLATE, Action::Crash]).clone(),
            options.sample_time(stream),
        );
        options.add_fault(
            kind,
            Target::Follower,
            Trigger::At(from_ns),
            options.safety_ns / 3,
        );
    }
}

/// One member's data is silently wrong, in some runs while another member needs a copy.
fn altered_member(options: &mut Options, stream: &mut Stream) {
    checkpoints(options, stream);
    let from_ns = options.sample_time(stream);
    options.comparisons.everything = Duration::from_millis(*stream.pick(&[300, 2_000, 5_000]));
    if !options.alters_data() {
        // After a quick restart, the former leader usually wins the election.
        options.restart_ns = options.restart_ns.min(options.election_ns() / 4);
        let kind = Action::Alter(*stream.pick(&Alteration::ALL));
        options.add_fault(kind, Target::Leader, Trigger::At(from_ns), 0);
    }
    if stream.chance(500_000) {
        let from = Trigger::At(from_ns + stream.below(3 * options.election_ns()));
        options.add_fault(Action::WipeDisk, Target::Follower, from, 0);
    }
}

/// Half or more of the disks are lost at once, and the other members may be unreachable.
fn lost_majority(options: &mut Options, stream: &mut Stream) {
    let (members, from) = (options.members, Trigger::At(options.sample_time(stream)));
    let lost = *stream.pick(&[members / 2, members / 2 + 1, members / 2 + 1, members]);
    options.safety_ns += 2 * SECOND;
    for number in 1..=members {
        if number <= lost {
            options.add_fault(Action::WipeDisk, Target::Member(number), from.clone(), 0);
        } else if stream.chance(700_000) {
            options.add_fault(
                ISOLATE,
                Target::Member(number),
                from.clone(),
                stream.with_tail(3 * SECOND),
            );
        }
    }
}

/// The cluster grows from one member, whose flags list no peer. That member then loses its disk.
fn grown_cluster(options: &mut Options, stream: &mut Stream) {
    let from = Trigger::At(2 * options.election_ns());
    options.add_fault(Action::Resize { voters: 3 }, Target::Any, from, 0);
    let from_ns = options.safety_ns.max(3 * SECOND);
    options.safety_ns = from_ns + 3 * SECOND;
    options.load.slow_down(2);
    options.add_fault(Action::WipeDisk, Target::Member(1), Trigger::At(from_ns), 0);
    options.add_fault(
        ISOLATE,
        Target::Member(1),
        Trigger::At(from_ns),
        stream.between(1, 4) * SECOND,
    );
}
