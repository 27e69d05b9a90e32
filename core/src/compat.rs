//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. `ci/semver.sh` checks that no released name is missing.

#[rustfmt::skip]
pub(crate) mod apply {
    #[doc(hidden)] pub use crate::apply::ReceivedSnapshot as ReceivedImage;
}

#[rustfmt::skip]
pub(crate) mod apply_entry {
    #[doc(hidden)] pub use crate::apply::entry::unsupported_reason as obstacle;
}

#[rustfmt::skip]
pub(crate) mod apply_kv {
    #[doc(hidden)] pub use crate::apply::kv::ResponseMode as Answer;
}

#[rustfmt::skip]
pub(crate) mod boundary {
    #[doc(hidden)] pub use crate::boundary::GatheredHashes as Gathered;
}

#[rustfmt::skip]
pub(crate) mod checkpoint {
    #[doc(hidden)] pub use crate::checkpoint::DatabaseError as ImageError;
    #[doc(hidden)] pub use crate::checkpoint::SnapshotFileWriter as Arrival;
    #[doc(hidden)] pub use crate::checkpoint::SnapshotRecoveryError as SettleError;
    #[doc(hidden)] pub use crate::checkpoint::has_no_pending_snapshot as is_settled;
    #[doc(hidden)] pub use crate::checkpoint::remove_received as remove_arrived;
    #[doc(hidden)] pub use crate::checkpoint::recover_snapshots as settle;
    #[doc(hidden)] pub use crate::checkpoint::open_snapshot as to_send;
    #[doc(hidden)] pub use crate::checkpoint::StreamHeader as Outline;
    #[doc(hidden)] pub use crate::checkpoint::write_database as write_image;
}

#[rustfmt::skip]
pub(crate) mod checkpoint_bolt {
    #[doc(hidden)] pub use crate::checkpoint::bolt::Database as Image;
}

#[rustfmt::skip]
pub(crate) mod corruption {
    #[doc(hidden)] pub use crate::corruption::MemberHash as Hashed;
    #[doc(hidden)] pub use crate::corruption::PeerHashError as HashRefusal;
    #[doc(hidden)] pub use crate::corruption::CorruptionCheck as Look;
    #[doc(hidden)] pub use crate::corruption::InitialHash as FirstLook;
    #[doc(hidden)] pub use crate::corruption::CompactionAgreement as Agreement;
}

#[rustfmt::skip]
pub(crate) mod member_version {
    #[doc(hidden)] pub use crate::member::version::is_one_minor_lower as is_one_down;
}

#[rustfmt::skip]
pub(crate) mod museum {
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::museum::CATALOG as CATALOGUE;
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::museum::BugInfo as Exhibit;
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::museum::inject as plant;
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::museum::inject_globally as plant_everywhere;
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::museum::active_bug as present;
    #[cfg(feature = "museum")] #[doc(hidden)] pub use crate::museum::with_trigger_limit as with_strikes;
}

#[rustfmt::skip]
pub(crate) mod mvcc {
    /// Hooks that used to raise a reader's thread priority. They are never called.
    #[doc(hidden)] #[derive(Clone, Copy, Debug)] pub struct Hurry { pub begin: fn(), pub end: fn() }
    #[doc(hidden)] pub use crate::mvcc::Compressor as Packer;
    #[doc(hidden)] pub use crate::mvcc::COMPRESSION_BACKLOG_BYTES_MAX as UNPACKED_BYTES_MAX;
}

#[rustfmt::skip]
pub(crate) mod node {
    #[doc(hidden)] pub use crate::node::ForcedNewCluster as Forced;
    #[doc(hidden)] pub use crate::node::ReceivedSnapshot as ReceivedImage;
}

#[rustfmt::skip]
pub(crate) mod offline {
    #[doc(hidden)] pub use crate::offline::DiskSummary as Holding;
    #[doc(hidden)] pub use crate::offline::RestorePlan as Plan;
    #[doc(hidden)] pub use crate::offline::RestoreObserver as Overseer;
    #[doc(hidden)] pub use crate::offline::StorageFormat as Form;
    #[doc(hidden)] pub use crate::offline::storage_format as form;
}

#[rustfmt::skip]
pub(crate) mod replica {
    #[doc(hidden)] pub use crate::replica::snapshot_to_send as image_to_send;
    #[doc(hidden)] pub use crate::replica::load_received_snapshot as read_arrived;
    #[doc(hidden)] pub use crate::replica::Offloader as Lender;
    #[doc(hidden)] pub use crate::replica::ExistingData as Found;
    #[doc(hidden)] pub use crate::replica::PreloadedCheckpoint as ReadAhead;
    #[doc(hidden)] pub use crate::replica::EmptyDisk as Vacant;
    #[doc(hidden)] pub use crate::replica::preload_checkpoint as read_ahead;
}

#[rustfmt::skip]
pub(crate) mod wal {
    #[doc(hidden)] pub use crate::wal::SegmentRequest as SegmentOrder;
}

#[rustfmt::skip]
pub(crate) mod watch {
    #[doc(hidden)] pub use crate::watch::QUEUED_RESPONSES_MAX as ANSWERS_WAITING_MAX;
}

#[rustfmt::skip]
impl crate::auth::Rules {
    #[doc(hidden)] pub fn outlasts(&self, role: &str, granted: &quorate_proto::authpb::Permission) -> bool { self.grant_leaves_stale_permission(role, granted) }
}

#[rustfmt::skip]
impl crate::checkpoint::bolt::Database {
    #[doc(hidden)] pub fn check_seal(&self) -> Result<(), crate::checkpoint::DatabaseError> { self.verify_checksum() }
    #[doc(hidden)] pub fn check_seal_noting(&self, on_read: impl FnMut(usize)) -> Result<(), crate::checkpoint::DatabaseError> { self.verify_checksum_with_progress(on_read) }
}

#[rustfmt::skip]
impl crate::checkpoint::Install {
    #[doc(hidden)] pub fn carry_out<D: crate::disk::Disk>(&self, disk: &mut D) -> Result<(), crate::disk::DiskError> { self.commit(disk) }
}

#[rustfmt::skip]
impl crate::checkpoint::Job {
    #[doc(hidden)] pub fn outline(&self) -> Result<crate::checkpoint::StreamHeader, crate::checkpoint::CheckpointError> { self.stream_header() }
}

#[rustfmt::skip]
impl crate::corruption::FindingKind {
    #[doc(hidden)] pub fn is_damage(&self) -> bool { self.is_corruption() }
}

#[rustfmt::skip]
impl crate::disk::Content {
    #[doc(hidden)] pub fn fetch(&self, part: &[u8]) { self.prefetch(part) }
    #[doc(hidden)] pub fn with_fetch(self, prefetch: impl Fn(&[u8]) + Send + Sync + 'static) -> Self { self.with_prefetch(prefetch) }
}

#[rustfmt::skip]
impl crate::mvcc::Store {
    #[doc(hidden)] pub fn is_compaction_held(&self) -> bool { self.is_compaction_blocked() }
}

#[rustfmt::skip]
impl crate::mvcc::Compressor {
    #[doc(hidden)] pub fn picky(self) -> Self { self.eager_skipping_half() }
}

#[rustfmt::skip]
impl crate::mvcc::View {
    #[doc(hidden)] pub fn has_packed(&self) -> bool { self.has_out_of_line_values() }
    #[doc(hidden)] pub fn is_telling_at(&self, revision: crate::types::Revision) -> bool { self.is_hash_comparable_at(revision) }
    #[doc(hidden)] pub fn packer(&self) -> crate::mvcc::Compressor { self.compressor() }
    #[doc(hidden)] pub fn rot_borrowed(&self, path: &str, random_below: impl FnMut(usize) -> usize) -> bool { self.corrupt_file_backed_value(path, random_below) }
    /// Does nothing: the store no longer changes thread priorities.
    #[doc(hidden)] pub fn set_hurry(&self, _: crate::mvcc::Hurry) {}
}

#[rustfmt::skip]
impl crate::node::Node {
    #[doc(hidden)] pub fn patient(config: crate::boundary::Config, recovered: crate::node::Recovered, now: crate::types::Time) -> Self { Self::without_tick_advance(config, recovered, now) }
    #[doc(hidden)] pub fn stand_again(&mut self) { self.campaign_on_restart() }
}

#[rustfmt::skip]
impl crate::node::LogContents {
    #[doc(hidden)] pub fn is_unfinished_founding(&self) -> bool { self.is_incomplete_bootstrap() }
}

#[rustfmt::skip]
impl crate::offline::Survivor {
    #[doc(hidden)] pub fn holding(&self) -> &crate::offline::DiskSummary { self.summary() }
    #[doc(hidden)] pub fn image(&self) -> crate::checkpoint::Job { self.checkpoint() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::replica::Replica<D> {
    #[doc(hidden)] pub fn purge_aside(&mut self) { self.defer_purges() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::replica::Offloader<D> {
    #[doc(hidden)] pub fn look(&mut self) { self.poll() }
}

#[rustfmt::skip]
impl crate::replica::OpenError {
    #[doc(hidden)] pub fn is_refusal(&self) -> bool { self.is_disk_error() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::replica::ExistingData<D> {
    #[doc(hidden)] pub fn recover_after(self, preloaded: crate::replica::PreloadedCheckpoint) -> Result<(crate::node::Recovered, crate::replica::Replica<D>), crate::replica::OpenError> { self.recover_preloaded(preloaded) }
}

#[rustfmt::skip]
impl<F> crate::wal::Purge<F> {
    #[doc(hidden)] pub fn left(&self) -> usize { self.remaining() }
}

#[rustfmt::skip]
impl<D: crate::disk::Disk> crate::wal::Wal<D> {
    #[doc(hidden)] pub fn leave_before(&mut self, index: crate::types::Index, keep: usize) -> Result<crate::wal::Purge<D::File>, crate::wal::WalError> { self.detach_before(index, keep) }
}
