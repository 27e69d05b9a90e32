//! Chooses the faults of a run, and injects those that do not damage data.

use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use super::damage::Damage;
use super::site::{Site, address};
use super::{Event, LocalEvent, MILLISECOND_NS, SECOND_NS, World};
use crate::machine::Exit;
use crate::network::LinkFault;

/// More disk operations than any step of a rejoin or of a local repair takes.
const CRASH_POINT_OPERATIONS_MAX: u64 = 16;
/// The probability that a step of a repair triggers a further fault, in parts per million.
const TRIGGER_PPM: u32 = 300_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Damage(Damage),
    Crash,
    PowerLoss,
    /// Power fails during one of the next disk operations.
    CrashPoint,
    Partition,
    /// The links of a site are slow or lossy.
    BadLinks,
    /// A second process starts on an empty disk, with the flags of a member.
    Duplicate,
    /// A member runs a version without the rejoin protocol.
    OldVersion,
    /// The operator removes a member, whose process later starts again without its data.
    Retire,
}

#[derive(Clone, Copy)]
pub(super) enum Target {
    Any,
    Leader,
    Site(usize),
}

/// A step of a repair, at which a fault is most likely to expose a bug.
#[derive(Clone, Copy)]
pub(super) enum Moment {
    LocalRepair,
    Rejoin,
}

const DISTURBANCES: [Fault; 6] = [
    Fault::Crash,
    Fault::PowerLoss,
    Fault::CrashPoint,
    Fault::Partition,
    Fault::Partition,
    Fault::BadLinks,
];

impl World {
    pub(super) fn plan_faults(&mut self) {
        let mut faults = Vec::new();
        for _ in 0..self.random.between(1, 4) {
            faults.push(Fault::Damage(*self.random.pick(&Damage::RANDOM)));
        }
        for _ in 0..self.random.between(0, 5) {
            faults.push(*self.random.pick(&DISTURBANCES));
        }
        let (is_checked, may_lose) = (
            self.setup.has_corruption_checks,
            self.setup.may_damage_majority,
        );
        let optional = [
            (Fault::Damage(Damage::Alter), u32::from(is_checked) * 80),
            (
                Fault::Damage(Damage::LoseMajority),
                u32::from(may_lose) * 40,
            ),
            (Fault::Duplicate, 15),
            (Fault::OldVersion, 8),
            (Fault::Retire, 4),
        ];
        for (fault, percent) in optional {
            faults.extend(self.random.chance(percent * 10_000).then_some(fault));
        }
        for fault in faults {
            // The cluster forms in about two seconds, and few faults should hit it before then.
            let first_ns = *self.random.pick(&[0, 2, 3, 3, 4]) * SECOND_NS;
            let at_ns = self.random.between(first_ns, self.setup.faults_end_ns);
            let target = *self
                .random
                .pick(&[Target::Any, Target::Any, Target::Leader]);
            self.schedule(at_ns, Event::Fault(fault, target));
        }
    }

    /// Sometimes schedules a fault that interferes with the repair at a site.
    pub(super) fn trigger_fault(&mut self, index: usize, moment: Moment) {
        if !self.random.chance(TRIGGER_PPM) {
            return;
        }
        let own = Target::Site(index);
        let choices = [
            (Fault::CrashPoint, own),
            (Fault::CrashPoint, own),
            (Fault::Crash, own),
            (Fault::Partition, own),
            (Fault::PowerLoss, Target::Leader),
            (Fault::Partition, Target::Leader),
            (Fault::Damage(Damage::LoseDisk), own),
            (Fault::Damage(Damage::Rot), own),
            (Fault::Damage(Damage::LoseDisk), Target::Any),
        ];
        let (count, delay_ns) = match moment {
            Moment::LocalRepair => (3, 5 * MILLISECOND_NS),
            Moment::Rejoin => (choices.len(), 400 * MILLISECOND_NS),
        };
        let (fault, target) = *self.random.pick(&choices[..count]);
        let after_ns = self.random.below(delay_ns);
        self.schedule(after_ns, Event::Fault(fault, target));
    }

    pub(super) fn inject(&mut self, fault: Fault, target: Target) {
        if self.recovery.is_some() {
            return;
        }
        let any = self.random.below(self.setup.members.len() as u64) as usize;
        let index = match target {
            Target::Any => any,
            Target::Leader => self.leader().unwrap_or(any),
            Target::Site(index) => index,
        };
        match fault {
            Fault::Damage(damage) => self.damage(index, damage),
            Fault::Crash => {
                self.note(index, "fault: crash", "");
                self.restart(index, Exit::Crash);
            }
            Fault::PowerLoss => {
                self.note(index, "fault: power loss", "");
                self.restart(index, Exit::PowerLoss);
            }
            Fault::CrashPoint => {
                let operations = self.random.below(CRASH_POINT_OPERATIONS_MAX);
                self.sites[index].machine.disk.set_crash_point(operations);
            }
            Fault::Partition => self.disturb_links(index, "fault: partition", LinkFault::Cut),
            Fault::BadLinks => {
                let faults = [LinkFault::Slow(30), LinkFault::Lossy(400_000)];
                let fault = *self.random.pick(&faults);
                self.disturb_links(index, "fault: bad links", fault);
            }
            Fault::Duplicate => self.start_duplicate(index),
            Fault::OldVersion if self.is_formed() => {
                self.note(index, "fault: old version", "");
                self.sites[index].lacks_protocol = true;
            }
            Fault::Retire if self.is_formed() && self.setup.members.len() > 2 => self.retire(index),
            Fault::OldVersion | Fault::Retire => {}
        }
    }

    /// Returns the running member that leads in the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let nodes = self.sites.iter().map(Site::node).enumerate();
        let leaders =
            nodes.filter_map(|(index, it)| Some((it.filter(|it| it.is_leader())?, index)));
        let newest = leaders.max_by_key(|(node, _)| node.term());
        newest.map(|(_, index)| index)
    }

    /// Returns whether every member runs as a voter, and knows that all others have run.
    pub(super) fn is_formed(&self) -> bool {
        let wanted = || self.sites.iter().filter(|it| it.is_wanted());
        let ids: Vec<_> = wanted().map(Site::running_id).collect();
        let knows_all = |site: &Site| {
            let members = site.node().map(|it| it.status().members);
            let is_settled = |it: &pb::Member| {
                let id = Some(MemberId(it.id));
                !it.is_learner && !it.client_urls.is_empty() && ids.contains(&id)
            };
            members.is_some_and(|it| it.len() == ids.len() && it.iter().all(is_settled))
        };
        wanted().all(knows_all)
    }

    /// Applies `fault` to the links between a site and most others, in one or both directions.
    pub(super) fn disturb_links(&mut self, index: usize, name: &'static str, fault: LinkFault) {
        let number = self.random.next_u64() as usize;
        let directions = [(true, true), (true, true), (true, false), (false, true)];
        let (is_out, is_in) = *self.random.pick(&directions);
        for peer in (0..self.sites.len()).filter(|it| *it != index) {
            let (own, peer) = (address(index), address(peer));
            let is_affected = self.random.chance(900_000);
            for (from, to, applies) in [(own, peer, is_out), (peer, own, is_in)] {
                if applies && is_affected {
                    self.network.add_fault(number, from, to, fault);
                }
            }
        }
        let after_ns = self.random.between(SECOND_NS / 5, 4 * SECOND_NS);
        self.schedule(after_ns, Event::LinksHeal(number));
        let details = format!(
            "out {is_out}, in {is_in}, for {} ms",
            after_ns / MILLISECOND_NS
        );
        self.note(index, name, &details);
    }

    /// A process whose flags list no peer has nobody to ask, and one that starts along with a new
    /// cluster cannot be told from the real member. Neither is simulated.
    fn start_duplicate(&mut self, member: usize) {
        if self.is_formed() && self.setup.listed_by(member).len() > 1 {
            let index = self.sites.len();
            self.sites.push(Site::new(&self.setup, index, member));
            self.note(index, "fault: second process", "");
            self.schedule_local(0, index, LocalEvent::Boot);
            // The leader then has the best reason to believe that the member is gone.
            let fault = *self.random.pick(&DISTURBANCES);
            self.schedule(0, Event::Fault(fault, Target::Site(member)));
        }
    }
}
