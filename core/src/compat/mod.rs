//! Aliases and adapters that keep the public items of earlier releases working.
//!
//! The crate root re-exports `boundary`, and each other module is glob-imported by its namesake.
//! The workspace uses only the current names. `ci/semver.sh` checks for missing released names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

use crate::internal::CoreError;

#[rustfmt::skip]
pub(crate) mod apply {
    #[doc(hidden)] #[deprecated = "use `ReceivedSnapshot`"] pub type ReceivedImage = crate::apply::ReceivedSnapshot;
}

#[rustfmt::skip]
pub(crate) mod apply_entry {
    #[doc(hidden)] #[deprecated = "use `unsupported_reason`"] pub fn obstacle(entry: &bytes::Bytes) -> Option<String> { crate::apply::entry::unsupported_reason(entry) }
}

#[rustfmt::skip]
pub(crate) mod apply_kv {
    #[doc(hidden)] pub use crate::apply::kv::ResponseMode as Answer;
}

pub mod boundary;

#[rustfmt::skip]
pub(crate) mod checkpoint {
    #[doc(hidden)] pub use crate::checkpoint::DatabaseError as ImageError;
    #[doc(hidden)] #[deprecated = "use `SnapshotFileWriter`"] pub type Arrival<D> = crate::checkpoint::SnapshotFileWriter<D>;
    #[doc(hidden)] pub use crate::checkpoint::SnapshotRecoveryError as SettleError;
    #[doc(hidden)] #[deprecated = "use `has_no_pending_snapshot`"] pub fn is_settled<D: crate::disk::Disk>(disk: &D) -> Result<bool, crate::disk::DiskError> { crate::checkpoint::has_no_pending_snapshot(disk) }
    #[doc(hidden)] #[deprecated = "use `remove_received`"] pub fn remove_arrived<D: crate::disk::Disk>(disk: &mut D, path: &str) -> Result<(), crate::disk::DiskError> { crate::checkpoint::remove_received(disk, path) }
    #[doc(hidden)] #[deprecated = "use `recover_snapshots`"] pub fn settle<D: crate::disk::Disk>(disk: &mut D, wal_start: crate::types::Index) -> Result<(), crate::checkpoint::SnapshotRecoveryError> { crate::checkpoint::recover_snapshots(disk, wal_start) }
    #[doc(hidden)] #[deprecated = "use `open_snapshot`"] pub fn to_send<D: crate::disk::Disk>(disk: &mut D, index: crate::types::Index, term: crate::types::Term) -> Result<(bytes::Bytes, bytes::Bytes), crate::disk::DiskError> { crate::checkpoint::open_snapshot(disk, index, term) }
    #[doc(hidden)] #[deprecated = "use `StreamHeader`"] pub type Outline = crate::checkpoint::StreamHeader;
    #[doc(hidden)] #[deprecated = "use `write_database`"] pub fn write_image<F: crate::disk::DiskFile>(file: F, contents: &crate::checkpoint::Contents, rows: impl Iterator<Item = crate::mvcc::Row>) -> Result<(F, crate::checkpoint::bolt::Written), crate::disk::DiskError> { crate::checkpoint::write_database(file, contents, rows) }
}

#[rustfmt::skip]
pub(crate) mod checkpoint_bolt {
    #[doc(hidden)] #[deprecated = "use `Database`"] pub type Image = crate::checkpoint::bolt::Database;
}

#[rustfmt::skip]
pub(crate) mod corruption {
    #[doc(hidden)] #[deprecated = "use `MemberHash`"] pub type Hashed = crate::corruption::MemberHash;
    #[doc(hidden)] pub use crate::corruption::PeerHashError as HashRefusal;
    #[doc(hidden)] pub use crate::corruption::CorruptionCheck as Look;
    #[doc(hidden)] #[deprecated = "use `InitialHash`"] pub type FirstLook = crate::corruption::InitialHash;
    #[doc(hidden)] pub use crate::corruption::CompactionAgreement as Agreement;
}

#[rustfmt::skip]
pub(crate) mod member_version {
    #[doc(hidden)] #[deprecated = "use `is_one_minor_lower`"] pub fn is_one_down(from: crate::member::version::MajorMinor, to: crate::member::version::MajorMinor) -> bool { crate::member::version::is_one_minor_lower(from, to) }
}

#[rustfmt::skip]
pub(crate) mod museum {
    #[cfg(feature = "museum")] #[doc(hidden)] #[deprecated = "use `CATALOG`"] pub const CATALOGUE: [crate::museum::BugInfo; crate::museum::CATALOG.len()] = crate::museum::CATALOG;
    #[cfg(feature = "museum")] #[doc(hidden)] #[deprecated = "use `BugInfo`"] pub type Exhibit = crate::museum::BugInfo;
    #[cfg(feature = "museum")] #[doc(hidden)] #[deprecated = "use `inject`"] pub fn plant(bug: Option<crate::museum::Bug>) { crate::museum::inject(bug) }
    #[cfg(feature = "museum")] #[doc(hidden)] #[deprecated = "use `inject_globally`"] pub fn plant_everywhere(bug: impl Into<Option<crate::museum::Bug>>) { crate::museum::inject_globally(bug) }
    #[cfg(feature = "museum")] #[doc(hidden)] #[deprecated = "use `active_bug`"] pub fn present() -> Option<&'static crate::museum::BugInfo> { crate::museum::active_bug() }
    #[cfg(feature = "museum")] #[doc(hidden)] #[deprecated = "use `with_trigger_limit`"] pub fn with_strikes<T>(triggers_max: usize, run: impl FnOnce() -> T) -> (T, Vec<u64>) { crate::museum::with_trigger_limit(triggers_max, run) }
}

#[rustfmt::skip]
pub(crate) mod mvcc {
    /// Hooks that used to raise a reader's thread priority. They are never called.
    #[doc(hidden)] #[derive(Clone, Copy, Debug)] pub struct Hurry { pub begin: fn(), pub end: fn() }
    /// Does nothing: `replica::Offloader` limits the memory of values, without compression.
    #[doc(hidden)] #[derive(Debug)] #[non_exhaustive] pub struct Compressor {}
    #[doc(hidden)] #[deprecated = "has no effect"] pub type Packer = Compressor;
    #[doc(hidden)] #[deprecated = "has no effect"] pub const COMPRESSION_BACKLOG_BYTES_MAX: usize = 512 << 20;
    #[doc(hidden)] #[deprecated = "has no effect"] pub const UNPACKED_BYTES_MAX: usize = 512 << 20;
}

#[rustfmt::skip]
pub(crate) mod node {
    #[doc(hidden)] #[derive(Debug)] #[non_exhaustive] pub struct PhaseStart<'a> { pub member: crate::types::MemberId, pub phase: crate::node::Phase, pub entry: Option<quorate_proto::raftpb::Entry>, pub outputs: &'a [crate::boundary::Output] }
    #[doc(hidden)] #[deprecated = "use `ForcedNewCluster`"] pub type Forced = crate::node::ForcedNewCluster;
    #[doc(hidden)] #[expect(deprecated, reason = "both paths must name one item")] pub use super::apply::ReceivedImage;
}

#[rustfmt::skip]
pub(crate) mod offline {
    #[doc(hidden)] #[deprecated = "use `DiskSummary`"] pub type Holding = crate::offline::DiskSummary;
    #[doc(hidden)] #[deprecated = "use `RestorePlan`"] pub type Plan = crate::offline::RestorePlan;
    #[doc(hidden)] pub use crate::offline::RestoreObserver as Overseer;
    #[doc(hidden)] #[deprecated = "use `StorageFormat`"] pub type Form = crate::offline::StorageFormat;
    #[doc(hidden)] #[deprecated = "use `storage_format`"] pub fn form<D: crate::disk::Disk>(disk: &mut D) -> Result<crate::offline::StorageFormat, crate::offline::OfflineError> { crate::offline::storage_format(disk) }
}

#[rustfmt::skip]
pub(crate) mod replica {
    #[doc(hidden)] #[deprecated = "use `run_checkpoint`"] pub fn write_checkpoint<D: crate::disk::Disk>(disk: &mut D, job: crate::checkpoint::Job) -> (Result<crate::checkpoint::CheckpointDone, crate::checkpoint::CheckpointError>, crate::boundary::Input) { let (written, input) = crate::replica::run_checkpoint(disk, job); (written, input.into()) }
    #[doc(hidden)] #[deprecated = "use `open_directory`"] pub fn open<D: crate::disk::Disk + Clone>(disk: D, log: crate::wal::Options) -> Result<crate::replica::Opened<D>, crate::replica::OpenError> { crate::replica::open_directory(disk, log).map_err(super::open_error) }
    #[doc(hidden)] #[deprecated = "use `snapshot_to_send`"] pub fn image_to_send<D: crate::disk::Disk>(disk: &mut D, message: &mut quorate_proto::raftpb::Message) -> Result<bytes::Bytes, crate::disk::DiskError> { crate::replica::snapshot_to_send(disk, message) }
    #[doc(hidden)] #[deprecated = "use `load_received_snapshot`"] pub fn read_arrived<D: crate::disk::Disk>(disk: &mut D, file: (String, crate::disk::Content), lease: crate::lease::Config) -> Result<Box<crate::apply::ReceivedSnapshot>, crate::node::RecoverError> { crate::replica::load_received_snapshot(disk, file, lease) }
    #[doc(hidden)] #[deprecated = "use `Offloader`"] pub type Lender<D> = crate::replica::Offloader<D>;
    #[doc(hidden)] #[deprecated = "use `ExistingData`"] pub type Found<D> = crate::replica::ExistingData<D>;
    #[doc(hidden)] #[deprecated = "use `PreloadedCheckpoint`"] pub type ReadAhead = crate::replica::PreloadedCheckpoint;
    #[doc(hidden)] #[deprecated = "use `EmptyDisk`"] pub type Vacant<D> = crate::replica::EmptyDisk<D>;
    #[doc(hidden)] #[deprecated = "use `preload_checkpoint`"] pub fn read_ahead<D: crate::disk::Disk>(disk: &mut D, lease: crate::lease::Config, join: impl FnOnce(&mut (dyn FnMut() + Send), &mut dyn FnMut())) -> Option<crate::replica::PreloadedCheckpoint> { crate::replica::preload_checkpoint(disk, lease, join) }
}

#[rustfmt::skip]
pub(crate) mod wal {
    #[doc(hidden)] #[deprecated = "use `SegmentRequest`"] pub type SegmentOrder = crate::wal::SegmentRequest;
}

#[rustfmt::skip]
pub(crate) mod watch {
    #[doc(hidden)] #[deprecated = "read `WatchReply::is_damaged`"] pub fn is_canceled_by_damage(response: &quorate_proto::etcdserverpb::WatchResponse) -> bool { response.cancel_reason.starts_with(super::DAMAGED_VALUE) }
    #[doc(hidden)] #[deprecated = "use `QUEUED_RESPONSES_MAX`"] pub const ANSWERS_WAITING_MAX: usize = crate::watch::QUEUED_RESPONSES_MAX;
}

#[rustfmt::skip]
impl crate::auth::Rules {
    #[doc(hidden)] #[deprecated = "use `grant_leaves_stale_permission`"] pub fn outlasts(&self, role: &str, granted: &quorate_proto::authpb::Permission) -> bool { self.grant_leaves_stale_permission(role, granted) }
}

#[rustfmt::skip]
impl crate::checkpoint::bolt::Database {
    #[doc(hidden)] #[deprecated = "use `verify_checksum`"] pub fn check_seal(&self) -> Result<(), crate::checkpoint::DatabaseError> { self.verify_checksum() }
    #[doc(hidden)] #[deprecated = "use `verify_checksum_with_progress`"] pub fn check_seal_noting(&self, on_read: impl FnMut(usize)) -> Result<(), crate::checkpoint::DatabaseError> { self.verify_checksum_with_progress(on_read) }
}

#[rustfmt::skip]
impl crate::checkpoint::Install {
    #[doc(hidden)] #[deprecated = "use `commit`"] pub fn carry_out<D: crate::disk::Disk>(&self, disk: &mut D) -> Result<(), crate::disk::DiskError> { self.commit(disk) }
}

#[rustfmt::skip]
impl crate::checkpoint::Job {
    #[doc(hidden)] #[deprecated = "use `stream_header`"] pub fn outline(&self) -> Result<crate::checkpoint::StreamHeader, crate::checkpoint::CheckpointError> { self.stream_header() }
}

#[rustfmt::skip]
impl crate::corruption::FindingKind {
    #[doc(hidden)] #[deprecated = "use `is_corruption`"] pub fn is_damage(&self) -> bool { self.is_corruption() }
}

#[rustfmt::skip]
impl crate::disk::Content {
    #[doc(hidden)] #[deprecated = "use `prefetch`"] pub fn fetch(&self, part: &[u8]) { self.prefetch(part) }
    #[doc(hidden)] #[deprecated = "use `with_prefetch`"] pub fn with_fetch(self, prefetch: impl Fn(&[u8]) + Send + Sync + 'static) -> Self { self.with_prefetch(prefetch) }
}

#[rustfmt::skip]
impl crate::mvcc::Store {
    #[doc(hidden)] #[deprecated = "use `is_compaction_blocked`"] pub fn is_compaction_held(&self) -> bool { self.is_compaction_blocked() }
}

#[rustfmt::skip]
impl crate::mvcc::Compressor {
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn eager(self) -> Self { self }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn eager_skipping_half(self) -> Self { self }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn picky(self) -> Self { self }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn step(&mut self) -> bool { false }
}

#[rustfmt::skip]
impl crate::mvcc::View {
    #[doc(hidden)] #[deprecated = "use `read_range`"] pub fn range(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<quorate_proto::etcdserverpb::RangeResponse, crate::error::RequestError> { self.read_range(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `read_range_if_cached`"] pub fn range_if_cached(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<Option<quorate_proto::etcdserverpb::RangeResponse>, crate::error::RequestError> { self.read_range_if_cached(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `list_range`"] pub fn list(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<crate::mvcc::Listing, crate::error::RequestError> { self.list_range(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `list_range_uncounted`"] pub fn list_uncounted(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<crate::mvcc::Listing, crate::error::RequestError> { self.list_range_uncounted(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `read_transaction`"] pub fn read_txn(&self, request: &quorate_proto::etcdserverpb::TxnRequest) -> Result<quorate_proto::etcdserverpb::TxnResponse, crate::error::RequestError> { self.read_transaction(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `compute_hash_kv`"] pub fn hash_kv(&self, revision: crate::types::Revision) -> Result<crate::mvcc::HashKv, crate::error::RequestError> { self.compute_hash_kv(revision).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `list_range_uncounted`"] pub fn range_uncounted(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<quorate_proto::etcdserverpb::RangeResponse, crate::error::RequestError> { self.read_range(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `has_out_of_line_values`"] pub fn has_packed(&self) -> bool { self.has_out_of_line_values() }
    #[doc(hidden)] #[deprecated = "use `is_hash_comparable_at`"] pub fn is_telling_at(&self, revision: crate::types::Revision) -> bool { self.is_hash_comparable_at(revision) }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn compressor(&self) -> crate::mvcc::Compressor { crate::mvcc::Compressor {} }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn packer(&self) -> crate::mvcc::Compressor { crate::mvcc::Compressor {} }
    #[doc(hidden)] #[deprecated = "use `corrupt_file_backed_value`"] pub fn rot_borrowed(&self, path: &str, random_below: impl FnMut(usize) -> usize) -> bool { self.corrupt_file_backed_value(path, random_below) }
    /// Does nothing: the store no longer changes thread priorities.
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn set_hurry(&self, _: crate::mvcc::Hurry) {}
}

#[rustfmt::skip]
impl crate::node::Node {
    #[doc(hidden)] #[deprecated = "use `without_tick_advance`"] pub fn patient(config: crate::interface::Config, recovered: crate::node::Recovered, now: crate::types::Time) -> Self { Self::without_tick_advance(config, recovered, now) }
    #[doc(hidden)] #[deprecated = "use `campaign_on_restart`"] pub fn stand_again(&mut self) { self.campaign_on_restart() }
}

#[rustfmt::skip]
impl crate::node::LogContents {
    #[doc(hidden)] #[deprecated = "use `is_incomplete_bootstrap`"] pub fn is_unfinished_founding(&self) -> bool { self.is_incomplete_bootstrap() }
}

#[rustfmt::skip]
impl crate::offline::Survivor {
    #[doc(hidden)] #[deprecated = "use `summary`"] pub fn holding(&self) -> &crate::offline::DiskSummary { self.summary() }
    #[doc(hidden)] #[deprecated = "use `checkpoint`"] pub fn image(&self) -> crate::checkpoint::Job { self.checkpoint() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::replica::Replica<D> {
    #[doc(hidden)] #[deprecated = "use `finish_batch`"] pub fn finish(&mut self, results: &mut Vec<boundary::Input>) -> Result<(), crate::wal::WalError> { with_internal(results, |results| self.finish_batch(results)) }
    #[doc(hidden)] #[deprecated = "use `defer_purges`"] pub fn purge_aside(&mut self) { self.defer_purges() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::replica::Offloader<D> {
    #[doc(hidden)] #[deprecated = "use `poll`"] pub fn look(&mut self) { self.poll() }
}

#[rustfmt::skip]
impl crate::replica::OpenError {
    #[doc(hidden)] pub fn is_damage(&self) -> bool { self.is_file_damage() || matches!(self, Self::Recover(crate::node::RecoverError::Mismatch(text)) if text.ends_with(crate::repair::REMEDY)) }
    #[doc(hidden)] #[deprecated = "use `is_disk_error`"] pub fn is_refusal(&self) -> bool { self.is_disk_error() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::replica::ExistingData<D> {
    #[doc(hidden)] #[deprecated = "call `recover_state`"] pub fn recover(self, lease: crate::lease::Config) -> Result<(crate::node::Recovered, crate::replica::Replica<D>), crate::replica::OpenError> { self.recover_state(lease, None).map_err(open_error) }
    #[doc(hidden)] #[deprecated = "call `recover_state`"] pub fn recover_preloaded(self, preloaded: crate::replica::PreloadedCheckpoint) -> Result<(crate::node::Recovered, crate::replica::Replica<D>), crate::replica::OpenError> { self.recover_state(Default::default(), Some(preloaded)).map_err(open_error) }
    #[doc(hidden)] #[deprecated = "use `recover_state`"] pub fn recover_after(self, preloaded: crate::replica::PreloadedCheckpoint) -> Result<(crate::node::Recovered, crate::replica::Replica<D>), crate::replica::OpenError> { self.recover_state(Default::default(), Some(preloaded)).map_err(open_error) }
}

#[rustfmt::skip]
impl<F> crate::wal::Purge<F> {
    #[doc(hidden)] #[deprecated = "use `remaining`"] pub fn left(&self) -> usize { self.remaining() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::wal::Wal<D> {
    #[doc(hidden)] #[deprecated = "use `detach_before`"] pub fn leave_before(&mut self, index: crate::types::Index, keep: usize) -> Result<crate::wal::Purge<D::File>, crate::wal::WalError> { self.detach_before(index, keep) }
}

#[rustfmt::skip]
impl crate::mvcc::Listing {
    #[doc(hidden)] #[deprecated = "use `encode_into`"] pub fn try_write(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<(), crate::error::RequestError> { self.encode_into(out, bytes).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `encode_cached_into`"] pub fn try_write_cached(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<(), crate::error::RequestError> { self.encode_cached_into(out, bytes).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `decode_all`"] pub fn try_into_response(self) -> Result<quorate_proto::etcdserverpb::RangeResponse, crate::error::RequestError> { self.decode_all().map_err(CoreError::into_client_error) }
}

#[rustfmt::skip]
impl crate::mvcc::RangeCursor {
    #[doc(hidden)] #[deprecated = "use `read_chunk`"] pub fn next_chunk(&mut self, view: &crate::mvcc::View) -> Result<(Option<quorate_proto::etcdserverpb::ResponseHeader>, crate::mvcc::Listing), crate::error::RequestError> { self.read_chunk(view).map_err(CoreError::into_client_error) }
}

#[rustfmt::skip]
impl crate::watch::Hub {
    #[doc(hidden)] #[deprecated = "call `next_reply`"] pub fn next(&mut self, id: crate::watch::StreamId, view: &crate::mvcc::View) -> Option<quorate_proto::etcdserverpb::WatchResponse> { Some(self.next_reply(id, view)?.response) }
}

#[rustfmt::skip]
impl crate::error::RequestError {
    #[doc(hidden)] pub fn is_damaged_value(&self) -> bool { matches!(self, Self::Other(text) if text.starts_with(DAMAGED_VALUE)) }
}

#[rustfmt::skip]
impl crate::node::ProposalBatcher {
    #[doc(hidden)] #[deprecated = "use `batch`"] pub fn hold_or_release(&mut self, now: crate::types::Time, in_flight: usize, inputs: &mut Vec<boundary::Input>) { with_internal(inputs, |inputs| self.batch(now, in_flight, inputs)) }
}

#[rustfmt::skip]
pub(crate) mod repair {
    #[doc(hidden)] #[deprecated = "match on `StopReason`"] pub fn is_damage_report(message: &str) -> bool { message.ends_with(crate::repair::REMEDY) }
}

#[rustfmt::skip]
pub(crate) mod lifecycle {
    #[doc(hidden)] #[deprecated = "call `OpenFailure::damage`"] pub fn cause_of_error(error: &crate::replica::OpenError) -> Option<crate::repair::Cause> { error.is_damage().then(|| crate::repair::Cause::of_damage(error)) }
}

/// The start of the message of [`CoreError::DamagedValue`]. Released functions receive only text.
const DAMAGED_VALUE: &str = "quorate: this member cannot read a value";

/// Reports missing entries as the released error types do.
pub(crate) fn open_error(failure: crate::internal::OpenFailure) -> crate::replica::OpenError {
    match failure {
        crate::internal::OpenFailure::Unusable(error) => error,
        crate::internal::OpenFailure::MissingEntries(gap) => {
            crate::node::RecoverError::from(gap).into()
        }
    }
}

fn with_internal<T>(
    inputs: &mut Vec<boundary::Input>,
    call: impl FnOnce(&mut Vec<crate::interface::Input>) -> T,
) -> T {
    let mut converted = inputs.drain(..).map(Into::into).collect();
    let result = call(&mut converted);
    inputs.extend(converted.into_iter().map(Into::into));
    result
}

// These types were released with these auto traits, which their private fields no longer imply.
impl std::panic::UnwindSafe for crate::mvcc::Store {}
impl std::panic::RefUnwindSafe for crate::mvcc::Store {}
impl std::panic::RefUnwindSafe for crate::mvcc::WriteTxn<'_> {}
impl std::panic::UnwindSafe for crate::node::Node {}
impl<D: crate::disk::Disk + std::panic::UnwindSafe> std::panic::UnwindSafe for crate::wal::Wal<D> {}
impl<D: crate::disk::Disk + std::panic::RefUnwindSafe> std::panic::RefUnwindSafe
    for crate::wal::Wal<D>
{
}
