//! The graceful stop of a member, in the server's steps: transfer leadership, send `GOAWAY`, wait
//! for the calls in progress, and exit. The final checkpoint is left out, because it only speeds up
//! the next start.

use quorate_core::decisions::timeouts;

use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::Call;
use crate::engine::machine::Exit;
use crate::engine::world::World;
use crate::engine::world::event::Event;
use crate::runtime::record::notes::Note;

const TRANSFER_TIMEOUT_NS: u64 = timeouts::TRANSFER_AT_STOP.as_nanos() as u64;
const DRAIN_TIMEOUT_NS: u64 = timeouts::DRAIN_AT_STOP.as_nanos() as u64;

const POLL_NS: u64 = 2_000_000;

/// The step that a stopping member is in, and the time at which it gives that step up.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stopping {
    Transferring { until_ns: u64 },
    Draining { until_ns: u64 },
}

impl World {
    pub(super) fn begin_stop(&mut self, number: usize) -> Checked {
        let (cx, fault) = (&mut self.cx, &mut self.faults.states[number]);
        let member = fault.member();
        cx.recorder.note(Note::ReceivesSigterm, member, 0);
        let transfers = cx.leader() == Some(member) && cx.checks.voter_count() > 1;
        let until_ns = cx.now_ns + if transfers { TRANSFER_TIMEOUT_NS } else { 0 };
        fault.stopping = Some(Stopping::Transferring { until_ns });
        cx.schedule_after(0, Event::FaultSteps(number));
        match transfers {
            true => self.probe(member, Call::Transfer),
            false => Ok(()),
        }
    }

    pub(super) fn continue_stop(&mut self, number: usize) {
        let (cx, fault) = (&mut self.cx, &mut self.faults.states[number]);
        let member = fault.member();
        let machine = &cx.machines[&member];
        let is_running = machine.incarnation == fault.incarnation;
        let Some(stopping) = fault.stopping.filter(|_| is_running) else {
            return;
        };
        let process = machine.process();
        match stopping {
            Stopping::Transferring { until_ns } => {
                let has_successor = process.node.status().leader.is_some_and(|it| it != member);
                if has_successor || until_ns <= cx.now_ns {
                    let until_ns = cx.now_ns + DRAIN_TIMEOUT_NS;
                    fault.stopping = Some(Stopping::Draining { until_ns });
                    self.traffic.begin_drain(cx, member);
                }
            }
            Stopping::Draining { until_ns } => {
                if process.pending.is_empty() || until_ns <= cx.now_ns {
                    return self.finish_stop(number);
                }
            }
        }
        cx.schedule_after(POLL_NS, Event::FaultSteps(number));
    }

    /// Ends the process, unless it has ended already.
    pub(super) fn finish_stop(&mut self, number: usize) {
        let fault = &mut self.faults.states[number];
        let member = fault.member();
        let is_running = self.cx.machines[&member].incarnation == fault.incarnation;
        if fault.stopping.take().is_some() && is_running {
            self.end_process(member, Exit::Crash);
            self.faults.states[number].incarnation = self.cx.machines[&member].incarnation;
        }
    }
}
