//! The progress of scrubbing, local repair and rejoins.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use quorate_core::primitives::repair::{Cause, RejoinRequest, Verdict};

use crate::host::clock::stopwatch;
use crate::host::lock;

/// A peer no longer counts as waiting once it has sent no request for this long.
const WAITING_PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Peers choose their names, which become metric labels, so their number needs a limit.
const WAITING_PEERS_MAX: usize = 16;

/// The repair indicators of one member.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// The number of damaged files that local repair has yet to replace.
    pub(crate) damaged_files: AtomicU64,
    pub(crate) repaired_files: AtomicU64,
    /// Whether the member has a damaged value that no peer has supplied yet.
    pub(crate) has_damaged_value: AtomicBool,
    /// Whether another program has deleted or replaced the data files.
    pub(crate) is_data_replaced: AtomicBool,
    pub(crate) scrubbed_bytes: AtomicU64,
    pub(crate) scrub_passes: AtomicU64,
    /// The number of members that this member has replaced as leader.
    pub(crate) replacements: AtomicU64,
    waiting_peers: Mutex<BTreeMap<String, WaitingPeer>>,
}

/// A peer that has asked this leader for a place in the cluster.
#[derive(Clone, Debug)]
pub(crate) struct WaitingPeer {
    /// The reason, as a metric label.
    pub(crate) cause: &'static str,
    verdict: Verdict,
    last_request_at: Duration,
}

impl WaitingPeer {
    /// Returns whether an operator must act before the peer can join.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.verdict, Verdict::Refused(_))
    }
}

impl Repair {
    /// Records the leader's verdict on a request. Returns whether the verdict has changed.
    pub(crate) fn on_verdict(&self, request: &RejoinRequest, verdict: &Verdict) -> bool {
        let mut peers = self.lock_waiting_peers();
        if peers.len() >= WAITING_PEERS_MAX && !peers.contains_key(&request.name) {
            return false;
        }
        let peer = WaitingPeer {
            cause: match request.cause {
                Cause::Missing => "missing",
                Cause::Diverged(_) => "diverged",
                _ => "damaged",
            },
            verdict: verdict.clone(),
            last_request_at: stopwatch(),
        };
        let earlier = peers.insert(request.name.clone(), peer);
        earlier.is_none_or(|earlier| earlier.verdict != *verdict)
    }

    /// Returns the peers that are waiting for a place in the cluster, by name.
    pub(crate) fn waiting_peers(&self) -> BTreeMap<String, WaitingPeer> {
        let mut peers = self.lock_waiting_peers().clone();
        peers.retain(|_, peer| !matches!(peer.verdict, Verdict::Granted(_)));
        peers
    }

    fn lock_waiting_peers(&self) -> MutexGuard<'_, BTreeMap<String, WaitingPeer>> {
        let mut peers = lock(&self.waiting_peers);
        let now = stopwatch();
        peers.retain(|_, peer| now.saturating_sub(peer.last_request_at) < WAITING_PEER_TIMEOUT);
        peers
    }
}
