//! Reports the simulator's own doings to the timeliness checkers: the delays that it imposes and
//! the disturbances that it causes. `crate::check::timely::health` defines a healthy period by them.

use super::World;
use super::event::{Event, ProcessEvent};
use crate::engine::machine::Task;

impl World {
    /// Records an event that is being scheduled for `at_ns`, which is not in the past.
    pub(super) fn observe_scheduled(&mut self, at_ns: u64, event: &Event) {
        match event {
            Event::Deliver(_)
            | Event::Process(_, _, ProcessEvent::Task(Task::AppendWal | Task::FinishWal)) => {
                let health = &mut self.checks.timeliness.health;
                health.on_delay(at_ns, at_ns - self.now_ns);
                self.majority.on_delay(at_ns, at_ns - self.now_ns);
            }
            Event::Process(_, _, ProcessEvent::ReadWatchStream(watcher)) => {
                self.checks.on_watch_read_scheduled(*watcher, at_ns);
            }
            _ => {}
        }
    }

    /// Records an event that is about to be handled.
    pub(super) fn observe_event(&mut self, event: &Event) {
        let is_disturbance = match event {
            Event::FaultBegins(_) | Event::FaultSteps(_) | Event::FaultEnds(_) => {
                self.healing.is_injecting_faults()
            }
            Event::Heal => self.faults.has_injected_failure(),
            Event::Snapshot(_) => true,
            _ => false,
        };
        if is_disturbance {
            self.checks.timeliness.health.on_disturbance(self.now_ns);
        }
    }

    /// Returns the number of messages that the network has not delivered exactly once and in order.
    pub(super) fn mishandled_messages(&self) -> u64 {
        let counts = self.network.counts();
        let dropped = counts.lost + counts.lost_on_bad_link + counts.cut + counts.reset;
        dropped + counts.refused + counts.held + counts.repeated + counts.overtaken
    }
}
