//! The public modules that have released names besides their current ones. Each re-exports its
//! namesake from the layer in which it lives.
#![expect(
    unused_qualifications,
    reason = "an alias names the item that replaces it in full"
)]

/// Re-exports `state::apply`.
#[rustfmt::skip]
pub mod apply {
    pub use crate::state::apply::*;
    #[doc(hidden)] #[deprecated = "use `ReceivedSnapshot`"] pub type ReceivedImage = crate::state::apply::ReceivedSnapshot;

    /// Re-exports `state::apply::entry`.
    pub mod entry {
        pub use crate::state::apply::entry::*;
        #[doc(hidden)] #[deprecated = "use `unsupported_reason`"] pub fn obstacle(entry: &bytes::Bytes) -> Option<String> { crate::state::apply::entry::unsupported_reason(entry) }
    }

    /// Re-exports `state::apply::kv`.
    pub mod kv {
        pub use crate::state::apply::kv::*;
        #[doc(hidden)] pub use crate::state::apply::kv::ResponseMode as Answer;
    }
}

/// Re-exports `files::checkpoint`.
#[rustfmt::skip]
pub mod checkpoint {
    pub use crate::files::checkpoint::*;
    #[doc(hidden)] pub use crate::files::checkpoint::DatabaseError as ImageError;
    #[doc(hidden)] #[deprecated = "use `SnapshotFileWriter`"] pub type Arrival<D> = crate::files::checkpoint::SnapshotFileWriter<D>;
    #[doc(hidden)] pub use crate::files::checkpoint::SnapshotRecoveryError as SettleError;
    #[doc(hidden)] #[deprecated = "use `has_no_pending_snapshot`"] pub fn is_settled<D: crate::primitives::disk::Disk>(disk: &D) -> Result<bool, crate::primitives::disk::DiskError> { crate::files::checkpoint::has_no_pending_snapshot(disk) }
    #[doc(hidden)] #[deprecated = "use `remove_received`"] pub fn remove_arrived<D: crate::primitives::disk::Disk>(disk: &mut D, path: &str) -> Result<(), crate::primitives::disk::DiskError> { crate::files::checkpoint::remove_received(disk, path) }
    #[doc(hidden)] #[deprecated = "use `recover_snapshots`"] pub fn settle<D: crate::primitives::disk::Disk>(disk: &mut D, wal_start: crate::primitives::types::Index) -> Result<(), crate::files::checkpoint::SnapshotRecoveryError> { crate::files::checkpoint::recover_snapshots(disk, wal_start) }
    #[doc(hidden)] #[deprecated = "use `open_snapshot`"] pub fn to_send<D: crate::primitives::disk::Disk>(disk: &mut D, index: crate::primitives::types::Index, term: crate::primitives::types::Term) -> Result<(bytes::Bytes, bytes::Bytes), crate::primitives::disk::DiskError> { crate::files::checkpoint::open_snapshot(disk, index, term) }
    #[doc(hidden)] #[deprecated = "use `StreamHeader`"] pub type Outline = crate::files::checkpoint::StreamHeader;
    #[doc(hidden)] #[deprecated = "use `write_database`"] pub fn write_image<F: crate::primitives::disk::DiskFile>(file: F, contents: &crate::files::checkpoint::Contents, rows: impl Iterator<Item = crate::store::mvcc::Row>) -> Result<(F, crate::files::checkpoint::bolt::Written), crate::primitives::disk::DiskError> { crate::files::checkpoint::write_database(file, contents, rows) }

    /// Re-exports `files::checkpoint::bolt`.
    pub mod bolt {
        pub use crate::files::checkpoint::bolt::*;
        #[doc(hidden)] #[deprecated = "use `Database`"] pub type Image = crate::files::checkpoint::bolt::Database;
    }
}

/// Re-exports `decisions::corruption`.
#[rustfmt::skip]
pub mod corruption {
    pub use crate::decisions::corruption::*;
    #[doc(hidden)] #[deprecated = "use `MemberHash`"] pub type Hashed = crate::decisions::corruption::MemberHash;
    #[doc(hidden)] pub use crate::decisions::corruption::PeerHashError as HashRefusal;
    #[doc(hidden)] pub use crate::decisions::corruption::CorruptionCheck as Look;
    #[doc(hidden)] #[deprecated = "use `InitialHash`"] pub type FirstLook = crate::decisions::corruption::InitialHash;
    #[doc(hidden)] pub use crate::decisions::corruption::CompactionAgreement as Agreement;
}

/// Re-exports `maintenance::lifecycle`.
#[rustfmt::skip]
pub mod lifecycle {
    pub use crate::maintenance::lifecycle::*;
    #[doc(hidden)] #[deprecated = "call `OpenFailure::damage`"] pub fn cause_of_error(error: &crate::machine::replica::OpenError) -> Option<crate::primitives::repair::Cause> { error.is_damage().then(|| crate::primitives::repair::Cause::of_damage(error)) }
}

/// Re-exports `state::member`.
#[rustfmt::skip]
pub mod member {
    pub use crate::state::member::*;

    /// Re-exports `state::member::version`.
    pub mod version {
        pub use crate::state::member::version::*;
        #[doc(hidden)] #[deprecated = "use `is_one_minor_lower`"] pub fn is_one_down(from: crate::state::member::version::MajorMinor, to: crate::state::member::version::MajorMinor) -> bool { crate::state::member::version::is_one_minor_lower(from, to) }
    }
}

/// Re-exports `store::mvcc`.
#[rustfmt::skip]
pub mod mvcc {
    pub use crate::store::mvcc::*;
    /// Hooks that used to raise a reader's thread priority. They are never called.
    #[doc(hidden)] #[derive(Clone, Copy, Debug)] pub struct Hurry { pub begin: fn(), pub end: fn() }
    /// Does nothing: `replica::Offloader` limits the memory of values, without compression.
    #[doc(hidden)] #[derive(Debug)] #[non_exhaustive] pub struct Compressor {}
    #[doc(hidden)] #[deprecated = "has no effect"] pub type Packer = Compressor;
    #[doc(hidden)] #[deprecated = "has no effect"] pub const COMPRESSION_BACKLOG_BYTES_MAX: usize = 512 << 20;
    #[doc(hidden)] #[deprecated = "has no effect"] pub const UNPACKED_BYTES_MAX: usize = 512 << 20;
}

/// Re-exports `machine::node`.
#[rustfmt::skip]
pub mod node {
    pub use crate::machine::node::*;
    #[doc(hidden)] #[derive(Debug)] #[non_exhaustive] pub struct PhaseStart<'a> { pub member: crate::primitives::types::MemberId, pub phase: crate::machine::node::Phase, pub entry: Option<quorate_proto::raftpb::Entry>, pub outputs: &'a [crate::boundary::Output] }
    #[doc(hidden)] #[deprecated = "use `ForcedNewCluster`"] pub type Forced = crate::machine::node::ForcedNewCluster;
    #[doc(hidden)] #[expect(deprecated, reason = "both paths must name one item")] pub use super::apply::ReceivedImage;
}

/// Re-exports `maintenance::offline` and `maintenance::repair::salvage`.
#[rustfmt::skip]
pub mod offline {
    pub use crate::maintenance::offline::*;
    pub use crate::maintenance::repair::salvage::{Doubt, SalvageError, SalvageSource, Salvaged, salvage};
    #[doc(hidden)] #[deprecated = "use `DiskSummary`"] pub type Holding = crate::maintenance::offline::DiskSummary;
    #[doc(hidden)] #[deprecated = "use `RestorePlan`"] pub type Plan = crate::maintenance::offline::RestorePlan;
    #[doc(hidden)] pub use crate::maintenance::offline::RestoreObserver as Overseer;
    #[doc(hidden)] #[deprecated = "use `StorageFormat`"] pub type Form = crate::maintenance::offline::StorageFormat;
    #[doc(hidden)] #[deprecated = "use `storage_format`"] pub fn form<D: crate::primitives::disk::Disk>(disk: &mut D) -> Result<crate::maintenance::offline::StorageFormat, crate::maintenance::offline::OfflineError> { crate::maintenance::offline::storage_format(disk) }
}

/// Re-exports `primitives::repair`.
#[rustfmt::skip]
pub mod repair {
    pub use crate::primitives::repair::*;
    #[doc(hidden)] #[deprecated = "match on `StopReason`"] pub fn is_damage_report(message: &str) -> bool { message.ends_with(crate::primitives::repair::REMEDY) }
}

/// Re-exports `machine::replica`.
#[rustfmt::skip]
pub mod replica {
    pub use crate::machine::replica::*;
    #[doc(hidden)] #[deprecated = "use `run_checkpoint`"] pub fn write_checkpoint<D: crate::primitives::disk::Disk>(disk: &mut D, job: crate::files::checkpoint::Job) -> (Result<crate::files::checkpoint::CheckpointDone, crate::files::checkpoint::CheckpointError>, crate::boundary::Input) { let (written, input) = crate::machine::replica::run_checkpoint(disk, job); (written, input.into()) }
    #[doc(hidden)] #[deprecated = "use `open_directory`"] pub fn open<D: crate::primitives::disk::Disk + Clone>(disk: D, log: crate::files::wal::Options) -> Result<crate::machine::replica::Opened<D>, crate::machine::replica::OpenError> { crate::machine::replica::open_directory(disk, log).map_err(crate::internal::OpenFailure::into_open_error) }
    #[doc(hidden)] #[deprecated = "use `snapshot_to_send`"] pub fn image_to_send<D: crate::primitives::disk::Disk>(disk: &mut D, message: &mut quorate_proto::raftpb::Message) -> Result<bytes::Bytes, crate::primitives::disk::DiskError> { crate::machine::replica::snapshot_to_send(disk, message) }
    #[doc(hidden)] #[deprecated = "use `load_received_snapshot`"] pub fn read_arrived<D: crate::primitives::disk::Disk>(disk: &mut D, file: (String, crate::primitives::disk::Content), lease: crate::store::lease::Config) -> Result<Box<crate::state::apply::ReceivedSnapshot>, crate::machine::node::RecoverError> { crate::machine::replica::load_received_snapshot(disk, file, lease) }
    #[doc(hidden)] #[deprecated = "use `Offloader`"] pub type Lender<D> = crate::machine::replica::Offloader<D>;
    #[doc(hidden)] #[deprecated = "use `ExistingData`"] pub type Found<D> = crate::machine::replica::ExistingData<D>;
    #[doc(hidden)] #[deprecated = "use `PreloadedCheckpoint`"] pub type ReadAhead = crate::machine::replica::PreloadedCheckpoint;
    #[doc(hidden)] #[deprecated = "use `EmptyDisk`"] pub type Vacant<D> = crate::machine::replica::EmptyDisk<D>;
    #[doc(hidden)] #[deprecated = "use `preload_checkpoint`"] pub fn read_ahead<D: crate::primitives::disk::Disk>(disk: &mut D, lease: crate::store::lease::Config, join: impl FnOnce(&mut (dyn FnMut() + Send), &mut dyn FnMut())) -> Option<crate::machine::replica::PreloadedCheckpoint> { crate::machine::replica::preload_checkpoint(disk, lease, join) }
}

/// Re-exports `files::wal`.
#[rustfmt::skip]
pub mod wal {
    pub use crate::files::wal::*;
    #[doc(hidden)] #[deprecated = "use `SegmentRequest`"] pub type SegmentOrder = crate::files::wal::SegmentRequest;
}

/// Re-exports `store::watch`.
#[rustfmt::skip]
pub mod watch {
    pub use crate::store::watch::*;
    #[doc(hidden)] #[deprecated = "read `WatchReply::is_damaged`"] pub fn is_canceled_by_damage(response: &quorate_proto::etcdserverpb::WatchResponse) -> bool { response.cancel_reason.starts_with(super::super::DAMAGED_VALUE) }
    #[doc(hidden)] #[deprecated = "use `QUEUED_RESPONSES_MAX`"] pub const ANSWERS_WAITING_MAX: usize = crate::store::watch::QUEUED_RESPONSES_MAX;
}
