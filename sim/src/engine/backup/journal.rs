//! Collects events and counters until the engine records them.

use crate::engine::world::Context;
use crate::engine::world::trace_event::ClusterEvent;

#[derive(Default)]
pub(super) struct Journal {
    /// The text of each event, and further bytes for the trace hash.
    pub(super) events: Vec<(String, Vec<u8>)>,
    counts: Vec<&'static str>,
    /// The property of each check that has passed.
    passed: Vec<&'static str>,
}

impl Journal {
    pub(super) fn log(&mut self, event: String) {
        self.events.push((event, Vec::new()));
    }

    pub(super) fn count(&mut self, name: &'static str) {
        self.counts.push(name);
    }

    pub(super) fn pass(&mut self, property: &'static str) {
        self.passed.push(property);
    }

    pub(super) fn record(self, cx: &mut Context) {
        for (event, content) in self.events {
            cx.recorder
                .cluster_event(ClusterEvent::Backup(&event, &content));
        }
        self.counts.into_iter().for_each(|it| cx.count(it));
        self.passed.into_iter().for_each(|it| cx.checks.pass(it));
    }
}
