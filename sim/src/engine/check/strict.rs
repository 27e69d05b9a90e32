//! Reference model of etcd's `--strict-reconfig-check`. A membership change is rejected if the
//! started members, or the connected members, would not form a quorum after it.

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::MembersChange;

use super::{Checked, Facts, show};

/// The status of a voter, as seen by the member that handles the membership request.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// The voter's member ID.
    pub id: MemberId,
    /// Whether the voter has published its name to the cluster.
    pub has_started: bool,
    /// Whether the member that handles the request has a connection to this voter. Unlike
    /// `is_connected`, this does not require the connection to have been up for a minimum time.
    /// Always true if this voter is the member that handles the request.
    pub is_linked: bool,
    /// Whether the member that handles the request has been connected to this voter long enough to
    /// count the voter as healthy. This is stricter than `is_linked`.
    pub is_connected: bool,
}

/// Returns the error with which `--strict-reconfig-check` must reject `change`, or `None` if the
/// change must be allowed.
pub(crate) fn expected_rejection(change: &MembersChange, voters: &[Voter]) -> Option<RequestError> {
    let count = |holds: fn(&Voter) -> bool| voters.iter().filter(|voter| holds(voter)).count();
    let (started, connected) = (count(|it| it.has_started), count(|it| it.is_connected));
    let quorum_after_add = quorum(voters.len() + 1);
    let (too_few_started, too_few_connected) = match change {
        // Adding a member to a single-member cluster is always allowed. The new member cannot start
        // before it is added, so the usual quorum check would keep the cluster from ever growing.
        MembersChange::Add(_) if voters.len() == 1 && started == 1 => return None,
        MembersChange::Add(new) => (
            !new.is_learner && started < quorum_after_add,
            voters.len() > 1 && connected < quorum_after_add,
        ),
        MembersChange::Remove(id) => {
            let removed = voters.iter().find(|voter| voter.id == *id)?;
            let quorum = quorum(voters.len() - 1);
            (
                started - usize::from(removed.has_started) < quorum,
                // Removing a disconnected member cannot reduce the number of connected voters, so
                // connectivity matters only if the removed member is connected.
                removed.is_linked && connected.saturating_sub(1) < quorum,
            )
        }
        // The `+ 1` counts the promoted learner as a started voter.
        MembersChange::Promote(_) => (started + 1 < quorum_after_add, false),
        MembersChange::UpdateUrls { .. } => return None,
    };
    match too_few_started {
        true => Some(RequestError::MemberNotEnoughStarted),
        false => too_few_connected.then_some(RequestError::Unhealthy),
    }
}

/// Checks a member's response to a membership change. `expected` is the error that
/// `--strict-reconfig-check` requires, if any, and `rejection` is the error that the member
/// returned, if any.
pub fn check_response(
    facts: &mut Facts,
    member: MemberId,
    expected: Option<&RequestError>,
    rejection: Option<&RequestError>,
) -> Checked {
    use RequestError::{MemberNotEnoughStarted, Unhealthy};
    let is_strict = |error: &&RequestError| matches!(error, MemberNotEnoughStarted | Unhealthy);
    // The membership change may also be invalid for an unrelated reason, so an unrelated error is
    // always accepted. The two errors of `--strict-reconfig-check` are accepted only if they match
    // `expected`.
    let is_right = match (expected, rejection) {
        (None, rejection) => rejection.filter(is_strict).is_none(),
        (Some(expected), Some(rejection)) => !is_strict(&rejection) || rejection == expected,
        (Some(_), None) => false,
    };
    facts.check("members.strict", is_right, || {
        let [rejection, expected] =
            [rejection, expected].map(|error| error.map_or("no rejection".to_owned(), show::error));
        format!(
            "{} applied the strict reconfiguration check incorrectly: got {rejection}, expected \
             {expected}",
            show::member(member)
        )
    })
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::*;

    /// Returns `count` voters, with IDs from 1. The first `started` of them have started. The first
    /// `linked` have an open connection to the member that handles the request, and the first
    /// `connected` have had that connection for long enough to count as healthy.
    fn voters(count: u64, started: u64, linked: u64, connected: u64) -> Vec<Voter> {
        let voter = |number| Voter {
            id: MemberId(number),
            has_started: number <= started,
            is_linked: number <= linked,
            is_connected: number <= connected,
        };
        (1..=count).map(voter).collect()
    }

    fn add(is_learner: bool) -> MembersChange {
        MembersChange::Add(quorate_core::files::checkpoint::MemberRecord {
            id: MemberId(9),
            is_learner,
            ..Default::default()
        })
    }

    #[test]
    fn change_needs_quorum_of_the_resulting_voters() {
        use MembersChange::{Promote, Remove};
        use RequestError::{MemberNotEnoughStarted as Started, Unhealthy};
        let other = MemberId(9);
        for (change, voters, expected) in [
            (add(false), voters(1, 1, 1, 1), None),
            (add(false), voters(3, 3, 3, 3), None),
            (add(false), voters(3, 2, 3, 3), Some(Started)),
            (add(true), voters(3, 2, 3, 3), None),
            (add(true), voters(3, 3, 3, 2), Some(Unhealthy)),
            (Remove(C), voters(3, 3, 3, 3), None),
            (Remove(C), voters(3, 3, 2, 2), None), // C is down, so removing it is safe.
            (Remove(B), voters(3, 3, 2, 2), Some(Unhealthy)),
            (Remove(A), voters(3, 2, 3, 3), Some(Started)),
            (Remove(other), voters(3, 1, 1, 1), None), // Removing a non-voter is safe.
            (Promote(other), voters(3, 2, 3, 3), None),
            (Promote(other), voters(3, 1, 3, 3), Some(Started)),
        ] {
            let found = expected_rejection(&change, &voters);
            assert_eq!(found, expected, "{change:?} with {voters:?}");
        }
    }

    #[test]
    fn detects_wrong_strict_check_result() {
        let (unhealthy, unknown) = (RequestError::Unhealthy, RequestError::MemberNotFound);
        let check =
            |expected, rejection| check_response(&mut Facts::new(), A, expected, rejection).is_ok();
        assert!(check(None, None) && check(None, Some(&unknown)));
        assert!(check(Some(&unhealthy), Some(&unhealthy)));
        assert!(check(Some(&unhealthy), Some(&unknown)));
        assert!(!check(None, Some(&unhealthy)), "wrongly rejected");
        assert!(!check(Some(&unhealthy), None), "wrongly accepted");
    }
}
