//! Aliases and adapters that keep the public items of earlier releases working.
//!
//! Each module of aliases below is glob-imported by the public module of the same name. The modules
//! in separate files are the public modules themselves: they add old names, or adapt everything
//! that exposes a fault plan to [`crate::internal`].

/// Declares a released struct that has the same fields as an internal one, and the conversions
/// between the two. `=> function` converts a field whose types differ.
macro_rules! mirror {
    ($(#[$meta:meta])* $name:ident = $internal:ty {
        $($(#[$doc:meta])* $field:ident: $type:ty $(=> $convert:path)?,)+
    } $(new { $($new:ident: $default:expr),+ })? $(..$rest:expr)?) => {
        $(#[$meta])*
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)+
        }
        mirror!($name => $internal: $($field $($convert)?),+ $(=> $($new: $default),+)? $(; $rest)?);
        mirror!($internal => $name: $($field $($convert)?),+);
    };
    ($from:ty => $to:ty: $($field:ident $($convert:path)?),+
        $(=> $($new:ident: $default:expr),+)? $(; $rest:expr)?) => {
        impl From<$from> for $to {
            fn from(it: $from) -> Self {
                Self { $($field: $($convert)?(it.$field),)+ $($($new: $default,)+)? $(..$rest)? }
            }
        }
    };
}

mod checkers;
pub(crate) mod modules;
pub mod options;
mod phrases;
pub mod plan;
pub(crate) mod reports;
mod resolved;
pub mod run;
pub(crate) mod search;

fn each<T: Into<U>, U>(items: Vec<T>) -> Vec<U> {
    items.into_iter().map(Into::into).collect()
}

fn copy<T: Clone + Into<U>, U>(item: &T) -> U {
    item.clone().into()
}

fn optional<T: Into<U>, U>(item: Option<T>) -> Option<U> {
    item.map(Into::into)
}

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use super::modules::budget as effort;
}

#[rustfmt::skip]
pub(crate) mod check {
    #[doc(hidden)] pub use crate::check::read_index as confirmed;
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::check::keep_going as deaf;
    #[doc(hidden)] pub use crate::check::source_hints as places;
    #[doc(hidden)] pub use crate::check::lease_queries as told;
}

#[rustfmt::skip]
pub(crate) mod check_auth {
    #[doc(hidden)] pub use crate::check::auth::is_auth_error as is_decision;
}

#[rustfmt::skip]
pub(crate) mod check_commitment {
    #[doc(hidden)] pub use crate::check::commitment::check_first_commit as check_first;
}

#[rustfmt::skip]
pub(crate) mod check_contract {
    #[doc(hidden)] pub use crate::check::contract::RequestCategory as Asked;
}

#[rustfmt::skip]
pub(crate) mod check_convergence {
    pub use super::checkers::convergence::*;
    #[doc(hidden)] pub use crate::check::convergence::FinalState as Ending;
    #[doc(hidden)] pub use crate::check::convergence::check_stall_is_justified as check_excuse;
    #[doc(hidden)] pub use crate::check::convergence::check_checkpoints as check_images;
}

#[rustfmt::skip]
pub(crate) mod check_durability {
    #[doc(hidden)] pub use crate::check::durability::check_recovered as check_found;
    #[doc(hidden)] pub use crate::check::durability::RecoveredLog as Found;
    #[doc(hidden)] pub use crate::check::durability::check_power_loss as check_platter;
}

#[rustfmt::skip]
pub(crate) mod check_history {
    pub use super::checkers::history::*;
    #[doc(hidden)] pub use crate::check::history::TamperVerdict as Tampered;
    #[doc(hidden)] pub use crate::check::history::with_response as answered;
    #[doc(hidden)] pub use crate::check::history::with_read_response as answered_read;
}

#[cfg(feature = "museum")]
#[rustfmt::skip]
pub(crate) mod check_keep_going {
    #[doc(hidden)] pub use crate::check::keep_going::collect_violations as listen;
}

#[rustfmt::skip]
pub(crate) mod check_lease_queries {
    #[doc(hidden)] pub use crate::check::lease_queries::check_listed as check_told;
    #[doc(hidden)] pub use crate::check::lease_queries::check_remaining_ttl as check_left;
}

#[rustfmt::skip]
pub(crate) mod check_linearizability {
    pub use super::checkers::linearizability::*;
    #[doc(hidden)] pub use crate::check::linearizability::is_apply_error as is_result;
    #[doc(hidden)] pub use crate::check::linearizability::ObservedRead as Seen;
    #[doc(hidden)] pub use crate::check::linearizability::on_observed_read as on_seen;
    #[doc(hidden)] pub use crate::check::linearizability::may_be_stale as may_be_old;
}

#[rustfmt::skip]
pub(crate) mod check_lock {
    #[doc(hidden)] pub use crate::check::lock::LockAcquisition as Entered;
}

#[rustfmt::skip]
pub(crate) mod check_members {
    #[doc(hidden)] pub use crate::check::members::MembershipHistory as History;
}

#[rustfmt::skip]
pub(crate) mod check_purging {
    #[doc(hidden)] pub use crate::check::purging::CheckpointIndexes as Images;
}

#[rustfmt::skip]
pub(crate) mod check_quota {
    #[doc(hidden)] pub use crate::check::quota::QuotaUsage as Room;
    #[doc(hidden)] pub use crate::check::quota::check_success as check_done;
}

#[rustfmt::skip]
pub(crate) mod check_read_index {
    #[doc(hidden)] pub use crate::check::read_index::check_not_deposed as check_answer;
}

#[rustfmt::skip]
pub(crate) mod check_snapshot {
    #[doc(hidden)] pub use crate::check::snapshot::CheckpointChecker as Images;
}

#[rustfmt::skip]
pub(crate) mod check_source_hints {
    #[doc(hidden)] pub use crate::check::source_hints::source_paths as decided_in;
}

#[rustfmt::skip]
pub(crate) mod check_strict {
    #[doc(hidden)] pub use crate::check::strict::expected_rejection as refusal;
    #[doc(hidden)] pub use crate::check::strict::check_response as check_answer;
}

#[rustfmt::skip]
pub(crate) mod check_watch {
    #[doc(hidden)] pub use crate::check::watch::WatchChecker as Follow;
    #[doc(hidden)] pub use crate::check::watch::WatchOutcome as Heard;
}

#[rustfmt::skip]
pub(crate) mod history {
    #[doc(hidden)] pub use crate::oracle::history::CompareCondition as Is;
    #[doc(hidden)] pub use crate::oracle::history::OperationResponse as Answer;
    #[doc(hidden)] pub use crate::oracle::history::StepResult as Found;
    #[doc(hidden)] pub use crate::oracle::history::CheckStats as Compared;
    #[doc(hidden)] pub use crate::oracle::history::HistoryError as Fault;
}

#[rustfmt::skip]
pub(crate) mod scenario {
    #[doc(hidden)] pub use crate::scenario::ObservedCoverage as Gathered;
    #[doc(hidden)] pub use super::resolved::ResolvedScenario as Concrete;
    pub use super::resolved::{ResolvedScenario, write};
}

#[rustfmt::skip]
impl crate::check::addresses::Addresses {
    #[doc(hidden)] pub fn check_told(&self, facts: &mut crate::check::Facts, member: quorate_core::types::MemberId, applied: u64, transport_urls: &crate::check::addresses::Urls) -> Result<(), crate::check::Violation> { self.check_transport(facts, member, applied, transport_urls) }
}

#[rustfmt::skip]
impl crate::check::corruption::Corruption {
    #[doc(hidden)] pub fn is_anybody(&self) -> bool { self.any_altered() }
}

#[rustfmt::skip]
impl crate::check::history::Recorder {
    #[doc(hidden)] pub fn begins(&mut self, operation: crate::oracle::history::Operation) { self.on_invoke(operation) }
    #[doc(hidden)] pub fn ends(&mut self, client: u64, end: impl FnOnce(crate::oracle::history::Operation) -> crate::oracle::history::Operation) { self.on_return(client, end) }
}

#[rustfmt::skip]
impl crate::check::lease::Leases {
    #[doc(hidden)] pub fn check_ends(&self, facts: &mut crate::check::Facts, now_ns: u64, since_ns: u64, election_ns: u64) -> Result<bool, crate::check::Violation> { self.check_all_expire(facts, now_ns, since_ns, election_ns) }
    #[doc(hidden)] pub fn noted(election_ns: Option<u64>) -> Self { Self::with_checkpoints(election_ns) }
    #[doc(hidden)] pub fn on_given_back(&mut self, lease: i64) { self.on_revoke_requested(lease) }
    #[doc(hidden)] pub fn on_touched(&mut self, now_ns: u64, lease: i64) { self.on_renewal_requested(now_ns, lease) }
    #[doc(hidden)] pub fn seen(&self) -> u64 { self.processed_index() }
}

#[rustfmt::skip]
impl crate::check::lock::Locks {
    #[doc(hidden)] pub fn on_entered(&mut self, facts: &mut crate::check::Facts, ledger: &crate::check::ledger::Ledger, client: u64, acquisition: &crate::check::lock::LockAcquisition) -> Result<(), crate::check::Violation> { self.on_acquired(facts, ledger, client, acquisition) }
}

#[rustfmt::skip]
impl crate::check::purging::CheckpointIndexes {
    #[doc(hidden)] pub fn check_wanted(facts: &mut crate::check::Facts, member: quorate_core::types::MemberId, index: u64, applied: u64) -> Result<(), crate::check::Violation> { Self::check_requested(facts, member, index, applied) }
    #[doc(hidden)] pub fn on_image(&mut self, member: quorate_core::types::MemberId, index: u64) { self.on_checkpoint(member, index) }
}

#[rustfmt::skip]
impl crate::check::raft::Raft {
    #[doc(hidden)] pub fn led(&self) -> u64 { self.newest_leader_term() }
}

#[rustfmt::skip]
impl crate::check::state::Hashes {
    #[doc(hidden)] pub fn note(&mut self, facts: &mut crate::check::Facts, member: quorate_core::types::MemberId, found: quorate_core::mvcc::HashKv) -> Result<(), crate::check::Violation> { self.record(facts, member, found) }
}

#[rustfmt::skip]
impl crate::check::watch::WatchChecker {
    #[doc(hidden)] pub fn hear(&mut self, facts: &mut crate::check::Facts, ledger: &crate::check::ledger::Ledger, response: &quorate_proto::etcdserverpb::WatchResponse) -> Result<crate::check::watch::WatchOutcome, crate::check::Violation> { self.on_response(facts, ledger, response) }
}

#[rustfmt::skip]
impl crate::runtime::clock::Clock {
    #[doc(hidden)] pub fn draw(seed: u64, node: u64, rate_ppm_max: u64) -> Self { Self::sample(seed, node, rate_ppm_max) }
    #[doc(hidden)] pub fn forget_wall(&mut self, now_ns: u64) { self.reset_wall(now_ns) }
}

#[rustfmt::skip]
impl crate::report::debug::Session {
    #[doc(hidden)] pub fn answer(&mut self, line: &str) -> Result<String, String> { self.execute(line) }
}

#[rustfmt::skip]
impl crate::runtime::decisions::Log {
    #[doc(hidden)] pub fn drawn(&self, decision: crate::runtime::decisions::Decision) -> Option<u64> { self.value_of(decision) }
}

#[rustfmt::skip]
impl crate::runtime::disk::SimDisk {
    #[doc(hidden)] pub fn durable_image(&self) -> Self { self.durable_copy() }
    #[doc(hidden)] pub fn durable_image_of(&self, prefix: &str) -> Self { self.durable_copy_of(prefix) }
    #[doc(hidden)] pub fn is_dark(&self) -> bool { self.is_powered_off() }
    #[doc(hidden)] pub fn is_spoilt(&self) -> bool { self.is_corrupted() }
    #[doc(hidden)] pub fn set_fuse(&self, operations: u64) { self.set_crash_point(operations) }
}

#[rustfmt::skip]
impl crate::embedded::Client {
    #[doc(hidden)] pub async fn put_on_lease(&self, key: impl Into<bytes::Bytes>, value: impl Into<bytes::Bytes>, lease: i64) -> Result<i64, crate::embedded::Error> { self.put_with_lease(key, value, lease).await }
}

#[rustfmt::skip]
impl crate::embedded::Cluster {
    #[doc(hidden)] pub fn crash_now_and_then(&mut self, every: std::time::Duration) { self.inject_crashes(every) }
}

#[rustfmt::skip]
impl crate::oracle::history::History {
    #[doc(hidden)] pub fn judge(&self) -> Result<crate::oracle::history::CheckStats, crate::oracle::history::HistoryError> { self.check() }
    #[doc(hidden)] pub fn judge_within(&self, steps_max: u64) -> Result<crate::oracle::history::CheckStats, crate::oracle::history::HistoryError> { self.check_with_limit(steps_max) }
}

#[rustfmt::skip]
impl crate::oracle::history::Operation {
    #[doc(hidden)] pub fn answered(self, ended_ns: u64, revision: i64, results: Vec<crate::oracle::history::StepResult>) -> Self { self.with_response(ended_ns, revision, results) }
}

#[rustfmt::skip]
impl crate::case::load::Load {
    #[doc(hidden)] pub fn draw(seed: u64) -> Self { Self::sample(seed) }
}

#[rustfmt::skip]
impl crate::case::load::SessionWork {
    #[doc(hidden)] pub const USUAL: Self = Self::DEFAULT;
}

#[rustfmt::skip]
impl crate::case::load::WatchStart {
    #[doc(hidden)] pub fn draw(stream: &mut crate::runtime::random::Stream) -> Self { Self::sample(stream) }
}

#[rustfmt::skip]
impl crate::case::load::WatchWork {
    #[doc(hidden)] pub const USUAL: Self = Self::DEFAULT;
}

#[rustfmt::skip]
impl crate::oracle::model::Auth {
    #[doc(hidden)] pub fn concerns(request: &quorate_proto::etcdserverpb::InternalRaftRequest) -> bool { Self::is_auth_request(request) }
    #[doc(hidden)] pub fn is_in(&self, contents: &quorate_core::checkpoint::AuthContents) -> bool { self.matches_stored(contents) }
}

#[rustfmt::skip]
#[cfg(feature = "museum")] impl crate::search::museum::BugTarget {
    #[doc(hidden)] pub fn follow(&self, from: u64, seeds_max: u64) -> Option<crate::search::museum::Detection> { self.find_failure(from, seeds_max) }
    #[doc(hidden)] pub fn ground(&self) -> &str { self.scenario_name() }
    #[doc(hidden)] pub fn explain(&self, detection: &crate::search::museum::Detection, events_max: u64) -> Option<search::museum::Diagnosis> { self.diagnose(detection, events_max) }
}

#[rustfmt::skip]
#[cfg(feature = "museum")] impl crate::search::museum::Grouping {
    #[doc(hidden)] pub fn right(&self) -> usize { self.correct_count() }
}

#[rustfmt::skip]
#[cfg(feature = "museum")] impl search::museum::Diagnosis {
    #[doc(hidden)] pub fn is_right(&self, bug_info: &quorate_core::museum::BugInfo) -> bool { self.has_expected_faults(bug_info) }
    #[doc(hidden)] pub fn named(&self) -> u64 { self.reported_event() }
}

#[rustfmt::skip]
impl crate::runtime::network::Network {
    #[doc(hidden)] pub fn afflict(&mut self, fault: usize, from: quorate_core::types::MemberId, to: quorate_core::types::MemberId, link_fault: crate::runtime::network::LinkFault) { self.add_fault(fault, from, to, link_fault) }
    #[doc(hidden)] pub fn calm(&mut self) { self.make_reliable() }
    #[doc(hidden)] pub fn way(&mut self, from: quorate_core::types::MemberId, to: quorate_core::types::MemberId) -> crate::runtime::network::LinkStatus { self.link_status(from, to) }
}

#[rustfmt::skip]
impl options::Options {
    #[doc(hidden)] pub fn draw(seed: u64) -> Self { Self::sample(seed) }
    #[doc(hidden)] pub fn draw_calm(seed: u64) -> Self { Self::sample_without_faults(seed) }
    #[doc(hidden)] pub fn draw_standard(seed: u64) -> Self { Self::sample_standard(seed) }
}

#[rustfmt::skip]
impl crate::case::plan::Swarm {
    #[doc(hidden)] pub fn draw(stream: &mut crate::runtime::random::Stream, election_ns: u64) -> Self { Self::sample(stream, election_ns) }
}

#[rustfmt::skip]
impl crate::runtime::random::Stream {
    #[doc(hidden)] pub fn draw(&mut self) -> u64 { self.next_u64() }
}

#[rustfmt::skip]
impl<K: Clone + Ord, T: PartialEq> crate::runtime::record::history::Table<K, T> {
    #[doc(hidden)] pub fn note(&mut self, event_index: crate::runtime::record::EventIndex, key: K, value: Option<T>) { self.set(event_index, key, value) }
}

#[rustfmt::skip]
impl crate::runtime::record::Entries {
    #[doc(hidden)] pub fn hold(&self, index: u64, term: u64) -> bool { self.contains(index, term) }
}

#[rustfmt::skip]
impl crate::runtime::record::Record {
    #[doc(hidden)] pub fn fate(&self, message: &crate::runtime::record::Message) -> crate::runtime::record::DeliveryStatus { self.delivery_status(message) }
    #[doc(hidden)] pub fn place(&self, location: crate::runtime::record::EventLocation) -> String { self.location_name(location) }
    #[doc(hidden)] pub fn plain(&self, text: &str) -> String { self.simplify(text) }
    #[doc(hidden)] pub fn tell(&self, event_index: crate::runtime::record::EventIndex) -> String { self.describe(event_index) }
}

#[rustfmt::skip]
impl crate::runtime::record::summary::KeyRange {
    #[doc(hidden)] pub fn holds(&self, key: &[u8]) -> bool { self.contains(key) }
}

#[rustfmt::skip]
impl crate::scenario::ScenarioError {
    #[doc(hidden)] pub fn of_file(file: &str, message: impl Into<String>) -> Self { Self::for_file(file, message) }
}
