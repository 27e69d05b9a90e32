//! Passes the requests of peers without data to the node, and logs its verdicts.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use quorate_core::primitives::repair::{PeerState, RejoinRequest, Verdict};
use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::Input;
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::state::ServerState;

type Pending = BTreeMap<Ticket, (RejoinRequest, oneshot::Sender<PeerState>)>;

/// The rejoin requests that wait for the node's reply.
#[derive(Debug, Default)]
pub(crate) struct RejoinRequests(Mutex<Pending>);

impl RejoinRequests {
    /// Returns the input for the node, and the receiver of its reply.
    pub(crate) fn open(
        &self,
        ticket: Ticket,
        request: RejoinRequest,
        is_at_address: bool,
    ) -> (Input, oneshot::Receiver<PeerState>) {
        let (sender, receiver) = oneshot::channel();
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.insert(ticket, (request.clone(), sender));
        let request = Box::new(request);
        (
            Input::RejoinRequest {
                ticket,
                request,
                is_at_address,
            },
            receiver,
        )
    }

    pub(crate) fn complete(&self, ticket: Ticket, response: PeerState, state: &ServerState) {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (request, sender) = pending.remove(&ticket).expect("the node replies once");
        if let PeerState::Running(peer) = &response {
            report_verdict(&request, peer.verdict(), state);
        }
        // The send fails if the requester has disconnected.
        let _ = sender.send(response);
    }
}

fn report_verdict(request: &RejoinRequest, verdict: &Verdict, state: &ServerState) {
    let vitals = &state.vitals.repair;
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
