//! Logs the progress of local repairs.

use std::sync::atomic::Ordering::Relaxed;

use quorate_core::machine::node::Node;
use quorate_core::primitives::repair::FileDamage;
use tracing::{info, warn};

use crate::state::ServerState;

/// Logs the damage that the node has learned of or repaired since it was `known`.
pub(super) fn report_damage(node: &Node, known: &mut Vec<FileDamage>, state: &ServerState) {
    let vitals = &state.vitals.repair;
    vitals
        .has_damaged_value
        .store(node.damaged_values() > 0, Relaxed);
    let current = node.damage();
    if current == known.as_slice() {
        return;
    }
    for damage in current.iter().filter(|it| !known.contains(it)) {
        warn!(
            path = damage.path,
            offset = damage.offset,
            error = %damage,
            remedy = "none is needed, but check the disk",
            "found a damaged file; replacing it with a new checkpoint from memory"
        );
    }
    for damage in known.iter().filter(|it| !current.contains(it)) {
        info!(path = damage.path, "repaired a damaged file");
        vitals.repaired_files.fetch_add(1, Relaxed);
    }
    vitals.damaged_files.store(current.len() as u64, Relaxed);
    *known = current.to_vec();
}
