//! Reports the simulator's own doings to the timeliness checkers: the delays that it imposes and
//! the disturbances that it causes. `crate::check::timely::health` defines a healthy period by them.

use super::event::Event;
use super::{Context, World};

impl World {
    /// Records an event that is about to be handled.
    pub(super) fn observe_event(&mut self, event: &Event) {
        let is_disturbance = match event {
            Event::FaultBegins(_) | Event::FaultSteps(_) | Event::FaultEnds(_) => {
                self.cx.is_injecting_faults
            }
            Event::Heal => self.faults.has_injected_failure(),
            Event::Snapshot(_) => true,
            _ => false,
        };
        if is_disturbance {
            self.cx
                .checks
                .timeliness
                .health
                .on_disturbance(self.cx.now_ns);
        }
    }
}

/// Returns the number of messages that the network has not delivered exactly once and in order.
pub(super) fn mishandled_messages(cx: &Context) -> u64 {
    let counts = cx.network.counts();
    let dropped = counts.lost + counts.lost_on_bad_link + counts.cut + counts.reset;
    dropped + counts.refused + counts.held + counts.repeated + counts.overtaken
}
