//! Injected bugs in the rejoin protocol.

use super::registry::Bug;
use super::switch::is_injected;
use crate::primitives::repair::Verdict;

pub(crate) fn reuse_old_id(verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Ready { old, .. } if is_injected(Bug::OldId) => Verdict::Granted(old),
        _ => verdict,
    }
}

pub(crate) fn trust_a_majority(mut unconfirmed: Vec<&str>, peers: usize) -> Vec<&str> {
    if is_injected(Bug::MajorityBootstrap) && 2 * unconfirmed.len() <= peers {
        unconfirmed.clear();
    }
    unconfirmed
}
