//! Checks the cluster's corruption detection. The cluster must identify members with corrupted
//! data, and must never report a healthy member as corrupt.
//!
//! The simulator records which members it corrupted. This checker can therefore recognize both
//! false alarms and corruption that a hash comparison missed.

use std::collections::BTreeSet;

use quorate_core::decisions::corruption::Finding;
use quorate_core::primitives::types::MemberId;

use super::{Checked, Facts, show};

/// Tracks the members whose data the simulator has corrupted.
#[derive(Debug, Default)]
pub struct Corruption {
    corrupted: BTreeSet<MemberId>,
    /// Whether the operator has restored the data. An alarm from before that can still commit.
    pub(crate) is_repaired: bool,
}

impl Corruption {
    /// Records that the simulator corrupted a member's data, or that the member installed a
    /// corrupted snapshot.
    pub(crate) fn alter(&mut self, member: MemberId) {
        self.corrupted.insert(member);
    }

    /// Returns whether the member is affected by injected corruption. If so, its data can differ
    /// from the result of applying the committed log.
    pub(crate) fn is_altered(&self, member: MemberId) -> bool {
        !self.is_repaired && self.corrupted.contains(&member)
    }

    /// Returns whether any member's data was ever corrupted.
    pub(crate) fn any_altered(&self) -> bool {
        !self.corrupted.is_empty()
    }

    /// Checks that the member `reporter` did not falsely report corruption. `findings` is the
    /// result of comparing the reporter's hash with its peers' hashes. `voters` is the number of
    /// voters in the cluster.
    pub(crate) fn on_compared(
        &self,
        facts: &mut Facts,
        voters: usize,
        reporter: MemberId,
        findings: &[Finding],
    ) -> Checked {
        let corruption = findings.iter().find(|finding| finding.kind.is_corruption());
        let is_allowed = corruption.is_none_or(|finding| match finding.member {
            MemberId(0) => self.any_altered(),
            member => {
                self.is_altered(member)
                    || self.is_altered(reporter)
                    || self.at_least_half_corrupted(voters)
            }
        });
        facts.check("corruption.no-false-alarm", is_allowed, || {
            let finding = corruption.expect("only a finding of corruption fails the check");
            format!(
                "{} reported corruption in intact data (suspect: {}): {}",
                show::member(reporter),
                show::member(finding.member),
                finding.kind
            )
        })
    }

    /// Returns whether at least half of the voters are corrupted. Corruption can spread that far
    /// because a corrupted member sends its data to others in snapshots. In this situation, the
    /// leader's corruption check might blame a healthy member, because the check trusts the
    /// majority's hash.
    fn at_least_half_corrupted(&self, voters: usize) -> bool {
        2 * self.corrupted.len() >= voters
    }

    /// Checks that a CORRUPT alarm for `member` is justified.
    ///
    /// `id` is the ID of the request that raised the alarm. The top 16 bits of `id` identify the
    /// member that proposed the alarm. If the proposer's own data is corrupted, this check allows
    /// the alarm to blame a healthy member. etcd can do the same, because its leader assumes that
    /// its own data is correct.
    pub(crate) fn on_alarm(
        &self,
        facts: &mut Facts,
        voters: usize,
        id: u64,
        member: MemberId,
    ) -> Checked {
        facts.check("corruption.no-false-alarm", self.any_altered(), || {
            format!(
                "CORRUPT was raised for {}, but no data was corrupted",
                show::member(member)
            )
        })?;
        let mut corrupted = self.corrupted.iter();
        let is_raised_by_corrupted = corrupted.any(|corrupted| corrupted.0 & 0xffff == id >> 48);
        let is_right = self.corrupted.contains(&member)
            || member == MemberId(0)
            || is_raised_by_corrupted
            || self.at_least_half_corrupted(voters);
        facts.check("corruption.member", is_right, || {
            let corrupted = show::members(self.corrupted.iter().copied());
            format!(
                "CORRUPT was raised for {}, but the corrupted members are {corrupted}",
                show::member(member)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::decisions::corruption::FindingKind;
    use quorate_core::primitives::types::Revision;

    use super::*;
    use crate::engine::check::fixtures::*;

    /// Runs the checker on a corruption report from member A. The report claims that `member` has a
    /// higher revision than the leader.
    fn report(corruption: &Corruption, voters: usize, member: MemberId) -> Checked {
        let (newest, leader) = (Revision(9), Revision(8));
        let kind = FindingKind::AheadOfLeader { newest, leader };
        corruption.on_compared(&mut Facts::new(), voters, A, &[Finding { member, kind }])
    }

    #[test]
    fn detects_false_corruption_report() {
        let (mut corruption, mut facts) = (Corruption::default(), Facts::new());
        corruption.on_compared(&mut facts, 3, A, &[]).unwrap();
        assert_eq!(
            violated(report(&corruption, 3, B)),
            "corruption.no-false-alarm"
        );
        assert!(corruption.on_alarm(&mut facts, 3, 1 << 48, B).is_err());
        corruption.alter(B);
        report(&corruption, 3, B).unwrap();
        assert!(report(&corruption, 3, C).is_err());
        // Corrupt C too, as if it had installed a snapshot from B. In a cluster of three, B and C
        // are now the majority, so the checker accepts a report that blames the healthy member A.
        // In a cluster of five, the checker rejects that report.
        corruption.alter(C);
        report(&corruption, 3, A).unwrap();
        assert!(report(&corruption, 5, A).is_err());
    }

    #[test]
    fn only_a_corrupted_member_may_blame_a_healthy_one() {
        let (mut corruption, mut facts) = (Corruption::default(), Facts::new());
        corruption.alter(B);
        let mut alarm = |reporter: u64, member| {
            let raised = corruption.on_alarm(&mut facts, 3, reporter << 48 | 7, MemberId(member));
            raised.map_err(|violation| violation.property())
        };
        assert_eq!(alarm(1, 2), Ok(()));
        assert_eq!(alarm(1, 0), Ok(()), "member 0 stands for unknown");
        assert_eq!(alarm(1, 3), Err("corruption.member"));
        assert_eq!(alarm(2, 3), Ok(()));
    }
}
