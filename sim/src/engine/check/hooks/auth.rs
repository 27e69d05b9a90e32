//! Checks of members' auth state and permission decisions against the reference model.

use bytes::Bytes;
use quorate_core::protocol::interface::Output;
use quorate_core::state::auth::Identity;

use super::Checkers;
use crate::engine::check::outcome::{Checked, Diagnose};
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::timely::NodeStep;
use crate::engine::check::{auth, tokens};
use crate::engine::clients::workload::auth::ROOT;
use crate::engine::clients::workload::call::{Call, Reply, key};
use crate::engine::world::machine::Process;
use crate::oracle::model::AuthCaller;

impl Checkers {
    /// Returns whether the member allows `identity` to read every range in `call`. Fails if the
    /// member's decision differs from that of the reference model.
    pub(crate) fn may_read(
        &mut self,
        process: &Process,
        identity: &Identity,
        call: &Call,
    ) -> Checked<bool> {
        if !self.setup.options.load.has_auth() {
            return Ok(true);
        }
        let (member, node) = (process.member, &process.node);
        let rules = node.auth().rules();
        let expected = self.ledger.model().auth_at(node.applied().0);
        for request in call.ranges() {
            let range = (&request.key[..], &request.range_end[..]);
            let decided =
                auth::check_read(&mut self.facts, member, (&rules, expected), identity, range)?;
            if let Err(error) = &decided {
                self.coverage.on_auth_error(error);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks that a member and the reference model agree on whether a user has access to a lease.
    ///
    /// The decision depends on the keys that were attached to the lease when the member decided.
    /// The checker knows those keys only if the member had applied all committed entries before its
    /// current batch of inputs. Otherwise, the check is skipped.
    pub(crate) fn check_lease_permission(
        &mut self,
        process: &Process,
        identity: &Identity,
        (lease, writes): (Option<i64>, bool),
        result: &Reply,
    ) -> Checked {
        let member = process.member;
        if process.applied_before != self.ledger.last() {
            return Ok(());
        }
        let caller = AuthCaller {
            user: &identity.user,
            revision: identity.revision,
        };
        let expected = self.ledger.model().permits_lease(caller, lease, writes);
        let decided = result.as_ref().map(|_| ()).map_err(Clone::clone);
        let decisions = (&decided, &expected);
        auth::check_permit(&mut self.facts, member, decisions, identity, lease)
            .shows(Symptom::WrongLeaseAccess)
    }

    /// Checks the token changes of a step. Entries that the member recovered from its WAL must cause
    /// none, because issuing a token again would extend its lifetime.
    pub(super) fn check_tokens(&mut self, process: &Process, step: &NodeStep<'_>) -> Checked {
        if step.after.applied == step.before.applied || !self.setup.options.load.has_auth() {
            return Ok(());
        }
        let reported = step.outputs.iter().filter_map(|output| match output {
            Output::Token(change) => Some(change.clone()),
            _ => None,
        });
        let reported: Vec<_> = reported.collect();
        let is_recovered = |index: &u64| {
            *index < process.recovered_entries.end
                && self
                    .ledger
                    .get(*index)
                    .is_none_or(|it| it.entry.term <= process.recovered_term)
        };
        let mut indexes = step.before.applied + 1..=step.after.applied;
        let first = indexes.find(|it| !is_recovered(it));
        let first = first.unwrap_or(step.after.applied + 1);
        let applied = (
            first..=step.after.applied,
            step.installed_snapshot().is_some(),
        );
        tokens::check(
            &mut self.facts,
            &self.ledger,
            step.member,
            applied,
            &reported,
        )
    }

    /// Checks a member's auth state against the reference model, including each user's read
    /// permission for a sample of keys and ranges.
    pub(crate) fn audit_auth(&mut self, process: &Process) -> Checked {
        let member = process.member;
        if !self.setup.options.load.has_auth() {
            return Ok(());
        }
        let node = &process.node;
        let rules = node.auth().rules();
        let expected = self.ledger.model().auth_at(node.applied().0);
        let facts = &mut self.facts;
        auth::check_rules(facts, member, &rules, expected)?;
        for user in [ROOT, "ann", "bob"] {
            let identity = Identity {
                user: user.to_owned(),
                revision: expected.revision,
            };
            for number in 0..4 {
                let (key, end) = (key(number), key(number + 3));
                for end in [Bytes::new(), end] {
                    let range = (&key[..], &end[..]);
                    auth::check_read(facts, member, (&rules, expected), &identity, range)?
                        .unwrap_or_default();
                }
            }
        }
        Ok(())
    }
}
