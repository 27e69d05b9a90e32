//! Starts the faults that wait for an event, such as a snapshot install.
//!
//! Any coverage point can serve as an event, so a new point needs no code here. The counters that
//! some fault waits for are read after each simulation step.

use quorate_core::types::MemberId;

use super::state::FaultStage;
use crate::case::plan::{Target, Trigger};
use crate::check::outcome::Checked;
use crate::engine::world::World;
use crate::engine::world::event::Event;

/// The fraction of event-triggered faults that start before any other step, in parts per million.
const IMMEDIATE_PPM: u32 = 300_000;
/// The other faults start after a log-uniform delay of up to `1 << DELAY_BITS_MAX` nanoseconds
/// (0.13 s). They then hit each stage that follows the event: a write, an fsync or a round trip.
const DELAY_BITS_MAX: u64 = 27;
const DELAY_BITS_MIN: u64 = 12;

impl World {
    /// Reacts to the effects of a simulation step. `source` is the member that took the step.
    pub(in crate::engine::world) fn after_step(&mut self, source: Option<MemberId>) -> Checked {
        if self.application.is_none()
            && self
                .operator
                .follow_membership(&mut self.cx, &mut self.rejoins)?
        {
            self.extend_convergence_deadline();
        }
        if let Some(member) = source {
            self.note_settled(member);
        }
        if self.faults.awaiting_events.is_empty() {
            return Ok(());
        }
        let coverage = &self.cx.checks.coverage;
        let states = &self.faults.states;
        let due = self.faults.awaiting_events.extract_if(.., |number| {
            matches!(states[*number].plan.from, Trigger::Event { point, occurrence, .. }
                if coverage.get(point.count) >= occurrence)
        });
        for number in due.collect::<Vec<_>>() {
            self.trigger_after_event(number, source);
        }
        Ok(())
    }

    fn trigger_after_event(&mut self, number: usize, source: Option<MemberId>) {
        let fault = &mut self.faults.states[number];
        if fault.stage != FaultStage::Pending {
            return;
        }
        if let (Target::Any, Some(source)) = (&fault.plan.target, source) {
            fault.plan.target = Target::Member(self.cx.machines[&source].number);
        }
        let bits = fault.stream.between(DELAY_BITS_MIN, DELAY_BITS_MAX);
        let delay_ns = match fault.stream.chance(IMMEDIATE_PPM) {
            true => 0,
            false => fault.stream.below(1 << bits),
        };
        self.cx.count("fault triggered by an event");
        self.cx.schedule_after(delay_ns, Event::FaultBegins(number));
    }
}
