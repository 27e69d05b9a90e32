//! Tracks the state of each fault that is scheduled for a run, and chooses the member that each
//! fault targets.

use quorate_core::primitives::types::MemberId;

use super::transfers::PendingTransfer;
use crate::case::plan::{Action, Fault, Target, Trigger};
use crate::engine::world::Context;
use crate::runtime::names::hash_name;
use crate::runtime::random::{Purpose, Stream, mix};
use crate::scenario::coverage::ArmedFault;

/// The runtime state of all faults that were planned for the run, in the planned order.
pub(crate) struct Faults {
    pub(super) states: Vec<FaultState>,
    /// The indexes in `states` of the faults that will start or end when a condition on the
    /// cluster's state becomes true.
    pub(super) conditional: Vec<usize>,
    /// The indexes in `states` of the faults that will start after an event.
    pub(super) awaiting_events: Vec<usize>,
    /// The indexes in `states` of the active `cpu-throttle` faults.
    pub(super) throttles: Vec<usize>,
    /// The indexes in `states` of the settings, and of the faults that have taken effect.
    pub(super) injected: Vec<usize>,
    pub(super) armed: Vec<ArmedFault>,
    pub(super) transfers: Vec<PendingTransfer>,
    /// The time from which the simulator may ask again to move the first leader.
    pub(super) next_placement_ns: u64,
    /// The time until which a measured run must last, given the faults that have begun.
    pub(crate) observed_until_ns: u64,
}

/// The runtime state of one planned fault.
pub(crate) struct FaultState {
    pub(super) plan: Fault,
    /// Randomness for choices that are made when the fault is injected.
    pub(super) stream: Stream,
    /// The member that the fault was injected into.
    pub(super) target: Option<MemberId>,
    /// The `incarnation` of the target's machine right after the fault was injected. That counter
    /// increases whenever the member's process exits, so it identifies one process. Ending the
    /// fault must not affect a process that was started later.
    pub(super) incarnation: u64,
    pub(super) stage: FaultStage,
    /// The number of steps taken by a multi-step fault.
    pub(super) steps: u64,
    /// The members that the fault hits at once, including its target.
    pub(super) group: Vec<MemberId>,
    pub(super) stopping: Option<super::stop::Stopping>,
    pub(super) saved_disk: Option<super::data_loss::SavedDisk>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultStage {
    Pending,
    Active,
    Ended,
}

impl FaultState {
    /// Returns the target of a fault that has started.
    pub(super) fn member(&self) -> MemberId {
        self.target.expect("a started fault has a target")
    }
}

impl Faults {
    pub(crate) fn new(seed: u64, plan: &[Fault]) -> Self {
        let state = |(number, fault): (usize, &Fault)| FaultState {
            plan: fault.clone(),
            stream: Stream::new(seed, Purpose::Faults, stream_number(fault, &plan[..number])),
            target: None,
            incarnation: 0,
            stage: match fault.action.is_setting() {
                true => FaultStage::Ended,
                false => FaultStage::Pending,
            },
            steps: 0,
            group: Vec::new(),
            stopping: None,
            saved_disk: None,
        };
        let waiting = |waits: fn(&Trigger) -> bool| {
            (0..plan.len())
                .filter(|it| waits(&plan[*it].from))
                .collect()
        };
        Self {
            states: plan.iter().enumerate().map(state).collect(),
            throttles: Vec::new(),
            armed: Vec::new(),
            transfers: Vec::new(),
            next_placement_ns: 0,
            observed_until_ns: 0,
            injected: Vec::from_iter((0..plan.len()).filter(|it| plan[*it].action.is_setting())),
            conditional: waiting(|it| matches!(it, Trigger::When { .. })),
            awaiting_events: waiting(|it| matches!(it, Trigger::Event { .. })),
        }
    }

    /// Returns, for each fault, the time by which it must start. A fault that has a start condition
    /// starts earlier if the condition becomes true before that time.
    pub(crate) fn start_times(&self) -> Vec<u64> {
        let faults = self.states.iter();
        faults.map(|fault| fault.plan.from.latest_ns()).collect()
    }

    /// Returns whether at least one fault other than a membership change has started.
    pub(crate) fn has_injected_failure(&self) -> bool {
        let mut faults = self.states.iter();
        let is_failure = |it: &Fault| !it.action.is_setting() && !it.action.spec().changes_members;
        faults.any(|it| it.stage != FaultStage::Pending && is_failure(&it.plan))
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = &FaultState> {
        let faults = self.states.iter();
        faults.filter(|it| it.stage == FaultStage::Active)
    }

    /// Samples the extra delay of a forwarded proposal, if a fault delays it.
    pub(crate) fn proposal_delay_ns(&mut self, typical_ns: u64) -> Option<u64> {
        let mut active = self
            .states
            .iter_mut()
            .filter(|it| it.stage == FaultStage::Active);
        let stream = &mut active
            .find(|it| it.plan.action == Action::LateProposals)?
            .stream;
        (!stream.chance(500_000)).then(|| stream.with_tail(typical_ns))
    }

    /// Marks fault `number` as ended, and stops evaluating its start or end condition. Returns
    /// `false` and changes nothing if the fault is not in `stage`.
    ///
    /// This method is also called when a fault starts. An instantaneous fault then stays marked as
    /// ended. For a fault with a duration, the caller next calls `activate`, which marks the fault
    /// as active.
    pub(super) fn leave_stage(&mut self, number: usize, stage: FaultStage) -> bool {
        if self.states[number].stage != stage {
            return false;
        }
        self.conditional.retain(|waiting| *waiting != number);
        self.states[number].stage = FaultStage::Ended;
        true
    }

    /// Adds a fault that was not planned, and returns its index.
    pub(super) fn add(&mut self, seed: u64, fault: Fault) -> usize {
        self.states.extend(Self::new(seed, &[fault]).states);
        self.states.len() - 1
    }

    /// Cancels the faults that have not started.
    pub(crate) fn cancel_pending(&mut self) {
        for number in 0..self.states.len() {
            self.leave_stage(number, FaultStage::Pending);
        }
    }

    /// Makes the faults on `old` follow its machine, which now runs as `new`.
    pub(crate) fn retarget(&mut self, old: MemberId, new: MemberId) {
        for fault in self.states.iter_mut().filter(|it| it.target == Some(old)) {
            fault.target = Some(new);
        }
    }

    /// Makes fault `number` active, and returns its maximum duration.
    pub(super) fn activate(&mut self, number: usize) -> u64 {
        let fault = &mut self.states[number];
        fault.stage = FaultStage::Active;
        if matches!(fault.plan.until, Trigger::When { .. }) {
            self.conditional.push(number);
        }
        fault.plan.until.latest_ns()
    }

    pub(super) fn choose_target(&mut self, number: usize, cx: &Context) -> Option<MemberId> {
        let (machines, leader) = (&cx.machines, cx.leader());
        let is_production = cx.setup.options.deployment.is_production;
        let preferred =
            machines.members_where(|member, _| is_production && self.is_free(cx, member));
        let target = self.states[number].plan.target.clone();
        let earlier_target = match target {
            Target::SameAs(other) | Target::NotSameAs(other) => self.states[other].target,
            _ => None,
        };
        let stream = &mut self.states[number].stream;
        let mut others_than = |excluded: Option<MemberId>| {
            let mut others = machines.members_where(|member, _| Some(member) != excluded);
            if others.iter().any(|it| preferred.contains(it)) {
                others.retain(|it| preferred.contains(it));
            }
            (!others.is_empty()).then(|| *stream.pick(&others))
        };
        match target {
            Target::Any => others_than(None),
            Target::Leader => leader.or_else(|| others_than(None)),
            Target::Follower => others_than(leader),
            Target::Member(member_number) => machines.by_number(member_number),
            Target::SameAs(_) => earlier_target,
            Target::NotSameAs(_) => others_than(earlier_target),
        }
    }
}

/// Numbers a fault's random stream without using its position, so that adding or removing other
/// faults does not change its choices.
fn stream_number(fault: &Fault, earlier: &[Fault]) -> u64 {
    let key = |it: &Fault| (it.action.name(), it.from.latest_ns());
    let (name, from_ns) = key(fault);
    let twins = earlier.iter().filter(|it| key(it) == (name, from_ns));
    (mix(hash_name(name) ^ from_ns) >> 40) + twins.count() as u64
}
