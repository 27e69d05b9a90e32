//! Runs the core's checks of its own invariants. `core/src/machine/node/check.rs` describes them.

use quorate_core::primitives::types::Index;

use super::{Machine, Process};

impl<S> Process<S> {
    /// Compares the node's bookkeeping with the operations in flight, and with the WAL. Call this
    /// once the outputs of a step have been executed.
    pub(crate) fn check_flushed(&self) {
        self.node.check_flushed(&self.in_flight);
        if !self.wal_is_busy {
            self.replica.check_idle(&self.node, self.is_preallocating);
        }
    }

    /// Recomputes all derived data, which takes time in proportion to the store's size.
    pub(crate) fn check_derived(&self) {
        self.node.check_derived();
        self.hub.check_derived();
    }
}

impl<S, E> Machine<S, E> {
    /// Runs the offloader, and returns the resources that the member has yet to release.
    pub(crate) fn unreleased(&mut self) -> Vec<&'static str> {
        // The preallocated WAL segment is meant to stay.
        let is_temporary = |path: &String| path.contains("tmp") && !path.contains("/0.tmp");
        let has_temporary_file = self.files().iter().any(is_temporary);
        let Some(process) = &mut self.process else {
            return Vec::new();
        };
        let mut resources = process.node.resources(process.hub.pin_count());
        resources.extend(process.eviction.drain(Index(self.checkpoint_index)));
        resources.extend([
            ("a temporary file", has_temporary_file),
            ("WAL work", process.wal_is_busy),
            ("an obsolete WAL segment", !process.purges.is_empty()),
        ]);
        resources
            .into_iter()
            .filter_map(|(name, is_held)| is_held.then_some(name))
            .collect()
    }
}
