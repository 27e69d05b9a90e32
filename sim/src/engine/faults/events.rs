//! Starts the faults that wait for an event, such as a snapshot install.
//!
//! Any coverage point can serve as an event, so a new point needs no code here. The counters that
//! some fault waits for are read after each simulation step.

use quorate_core::primitives::types::MemberId;

use super::state::{FaultStage, Faults};
use crate::case::plan::{Target, Trigger};
use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::liveness::contract;
use crate::engine::check::outcome::Checked;
use crate::engine::world::event::Event;
use crate::engine::world::{Context, World};
use crate::scenario::availability::Availability;

/// The fraction of event-triggered faults that start before any other step, in parts per million.
const IMMEDIATE_PPM: u32 = 300_000;
/// The other faults start after a log-uniform delay of up to `1 << DELAY_BITS_MAX` nanoseconds
/// (0.13 s). They then hit each stage that follows the event: a write, an fsync or a round trip.
const DELAY_BITS_MAX: u64 = 27;
const DELAY_BITS_MIN: u64 = 12;

impl World {
    /// Reacts to the effects of a simulation step. `source` is the member that took the step.
    pub(crate) fn after_step(&mut self, source: Option<MemberId>) -> Checked {
        let cx = &mut self.cx;
        if self.application.is_none() && self.operator.follow_membership(cx, &mut self.rejoins)? {
            cx.hold(Condition::Reconfiguration, Scope::Cluster);
            self.healing.extend_convergence_deadline(cx);
        }
        if let Some(member) = source {
            self.healing.note_settled(cx, member);
        }
        // The first election is no outage, unless a fault may have delayed it.
        if cx.recorder.is_bootstrapping
            && let Some(leader) = cx.leader()
            && self.place_first_leader(leader)
        {
            let cx = &mut self.cx;
            cx.recorder.is_bootstrapping = false;
            if cx.is_injecting_faults && !self.faults.has_injected_failure() {
                cx.recorder.availability = Availability::new(&cx.setup.options);
                cx.recorder.first_term = cx.checks.raft.newest_leader_term();
            }
            self.traffic.start(cx);
        }
        let cx = &mut self.cx;
        if let Some(at_ns) = cx.network.take_stream_timer() {
            cx.schedule(at_ns, Event::PollStreams);
        }
        if self.faults.awaiting_events.is_empty() {
            return Ok(());
        }
        let coverage = &cx.checks.coverage;
        let states = &self.faults.states;
        let due = self.faults.awaiting_events.extract_if(.., |number| {
            matches!(states[*number].plan.from, Trigger::Event { point, occurrence, .. }
                if coverage.get(point.count) >= occurrence)
        });
        for number in due.collect::<Vec<_>>() {
            self.faults.trigger_after_event(cx, number, source);
        }
        Ok(())
    }

    /// Ends the healthy period if `event`, which is about to be handled, disturbs the cluster.
    pub(crate) fn observe_event(&mut self, event: &Event) {
        let cx = &mut self.cx;
        let is_disturbance = match event {
            Event::FaultBegins(_) | Event::FaultSteps(_) | Event::FaultEnds(_) => {
                cx.is_injecting_faults
            }
            Event::Heal => self.faults.has_injected_failure(),
            Event::Snapshot(_) => true,
            _ => false,
        };
        if is_disturbance {
            cx.disturb();
        }
        if matches!(event, Event::FaultEnds(_) | Event::Heal) {
            contract::sample_conditions(cx);
        }
    }
}

impl Faults {
    fn trigger_after_event(&mut self, cx: &mut Context, number: usize, source: Option<MemberId>) {
        let fault = &mut self.states[number];
        if fault.stage != FaultStage::Pending {
            return;
        }
        if let (Target::Any, Some(source)) = (&fault.plan.target, source) {
            fault.plan.target = Target::Member(cx.machines[&source].number);
        }
        let bits = fault.stream.between(DELAY_BITS_MIN, DELAY_BITS_MAX);
        let delay_ns = match fault.stream.chance(IMMEDIATE_PPM) {
            true => 0,
            false => fault.stream.below(1 << bits),
        };
        cx.count("fault triggered by an event");
        cx.schedule_after(delay_ns, Event::FaultBegins(number));
    }
}
