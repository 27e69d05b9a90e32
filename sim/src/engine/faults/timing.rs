//! The actions that change only the timing of a run: its latencies, its load and its randomness.

use quorate_core::primitives::types::MemberId;

use super::state::Faults;
use crate::case::plan::Action;
use crate::engine::check::outcome::Checked;
use crate::engine::world::event::Event;
use crate::engine::world::{Context, World};

/// In a stable period, each member gets about this many requests per election timeout at most.
/// More would only make the run slower.
const STABLE_REQUESTS: u64 = 3;

impl World {
    pub(super) fn stabilize(&mut self) {
        let cx = &mut self.cx;
        let options = &mut cx.setup.options;
        options.remove_background_faults();
        cx.network.make_reliable();
        cx.network.set_delay(options.network.delay_ns);
        for member in Vec::from_iter(cx.machines.keys().copied()) {
            let settings = &mut cx.machines[&member].settings;
            settings.disk = options.disk;
            settings.storage = options.storage.clone();
        }
        let requests = STABLE_REQUESTS * options.members;
        let think_ns = cx.setup.election_ns() * self.workload.clients.len() as u64 / requests;
        for client in &mut self.workload.clients {
            client.group.think_ns = client.group.think_ns.max(think_ns);
        }
        self.majority.on_stabilized(cx);
    }

    pub(super) fn reseed(&mut self, skip: u64) {
        let clients = self.workload.clients.iter_mut().map(|it| &mut it.kv.stream);
        for stream in clients.chain(self.cx.network.streams()) {
            stream.skip(skip);
        }
        for member in self.cx.machines.members() {
            self.cx.machines[&member].timing.skip(skip);
        }
    }

    pub(super) fn start_retry_storm(&mut self, member: MemberId, requests: u64) -> Checked {
        for number in 0..self.workload.clients.len() {
            let client = &mut self.workload.clients[number];
            client.storm = Some((member, client.operation + requests));
            let operation = client.operation;
            match client.current {
                Some(_) => self.on_client_timeout(number, operation)?,
                None => self.start_client_operation(number, operation),
            }
        }
        Ok(())
    }

    pub(super) fn end_throttled_pause(&mut self, member: MemberId) {
        if !self.faults.is_frozen(&self.cx, member) {
            self.resume(member);
        }
    }
}

impl Faults {
    /// Pauses a member whose node has just taken a step, if its CPU is throttled.
    pub(crate) fn throttle(&mut self, cx: &mut Context, member: MemberId) {
        for &number in &self.throttles {
            let fault = &mut self.states[number];
            if let Action::CpuThrottle { delay } = fault.plan.action
                && fault.target == Some(member)
            {
                cx.machines[&member].is_paused = true;
                cx.machines[&member].set_throttled(true);
                return cx.schedule_after(fault.stream.below(delay), Event::FaultSteps(number));
            }
        }
    }

    /// Returns whether a fault has frozen the member for its whole duration.
    fn is_frozen(&self, cx: &Context, member: MemberId) -> bool {
        self.active().any(|it| {
            matches!(it.plan.action, Action::Pause | Action::Suspend)
                && (it.target, it.incarnation) == (Some(member), cx.machines[&member].incarnation)
        })
    }
}
