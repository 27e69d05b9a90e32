//! Collects events and counters until the engine records them.

#[derive(Default)]
pub(super) struct Journal {
    /// The text of each event, and further bytes for the trace hash.
    pub(super) events: Vec<(String, Vec<u8>)>,
    pub(super) counts: Vec<&'static str>,
    /// The property of each check that has passed.
    pub(super) passed: Vec<&'static str>,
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
}
