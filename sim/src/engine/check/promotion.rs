//! Checks that a learner is promoted only after it has 90% of the leader's log, as in etcd. A voter
//! that is further behind would count toward the quorum size without being able to help commit.

use quorate_core::primitives::types::MemberId;

use super::{Checked, Facts, show};

/// A learner can be promoted only once it has replicated this percentage of the leader's log.
const READY_PERCENT: u64 = 90;

/// Checks that `learner` had caught up when `leader` accepted its promotion to voter.
/// `leader_index` is a lower bound on the last log index that the leader had fsynced.
/// `learner_index` is the highest log index that the learner has ever fsynced.
pub(crate) fn check_accepted(
    facts: &mut Facts,
    leader: MemberId,
    learner: MemberId,
    leader_index: u64,
    learner_index: u64,
) -> Checked {
    let is_ready = learner_index * 100 >= leader_index * READY_PERCENT;
    facts.check("members.promotion", is_ready, || {
        format!(
            "{} promoted learner {}, which had synced only {learner_index} of the leader's {leader_index} log \
             entries",
            show::member(leader),
            show::member(learner)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_premature_promotion() {
        let check =
            |leader, learner| check_accepted(&mut Facts::new(), A, B, leader, learner).is_ok();
        assert!(check(100, 100) && check(100, 90) && check(0, 0));
        assert!(!check(100, 89) && !check(1, 0));
    }
}
