//! Checks the replicated state outside the key-value store: leases, alarms, the members' published
//! attributes and the IDs of removed members. A member reloads all of these from a checkpoint or
//! snapshot, and an omission would otherwise show only if a later request depended on it.

use std::collections::BTreeMap;
use std::fmt::Debug;

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_proto::leasepb::Lease;
use quorate_proto::membershippb::Attributes;

use super::ledger::Ledger;
use super::members::Members;
use super::outcome::{Checked, Diagnose};
use super::symptoms::Symptom;
use super::{Facts, show};

/// The state that the committed log produces, beyond what the reference model keeps.
#[derive(Debug, Default)]
pub(crate) struct Metadata {
    /// The last entry that the other fields reflect.
    index: u64,
    pub(crate) leases: BTreeMap<i64, Lease>,
    pub(crate) attributes: BTreeMap<u64, Attributes>,
}

impl Metadata {
    /// Returns the state after the committed entry at `index`.
    pub(crate) fn at(ledger: &Ledger, index: u64) -> Self {
        let mut metadata = Self::default();
        metadata.follow(ledger, index);
        metadata
    }

    /// Checks the lease table of a member that has applied all committed entries.
    pub(crate) fn check_leases(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
        leases: &[Lease],
    ) -> Checked {
        self.follow(ledger, ledger.last());
        let expected: Vec<_> = self.leases.values().cloned().collect();
        compare(facts, member, "lease table", leases, &expected)
    }

    /// Checks the status of a member that has applied all committed entries.
    pub(crate) fn check_status(
        &mut self,
        facts: &mut Facts,
        (ledger, members): (&Ledger, &Members),
        member: MemberId,
        status: &Status,
    ) -> Checked {
        self.follow(ledger, ledger.last());
        let alarms = ledger.model().alarms();
        compare(facts, member, "alarms", &*status.alarms, &alarms)?;
        let removed: Vec<_> = members.removed().collect();
        compare(facts, member, "removed members", &*status.removed, &removed)?;
        let is_learner = members.learners.contains(&member);
        compare(
            facts,
            member,
            "learner flag",
            &status.is_learner,
            &is_learner,
        )
        .shows(Symptom::WrongLearnerFlag)?;
        for listed in status.members.iter() {
            if let Some(Attributes { name, client_urls }) = self.attributes.get(&listed.id) {
                let found = (&listed.name, &listed.client_urls);
                compare(
                    facts,
                    member,
                    "member attributes",
                    &found,
                    &(name, client_urls),
                )?;
            }
        }
        Ok(())
    }

    fn follow(&mut self, ledger: &Ledger, last: u64) {
        while let Some(committed) = ledger.get(self.index + 1).filter(|_| self.index < last) {
            self.index += 1;
            match committed.response() {
                Some(Response::LeaseGrant(granted)) => {
                    let lease = Lease {
                        id: granted.id,
                        ttl: granted.ttl,
                        remaining_ttl: 0,
                    };
                    self.leases.insert(lease.id, lease);
                }
                Some(Response::LeaseRevoke(_)) => {
                    let lease = committed.revoked().expect("the entry revokes a lease");
                    self.leases.remove(&lease);
                }
                Some(Response::Done) => {
                    let request = committed.request();
                    for checkpoint in request.lease_checkpoint.unwrap_or_default().checkpoints {
                        let lease = self.leases.entry(checkpoint.id);
                        lease.and_modify(|it| it.remaining_ttl = checkpoint.remaining_ttl);
                    }
                    if let Some(set) = request.cluster_member_attr_set {
                        let attributes = set.member_attributes.unwrap_or_default();
                        self.attributes.insert(set.member_id, attributes);
                    }
                }
                _ => {}
            }
        }
    }
}

fn compare<T: Debug + PartialEq + ?Sized>(
    facts: &mut Facts,
    member: MemberId,
    what: &str,
    found: &T,
    expected: &T,
) -> Checked {
    facts.check("state.content", found == expected, || {
        let member = show::member(member);
        format!(
            "{member} has the wrong {what}: {found:?}, but the committed log gives {expected:?}"
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_a_lost_lease_checkpoint() {
        let checkpoints = vec![pb::LeaseCheckpoint {
            id: 7,
            remaining_ttl: 100,
        }];
        let checkpoint = pb::LeaseCheckpointRequest { checkpoints };
        let checkpoint = request(|it| it.lease_checkpoint = Some(checkpoint));
        let ledger = ledger_of([grant(7, 400), grant(8, 5), checkpoint, revoke(8)]);
        let check = |remaining_ttl| {
            let lease = Lease {
                id: 7,
                ttl: 400,
                remaining_ttl,
            };
            Metadata::default().check_leases(&mut Facts::new(), &ledger, A, &[lease])
        };
        check(100).unwrap();
        assert_eq!(violated(check(0)), "state.content");
    }
}
