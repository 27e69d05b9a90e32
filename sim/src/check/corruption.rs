//! Corruption: members that hold something else than the others are found, and no other is suspected.
//!
//! The altered members are known here, so that both can be judged: a comparison that finds damage where there is none,
//! and damage that a comparison should have found.

use std::collections::BTreeSet;

use quorate_core::corruption::Finding;
use quorate_core::types::MemberId;

use super::{Facts, Violation, show};

/// Whose data were altered, and what followed.
#[derive(Debug, Default)]
pub struct Corruption {
    corrupted: BTreeSet<MemberId>,
}

impl Corruption {
    /// What a member holds was altered, or it has taken over what was.
    pub fn alter(&mut self, member: MemberId) {
        self.corrupted.insert(member);
    }

    /// Whether what a member holds may not be what the log makes.
    pub fn is_altered(&self, member: MemberId) -> bool {
        self.corrupted.contains(&member)
    }

    /// Whether anybody was altered.
    pub fn any_altered(&self) -> bool {
        !self.corrupted.is_empty()
    }

    /// A member of a cluster with so many voters has compared data.
    pub fn on_compared(
        &self,
        facts: &mut Facts,
        voters: usize,
        reporter: MemberId,
        findings: &[Finding],
    ) -> Result<(), Violation> {
        let damage = findings.iter().find(|finding| finding.kind.is_corruption());
        let is_allowed = damage.is_none_or(|finding| match finding.member {
            MemberId(0) => self.any_altered(),
            member => {
                self.is_altered(member)
                    || self.is_altered(reporter)
                    || self.at_least_half_corrupted(voters)
            }
        });
        facts.expect("corruption.no-false-alarm", is_allowed, || {
            let finding = damage.expect("only a finding of damage fails the check");
            format!(
                "{} reported corruption in intact data (suspect: {}): {}",
                show::member(reporter),
                show::member(finding.member),
                finding.kind
            )
        })
    }

    /// Whether the altered are no minority: snapshots of altered data make more of them, and where a majority decides who
    /// is wrong, it is then whoever was not altered.
    fn at_least_half_corrupted(&self, voters: usize) -> bool {
        2 * self.corrupted.len() >= voters
    }

    /// The alarm CORRUPT was raised for a member, by the request with this id. An altered member may take the others
    /// for it: etcd's leader believes its own data.
    pub fn on_alarm(
        &self,
        facts: &mut Facts,
        voters: usize,
        id: u64,
        member: MemberId,
    ) -> Result<(), Violation> {
        facts.expect("corruption.no-false-alarm", self.any_altered(), || {
            format!(
                "CORRUPT was raised for {}, but no data was corrupted",
                show::member(member)
            )
        })?;
        let mut corrupted = self.corrupted.iter();
        let is_raised_by_corrupted = corrupted.any(|corrupted| corrupted.0 & 0xffff == id >> 48);
        let is_right = self.is_altered(member)
            || member == MemberId(0)
            || is_raised_by_corrupted
            || self.at_least_half_corrupted(voters);
        facts.expect("corruption.member", is_right, || {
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
    use quorate_core::corruption::FindingKind;
    use quorate_core::types::Revision;

    use super::*;

    fn ahead(member: u64) -> Finding {
        let (newest, leader) = (Revision(9), Revision(8));
        Finding {
            member: MemberId(member),
            kind: FindingKind::AheadOfLeader { newest, leader },
        }
    }

    #[test]
    fn detects_false_corruption_report() {
        let (mut corruption, mut facts) = (Corruption::default(), Facts::new());
        let reporter = MemberId(1);
        corruption
            .on_compared(&mut facts, 3, reporter, &[])
            .unwrap();
        let alarm = corruption.on_compared(&mut facts, 3, reporter, &[ahead(2)]);
        assert_eq!(alarm.unwrap_err().property, "corruption.no-false-alarm");
        assert!(
            corruption
                .on_alarm(&mut facts, 3, 1 << 48, MemberId(2))
                .is_err()
        );
        corruption.alter(MemberId(2));
        let mut compare =
            |voters, of| corruption.on_compared(&mut facts, voters, reporter, &[ahead(of)]);
        compare(3, 2).unwrap();
        assert!(compare(3, 3).is_err());
        // Two of three hold the altered data after a snapshot: the majority takes the third for the wrong one.
        corruption.alter(MemberId(3));
        let mut compare =
            |voters, of| corruption.on_compared(&mut facts, voters, reporter, &[ahead(of)]);
        compare(3, 1).unwrap();
        assert!(compare(5, 1).is_err());
    }

    #[test]
    fn only_a_corrupted_member_may_blame_a_healthy_one() {
        let (mut corruption, mut facts) = (Corruption::default(), Facts::new());
        corruption.alter(MemberId(2));
        let mut alarm = |reporter: u64, member| {
            let raised = corruption.on_alarm(&mut facts, 3, reporter << 48 | 7, MemberId(member));
            raised.map_err(|violation| violation.property)
        };
        assert_eq!(alarm(1, 2), Ok(()));
        assert_eq!(alarm(1, 0), Ok(()), "nobody knows which");
        assert_eq!(alarm(1, 3), Err("corruption.member"));
        assert_eq!(alarm(2, 3), Ok(()));
    }
}
