//! Lists the resources that a member holds for its clients, so that the simulator can find leaks.

use std::sync::Arc;

use super::{COLD_READS_MAX, ServerState};
use crate::admission::Gates;
use crate::host::director::UsageProbe;

impl ServerState {
    pub(crate) fn usage_probe(self: &Arc<Self>) -> UsageProbe {
        let state = Arc::downgrade(self);
        Box::new(move || state.upgrade().map_or_else(Vec::new, |it| it.usage()))
    }

    fn usage(&self) -> Vec<(&'static str, u64)> {
        let Gates {
            proposals,
            read_indexes,
            workers,
            responses,
            events,
            snapshots: slots,
        } = &self.gates;
        let watches = self.watch_counts();
        let cold_reads = COLD_READS_MAX - self.cold_reads.available_permits();
        let snapshots = 1 - self.backup_permit.available_permits();
        vec![
            ("bytes of the proposal window", proposals.used()),
            ("read permits", read_indexes.used()),
            ("worker permits", workers.used()),
            ("bytes of response memory", responses.used()),
            ("bytes of watch memory", events.used()),
            ("cold read permits", cold_reads as u64),
            ("snapshot permits", snapshots as u64),
            ("snapshot slots", slots.used()),
            ("pending proposals", self.status().proposals_pending as u64),
            ("watch streams", watches.streams),
            ("watches", watches.watchers),
            ("unsent watch events", watches.pending),
        ]
    }
}
