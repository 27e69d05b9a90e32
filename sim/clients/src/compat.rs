//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use crate::member_log as appended;
    #[doc(hidden)] pub use crate::kv_clients as callers;
    #[doc(hidden)] pub use crate::workload as crowd;
    #[doc(hidden)] pub use crate::partition as cut;
    #[doc(hidden)] pub use crate::convergence as ending;
    #[doc(hidden)] pub use crate::checker as judge;
    #[doc(hidden)] pub use crate::black_box as outside;
    #[doc(hidden)] pub use crate::lease_clients as tenants;
    #[doc(hidden)] pub use crate::recorder as witness;
}

#[rustfmt::skip]
pub(crate) mod checker {
    #[doc(hidden)] pub use crate::checker::CheckCounts as Own;
    #[doc(hidden)] pub use crate::checker::LogChecker as Judge;
}

#[rustfmt::skip]
pub(crate) mod convergence {
    use crate::{checker::LogChecker, convergence::{ConvergenceTimeouts, MemberClient, diagnose_final_state}, recorder::HistoryRecorder};

    /// Checks each member's final keys, leases and `HashKV`, and then the recorded client history.
    pub async fn check_final_state(checker: &mut LogChecker, members: &[MemberClient], recorder: &HistoryRecorder, timeouts: &ConvergenceTimeouts) -> Result<(), quorate_sim::check::Violation> { diagnose_final_state(checker, members, recorder, timeouts).await.map_err(|it| it.into_plain()) }
    #[doc(hidden)] pub use crate::convergence::ConvergenceTimeouts as Patience;
    #[doc(hidden)] pub use crate::convergence::MemberClient as Asked;
    #[doc(hidden)] pub use crate::convergence::wait_for_convergence as settle;
    #[doc(hidden)] pub use crate::convergence::max_commit_index as newest_index;
    #[doc(hidden)] pub use crate::convergence::check_final_state as judge;
}

#[rustfmt::skip]
pub(crate) mod history {
    #[doc(hidden)] pub use crate::history::CallResponse as Answer;
    #[doc(hidden)] pub use crate::history::WatchHistory as Watched;
}

#[rustfmt::skip]
pub(crate) mod kv_clients {
    #[doc(hidden)] pub use crate::kv_clients::run_kv_client as call;
}

#[rustfmt::skip]
pub(crate) mod lease_clients {
    #[doc(hidden)] pub use crate::lease_clients::run_lease_client as hold_leases;
    #[doc(hidden)] pub use crate::lease_clients::run_lock_client as hold_lock;
}

#[rustfmt::skip]
pub(crate) mod member_log {
    /// Merges the members' logs into the committed log up to index `last`.
    pub fn committed_log(logs: &std::collections::BTreeMap<quorate_core::types::MemberId, crate::member_log::MemberLog>, last: u64) -> Result<Vec<quorate_proto::raftpb::Entry>, quorate_sim::check::Violation> { crate::member_log::merge_committed(logs, last).map_err(|it| it.into_plain()) }
    #[doc(hidden)] pub use crate::member_log::MemberLog as Appended;
    #[doc(hidden)] pub use crate::member_log::committed_log as committed;
}

#[rustfmt::skip]
pub(crate) mod partition {
    #[doc(hidden)] pub use crate::partition::blocked_links as cut;
}

#[rustfmt::skip]
pub(crate) mod plan {
    #[doc(hidden)] pub use crate::plan::FaultSchedule as Plan;
    #[doc(hidden)] pub use crate::plan::ClusterView as Sight;
    #[doc(hidden)] pub use crate::plan::EmptyView as Blind;
}

#[rustfmt::skip]
pub(crate) mod recorder {
    #[doc(hidden)] pub use crate::recorder::HistoryRecorder as Witness;
    #[doc(hidden)] pub use crate::recorder::member_client as client_of;
}

#[rustfmt::skip]
pub(crate) mod workload {
    #[doc(hidden)] pub use crate::workload::ClientWorkload as Crowd;
    #[doc(hidden)] pub use crate::workload::RequestMix as Mix;
}

#[rustfmt::skip]
impl crate::member_log::MemberLog {
    #[doc(hidden)] pub fn note(&mut self, write: &quorate_core::internal::interface::Write) { self.record_write(write) }
    #[doc(hidden)] pub fn of_log(entries: impl IntoIterator<Item = quorate_proto::raftpb::Entry>) -> Self { Self::from_entries(entries) }
}

#[rustfmt::skip]
impl crate::workload::ClientWorkload {
    #[doc(hidden)] pub fn of(groups: &[quorate_sim::load::Group]) -> Result<Self, String> { Self::from_groups(groups) }
}

#[rustfmt::skip]
impl crate::workload::RequestMix {
    #[doc(hidden)] pub fn usual(think: std::time::Duration) -> Self { Self::balanced(think) }
}

#[rustfmt::skip]
impl crate::history::CallResponse {
    #[doc(hidden)] pub fn response(self) -> Option<quorate_core::internal::interface::Response> { self.into_applied_response() }
}

#[rustfmt::skip]
impl crate::checker::LogChecker {
    /// Checks all calls, watches, leases and locks in `history`, and returns the first violation.
    pub fn check(&mut self, history: &crate::history::History) -> Result<(), quorate_sim::check::Violation> { self.diagnose(history).map_err(|it| it.into_plain()) }
    #[doc(hidden)] pub fn judge(&mut self, history: &crate::history::History) -> Result<(), quorate_sim::check::Violation> { self.check(history) }
}

#[rustfmt::skip]
impl crate::plan::FaultSchedule {
    /// Creates a schedule in which no fault has started.
    pub fn new(faults: Vec<quorate_sim::plan::Fault>) -> Self {
        let mut schedule = Self::from_plan(faults.iter().cloned().map(Into::into).collect());
        schedule.released = faults;
        schedule
    }
    /// Returns the fault at index `number` of the list that [`Self::new`] received.
    pub fn fault(&self, number: usize) -> &quorate_sim::plan::Fault { &self.released[number] }
    #[doc(hidden)] pub fn due(&self, now: std::time::Duration, view: &dyn crate::plan::ClusterView) -> Option<usize> { self.next_to_start(now, view) }
    #[doc(hidden)] pub fn ending(&self, now: std::time::Duration, view: &dyn crate::plan::ClusterView) -> Option<usize> { self.next_to_end(now, view) }
    #[doc(hidden)] pub fn hit(&self, number: usize) -> Option<usize> { self.target_of(number) }
    #[doc(hidden)] pub fn ongoing(&self) -> Vec<usize> { self.active() }
    #[doc(hidden)] pub fn target(&self, number: usize, members: usize, leader: Option<usize>, rng: &mut quorate_sim::random::Stream) -> usize { self.choose_target(number, members, leader, rng) }
}

#[rustfmt::skip]
impl crate::recorder::HistoryRecorder {
    #[doc(hidden)] pub fn end(&self) { self.stop() }
    #[doc(hidden)] pub fn goes_on(&self) -> bool { self.is_running() }
}
