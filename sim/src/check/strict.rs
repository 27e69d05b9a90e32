//! Strict checks of changes of the members, as etcd documents `--strict-reconfig-check`: a change is refused if the
//! members that have started, or that are connected, would not be a quorum of those that vote after it.

use quorate_core::boundary::MembersChange;
use quorate_core::error::RequestError;
use quorate_core::types::MemberId;

use super::{Facts, Violation, show};

/// A voter, as the member that is asked sees it.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// Its id.
    pub id: MemberId,
    /// Whether it has told the others of itself.
    pub has_started: bool,
    /// Whether the member that is asked has a link to it; it has one to itself.
    pub is_linked: bool,
    /// Whether it has had it for long enough.
    pub is_connected: bool,
}

/// Why a change must be refused, if it must.
pub fn refusal(change: &MembersChange, voters: &[Voter]) -> Option<RequestError> {
    let count = |holds: fn(&Voter) -> bool| voters.iter().filter(|voter| holds(voter)).count();
    let (started, connected) = (count(|it| it.has_started), count(|it| it.is_connected));
    let refuse = |is_short: bool, error| is_short.then_some(error);
    let one_more = quorum(voters.len() + 1);
    match change {
        // The second member cannot start before it is added.
        MembersChange::Add(_) if voters.len() == 1 && started == 1 => None,
        MembersChange::Add(new) => refuse(
            !new.is_learner && started < one_more,
            RequestError::MemberNotEnoughStarted,
        )
        .or_else(|| {
            refuse(
                voters.len() > 1 && connected < one_more,
                RequestError::Unhealthy,
            )
        }),
        MembersChange::Remove(id) => {
            let gone = voters.iter().find(|voter| voter.id == *id)?;
            let is_short = started - usize::from(gone.has_started) < quorum(voters.len() - 1);
            refuse(is_short, RequestError::MemberNotEnoughStarted).or_else(|| {
                // The quorum that works can lose a member that is no part of it.
                let is_short = connected.saturating_sub(1) < quorum(voters.len() - 1);
                refuse(gone.is_linked && is_short, RequestError::Unhealthy)
            })
        }
        // The learner has started.
        MembersChange::Promote(_) => {
            refuse(started + 1 < one_more, RequestError::MemberNotEnoughStarted)
        }
        MembersChange::UpdateUrls { .. } => None,
    }
}

/// A member has answered a change that it had to refuse for `expected`, or not for such a reason.
pub fn check_answer(
    facts: &mut Facts,
    member: MemberId,
    expected: Option<&RequestError>,
    refused: Option<&RequestError>,
) -> Result<(), Violation> {
    let is_strict = |error: &&RequestError| {
        matches!(
            error,
            RequestError::MemberNotEnoughStarted | RequestError::Unhealthy
        )
    };
    // Something else may be wrong with the change as well.
    let is_right = match (expected, refused) {
        (None, refused) => refused.filter(is_strict).is_none(),
        (Some(expected), Some(refused)) => !is_strict(&refused) || refused == expected,
        (Some(_), None) => false,
    };
    facts.expect("members.strict", is_right, || {
        let [refused, expected] =
            [refused, expected].map(|error| error.map_or("no rejection".to_owned(), show::error));
        format!(
            "{} applied the strict reconfiguration check incorrectly: got {refused}, expected \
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

    /// So many voters, of which the first ones have started, are linked and have been so for long enough.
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
        MembersChange::Add(quorate_core::checkpoint::MemberRecord {
            id: MemberId(9),
            peer_urls: Vec::new(),
            name: String::new(),
            client_urls: Vec::new(),
            is_learner,
        })
    }

    #[test]
    fn a_change_needs_a_quorum_of_those_that_vote_after_it() {
        use RequestError::{MemberNotEnoughStarted as Started, Unhealthy};
        assert_eq!(refusal(&add(false), &voters(1, 1, 1, 1)), None);
        assert_eq!(refusal(&add(false), &voters(3, 3, 3, 3)), None);
        assert_eq!(refusal(&add(false), &voters(3, 2, 3, 3)), Some(Started));
        assert_eq!(refusal(&add(true), &voters(3, 2, 3, 3)), None);
        assert_eq!(refusal(&add(true), &voters(3, 3, 3, 2)), Some(Unhealthy));
        let remove = |id| MembersChange::Remove(MemberId(id));
        assert_eq!(refusal(&remove(3), &voters(3, 3, 3, 3)), None);
        assert_eq!(refusal(&remove(3), &voters(3, 3, 2, 2)), None, "it is down");
        assert_eq!(refusal(&remove(2), &voters(3, 3, 2, 2)), Some(Unhealthy));
        assert_eq!(refusal(&remove(1), &voters(3, 2, 3, 3)), Some(Started));
        assert_eq!(
            refusal(&remove(7), &voters(3, 1, 1, 1)),
            None,
            "none that votes"
        );
        let promote = MembersChange::Promote(MemberId(9));
        assert_eq!(refusal(&promote, &voters(3, 2, 3, 3)), None);
        assert_eq!(refusal(&promote, &voters(3, 1, 3, 3)), Some(Started));
    }

    #[test]
    fn a_wrong_answer_is_seen() {
        let (unhealthy, unknown) = (RequestError::Unhealthy, RequestError::MemberNotFound);
        let check = |expected, refused| {
            check_answer(&mut Facts::new(), MemberId(1), expected, refused).is_ok()
        };
        assert!(check(None, None) && check(None, Some(&unknown)));
        assert!(
            check(Some(&unhealthy), Some(&unhealthy)) && check(Some(&unhealthy), Some(&unknown))
        );
        assert!(!check(None, Some(&unhealthy)), "nothing was missing");
        assert!(!check(Some(&unhealthy), None), "it was taken");
    }
}
