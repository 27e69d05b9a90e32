//! The consensus thread's part in repair: passes damage reports and rejoin requests to the node, and
//! logs their progress.

use std::sync::atomic::Ordering::Relaxed;

use quorate_core::node::Node;
use quorate_core::repair::{FileDamage, PeerState, RejoinRequest, Verdict};
use quorate_core::types::Time;
use tracing::{info, warn};

use crate::state::{Command, ServerState};

/// Runs the queued commands. The caller must flush the node afterward.
pub(super) fn run_commands(node: &mut Node, now: Time, state: &ServerState) {
    for command in state.repair.take_commands() {
        match command {
            Command::Cancel(tickets) => tickets.into_iter().for_each(|it| node.on_canceled(it)),
            Command::PeerDown(peer) => node.on_peer_down(peer),
            Command::Repair(damage) => node.on_damage(damage),
            Command::ValueCopies(id, copies) => node.on_value_copies(id, &copies),
            Command::Rejoin {
                request,
                is_at_address,
                reply,
            } => {
                let response = node.on_rejoin_request(now, &request, is_at_address);
                if let PeerState::Running(peer) = &response {
                    report_verdict(&request, peer.verdict(), state);
                }
                // The send fails if the requester has disconnected.
                let _ = reply.send(response);
            }
        }
    }
}

/// Logs the damage that the node has learned of or repaired since it was `known`.
pub(super) fn report_damage(node: &Node, known: &mut Vec<FileDamage>, state: &ServerState) {
    let vitals = &state.metrics.vitals.repair;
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

fn report_verdict(request: &RejoinRequest, verdict: &Verdict, state: &ServerState) {
    let vitals = &state.metrics.vitals.repair;
    if *verdict == Verdict::NotLeader || !vitals.on_verdict(request, verdict) {
        return;
    }
    let (peer, cause) = (&request.name, request.cause.to_string());
    match verdict {
        Verdict::Wait(status) => info!(peer, cause, status, "a peer is waiting to rejoin"),
        Verdict::Refused(reason) => warn!(peer, cause, reason, "refused a peer's rejoin"),
        Verdict::Granted(id) => {
            warn!(
                peer,
                cause,
                member = format!("{id:x}"),
                "admitted a peer without data"
            );
            vitals
                .replacements
                .fetch_add(request.replaces.is_some().into(), Relaxed);
        }
        _ => {}
    }
}
