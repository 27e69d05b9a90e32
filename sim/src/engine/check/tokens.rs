//! Checks the changes to auth tokens that a member reports to its server. A missed invalidation
//! would let a deleted user, or an old password's session, keep its access.

use std::ops::RangeInclusive;

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_core::state::auth::TokenChange;

use super::ledger::Ledger;
use super::{Checked, Facts, show};

/// Checks `reported`, the token changes of a member that has applied the entries `indexes`. If the
/// member skipped some of those entries by installing a snapshot, it misses their new tokens, and
/// may invalidate all tokens in place of particular ones.
pub(crate) fn check(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    (indexes, by_snapshot): (RangeInclusive<u64>, bool),
    reported: &[TokenChange],
) -> Checked {
    let changes = indexes.clone().filter_map(|index| change_at(ledger, index));
    let expected: Vec<_> = changes.collect();
    let is_covered = |change: &TokenChange| {
        matches!(change, TokenChange::Assigned { .. })
            || reported.contains(change)
            || reported.contains(&TokenChange::AllVoid)
    };
    let is_right = match by_snapshot {
        true => expected.iter().all(is_covered),
        false => reported == expected,
    };
    facts.check("token.changes", is_right, || {
        format!(
            "{} reported the wrong token changes: {reported:?} for the new entries {indexes:?}, \
             but the committed log gives {expected:?}",
            show::member(member)
        )
    })
}

fn change_at(ledger: &Ledger, index: u64) -> Option<TokenChange> {
    let committed = ledger.at(index);
    match committed.response()? {
        Response::Authenticate(response) => {
            let request = committed.request().authenticate?;
            let (token, user) = (response.token.clone(), request.name);
            // Without a simple token, the proposer issues a JWT, which members do not store.
            (!request.simple_token.is_empty()).then_some(TokenChange::Assigned { token, user })
        }
        Response::AuthChanged(_) => {
            let request = committed.request();
            if request.auth_disable.is_some() {
                let was_enabled = ledger.model().auth_at(index - 1).enabled;
                return was_enabled.then_some(TokenChange::AllVoid);
            }
            let deleted = request.auth_user_delete.map(|it| it.name);
            let changed = request.auth_user_change_password.map(|it| it.name);
            deleted.or(changed).map(TokenChange::UserChanged)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_tokens_that_outlive_their_user() {
        let name = || "ann".to_owned();
        let add = pb::AuthUserAddRequest {
            name: name(),
            ..Default::default()
        };
        let ledger = ledger_of([
            request(|it| it.auth_user_add = Some(add)),
            request(|it| it.auth_user_delete = Some(pb::AuthUserDeleteRequest { name: name() })),
        ]);
        let holds = |by_snapshot, reported: &[TokenChange]| {
            check(
                &mut Facts::new(),
                &ledger,
                A,
                (1..=2, by_snapshot),
                reported,
            )
            .is_ok()
        };
        assert!(holds(false, &[TokenChange::UserChanged(name())]));
        assert!(holds(true, &[TokenChange::AllVoid]));
        assert!(!holds(false, &[]) && !holds(true, &[]));
        assert!(!holds(false, &[TokenChange::AllVoid]));
    }
}
