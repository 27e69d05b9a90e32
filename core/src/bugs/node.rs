//! Injected bugs in the node's recovery and reads.

use super::registry::Bug;
use super::switch::triggers;
use crate::machine::node::LogContents;
use crate::machine::node::reads::ReadRound;
use crate::primitives::types::{Term, Time};

/// If `VoteForgotten` is injected, drops the term and vote that were recovered from the WAL.
pub(crate) fn forget_vote(mut log: LogContents) -> LogContents {
    if log.hard_state.term != 0 && triggers(Bug::VoteForgotten) {
        log.hard_state.term = 0;
        log.hard_state.vote = 0;
    }
    log
}

/// Implements the injected bug `ReadContextUsedAgain`. If the bug is enabled, restarts the most
/// recent ReadIndex request (`newest`) and returns its context (its unique ID). The caller then
/// wrongly sends the same context again. If the result is `None`, the caller proceeds normally.
pub(crate) fn retry_with_old_context(
    newest: Option<&mut ReadRound>,
    now: Time,
    term: Term,
) -> Option<[u8; 8]> {
    let round = newest.filter(|_| triggers(Bug::ReadContextUsedAgain))?;
    round.started_at = now;
    round.term = term;
    Some(round.context)
}
