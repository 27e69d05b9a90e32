//! Aliases and adapters that keep the public items of earlier releases working.
//!
//! The crate root re-exports `boundary` and the contents of `modules`. `machine::node` declares
//! `node.rs`.
//! The workspace uses only the current names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

pub mod boundary;
pub(crate) mod modules;

use crate::internal::CoreError;

#[rustfmt::skip]
impl crate::state::auth::Rules {
    #[doc(hidden)] #[deprecated = "use `grant_leaves_stale_permission`"] pub fn outlasts(&self, role: &str, granted: &quorate_proto::authpb::Permission) -> bool { self.grant_leaves_stale_permission(role, granted) }
}

#[rustfmt::skip]
impl crate::files::checkpoint::bolt::Database {
    #[doc(hidden)] #[deprecated = "use `verify_checksum`"] pub fn check_seal(&self) -> Result<(), crate::files::checkpoint::DatabaseError> { self.verify_checksum() }
    #[doc(hidden)] #[deprecated = "use `verify_checksum_with_progress`"] pub fn check_seal_noting(&self, on_read: impl FnMut(usize)) -> Result<(), crate::files::checkpoint::DatabaseError> { self.verify_checksum_with_progress(on_read) }
}

#[rustfmt::skip]
impl crate::files::checkpoint::Install {
    #[doc(hidden)] #[deprecated = "use `commit`"] pub fn carry_out<D: crate::primitives::disk::Disk>(&self, disk: &mut D) -> Result<(), crate::primitives::disk::DiskError> { self.commit(disk) }
}

#[rustfmt::skip]
impl crate::files::checkpoint::Job {
    #[doc(hidden)] #[deprecated = "use `stream_header`"] pub fn outline(&self) -> Result<crate::files::checkpoint::StreamHeader, crate::files::checkpoint::CheckpointError> { self.stream_header() }
}

#[rustfmt::skip]
impl crate::decisions::corruption::FindingKind {
    #[doc(hidden)] #[deprecated = "use `is_corruption`"] pub fn is_damage(&self) -> bool { self.is_corruption() }
}

#[rustfmt::skip]
impl crate::primitives::disk::Content {
    #[doc(hidden)] #[deprecated = "use `prefetch`"] pub fn fetch(&self, part: &[u8]) { self.prefetch(part) }
    #[doc(hidden)] #[deprecated = "use `with_prefetch`"] pub fn with_fetch(self, prefetch: impl Fn(&[u8]) + Send + Sync + 'static) -> Self { self.with_prefetch(prefetch) }
}

#[rustfmt::skip]
impl crate::store::mvcc::Store {
    #[doc(hidden)] #[deprecated = "use `is_compaction_blocked`"] pub fn is_compaction_held(&self) -> bool { self.is_compaction_blocked() }
}

#[rustfmt::skip]
impl modules::mvcc::Compressor {
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn eager(self) -> Self { self }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn eager_skipping_half(self) -> Self { self }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn picky(self) -> Self { self }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn step(&mut self) -> bool { false }
}

#[rustfmt::skip]
impl crate::store::mvcc::View {
    #[doc(hidden)] #[deprecated = "use `read_range`"] pub fn range(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<quorate_proto::etcdserverpb::RangeResponse, crate::primitives::error::RequestError> { self.read_range(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `read_range_if_cached`"] pub fn range_if_cached(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<Option<quorate_proto::etcdserverpb::RangeResponse>, crate::primitives::error::RequestError> { self.read_range_if_cached(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `list_range`"] pub fn list(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<crate::store::mvcc::Listing, crate::primitives::error::RequestError> { self.list_range(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `list_range_uncounted`"] pub fn list_uncounted(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<crate::store::mvcc::Listing, crate::primitives::error::RequestError> { self.list_range_uncounted(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `read_transaction`"] pub fn read_txn(&self, request: &quorate_proto::etcdserverpb::TxnRequest) -> Result<quorate_proto::etcdserverpb::TxnResponse, crate::primitives::error::RequestError> { self.read_transaction(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `compute_hash_kv`"] pub fn hash_kv(&self, revision: crate::primitives::types::Revision) -> Result<crate::store::mvcc::HashKv, crate::primitives::error::RequestError> { self.compute_hash_kv(revision).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `list_range_uncounted`"] pub fn range_uncounted(&self, request: &quorate_proto::etcdserverpb::RangeRequest) -> Result<quorate_proto::etcdserverpb::RangeResponse, crate::primitives::error::RequestError> { self.read_range(request).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `has_out_of_line_values`"] pub fn has_packed(&self) -> bool { self.has_out_of_line_values() }
    #[doc(hidden)] #[deprecated = "use `is_hash_comparable_at`"] pub fn is_telling_at(&self, revision: crate::primitives::types::Revision) -> bool { self.is_hash_comparable_at(revision) }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn compressor(&self) -> modules::mvcc::Compressor { modules::mvcc::Compressor {} }
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn packer(&self) -> modules::mvcc::Compressor { modules::mvcc::Compressor {} }
    #[doc(hidden)] #[deprecated = "use `corrupt_file_backed_value`"] pub fn rot_borrowed(&self, path: &str, random_below: impl FnMut(usize) -> usize) -> bool { self.corrupt_file_backed_value(path, random_below) }
    /// Does nothing: the store no longer changes thread priorities.
    #[doc(hidden)] #[deprecated = "has no effect"] pub fn set_hurry(&self, _: modules::mvcc::Hurry) {}
}

#[rustfmt::skip]
impl crate::machine::node::Node {
    #[doc(hidden)] #[deprecated = "use `without_tick_advance`"] pub fn patient(config: crate::protocol::interface::Config, recovered: crate::machine::node::Recovered, now: crate::primitives::types::Time) -> Self { Self::without_tick_advance(config, recovered, now) }
    #[doc(hidden)] #[deprecated = "use `campaign_on_restart`"] pub fn stand_again(&mut self) { self.campaign_on_restart() }
}

#[rustfmt::skip]
impl crate::machine::node::LogContents {
    #[doc(hidden)] #[deprecated = "use `is_incomplete_bootstrap`"] pub fn is_unfinished_founding(&self) -> bool { self.is_incomplete_bootstrap() }
}

#[rustfmt::skip]
impl crate::maintenance::offline::Survivor {
    #[doc(hidden)] #[deprecated = "use `summary`"] pub fn holding(&self) -> &crate::maintenance::offline::DiskSummary { self.summary() }
    #[doc(hidden)] #[deprecated = "use `checkpoint`"] pub fn image(&self) -> crate::files::checkpoint::Job { self.checkpoint() }
}

#[rustfmt::skip]
impl<D: crate::primitives::disk::Disk> crate::machine::replica::Replica<D> {
    #[doc(hidden)] #[deprecated = "use `finish_batch`"] pub fn finish(&mut self, results: &mut Vec<boundary::Input>) -> Result<(), crate::files::wal::WalError> { with_internal(results, |results| self.finish_batch(results)) }
    #[doc(hidden)] #[deprecated = "use `defer_purges`"] pub fn purge_aside(&mut self) { self.defer_purges() }
}

#[rustfmt::skip]
impl<D: crate::primitives::disk::Disk> crate::machine::replica::Offloader<D> {
    #[doc(hidden)] #[deprecated = "use `poll`"] pub fn look(&mut self) { self.poll() }
}

#[rustfmt::skip]
impl crate::machine::replica::OpenError {
    #[doc(hidden)] pub fn is_damage(&self) -> bool { self.is_file_damage() || matches!(self, Self::Recover(crate::machine::node::RecoverError::Mismatch(text)) if text.ends_with(crate::primitives::repair::REMEDY)) }
    #[doc(hidden)] #[deprecated = "use `is_disk_error`"] pub fn is_refusal(&self) -> bool { self.is_disk_error() }
}

#[rustfmt::skip]
impl<D: crate::primitives::disk::Disk> crate::machine::replica::ExistingData<D> {
    #[doc(hidden)] #[deprecated = "call `recover_state`"] pub fn recover(self, lease: crate::store::lease::Config) -> Result<(crate::machine::node::Recovered, crate::machine::replica::Replica<D>), crate::machine::replica::OpenError> { self.recover_state(lease, None).map_err(crate::internal::OpenFailure::into_open_error) }
    #[doc(hidden)] #[deprecated = "call `recover_state`"] pub fn recover_preloaded(self, preloaded: crate::machine::replica::PreloadedCheckpoint) -> Result<(crate::machine::node::Recovered, crate::machine::replica::Replica<D>), crate::machine::replica::OpenError> { self.recover_state(Default::default(), Some(preloaded)).map_err(crate::internal::OpenFailure::into_open_error) }
    #[doc(hidden)] #[deprecated = "use `recover_state`"] pub fn recover_after(self, preloaded: crate::machine::replica::PreloadedCheckpoint) -> Result<(crate::machine::node::Recovered, crate::machine::replica::Replica<D>), crate::machine::replica::OpenError> { self.recover_state(Default::default(), Some(preloaded)).map_err(crate::internal::OpenFailure::into_open_error) }
}

#[rustfmt::skip]
impl<F> crate::files::wal::Purge<F> {
    #[doc(hidden)] #[deprecated = "use `remaining`"] pub fn left(&self) -> usize { self.remaining() }
}

#[rustfmt::skip]
impl<D: crate::primitives::disk::Disk> crate::files::wal::Wal<D> {
    #[doc(hidden)] #[deprecated = "use `detach_before`"] pub fn leave_before(&mut self, index: crate::primitives::types::Index, keep: usize) -> Result<crate::files::wal::Purge<D::File>, crate::files::wal::WalError> { self.detach_before(index, keep) }
}

#[rustfmt::skip]
impl crate::store::mvcc::Listing {
    #[doc(hidden)] #[deprecated = "use `encode_into`"] pub fn try_write(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<(), crate::primitives::error::RequestError> { self.encode_into(out, bytes).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `encode_cached_into`"] pub fn try_write_cached(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<(), crate::primitives::error::RequestError> { self.encode_cached_into(out, bytes).map_err(CoreError::into_client_error) }
    #[doc(hidden)] #[deprecated = "use `decode_all`"] pub fn try_into_response(self) -> Result<quorate_proto::etcdserverpb::RangeResponse, crate::primitives::error::RequestError> { self.decode_all().map_err(CoreError::into_client_error) }
}

#[rustfmt::skip]
impl crate::store::mvcc::RangeCursor {
    #[doc(hidden)] #[deprecated = "use `read_chunk`"] pub fn next_chunk(&mut self, view: &crate::store::mvcc::View) -> Result<(Option<quorate_proto::etcdserverpb::ResponseHeader>, crate::store::mvcc::Listing), crate::primitives::error::RequestError> { self.read_chunk(view).map_err(CoreError::into_client_error) }
}

#[rustfmt::skip]
impl crate::store::watch::Hub {
    #[doc(hidden)] #[deprecated = "call `next_reply`"] pub fn next(&mut self, id: crate::store::watch::StreamId, view: &crate::store::mvcc::View) -> Option<quorate_proto::etcdserverpb::WatchResponse> { Some(self.next_reply(id, view)?.response) }
}

#[rustfmt::skip]
impl crate::primitives::error::RequestError {
    #[doc(hidden)] pub fn is_damaged_value(&self) -> bool { matches!(self, Self::Other(text) if text.starts_with(DAMAGED_VALUE)) }
}

#[rustfmt::skip]
impl crate::machine::node::ProposalBatcher {
    #[doc(hidden)] #[deprecated = "use `batch`"] pub fn hold_or_release(&mut self, now: crate::primitives::types::Time, in_flight: usize, inputs: &mut Vec<boundary::Input>) { with_internal(inputs, |inputs| self.batch(now, in_flight, inputs)) }
}

/// The start of the message of [`CoreError::DamagedValue`]. Released functions receive only text.
const DAMAGED_VALUE: &str = "quorate: this member cannot read a value";

fn with_internal<T>(
    inputs: &mut Vec<boundary::Input>,
    call: impl FnOnce(&mut Vec<crate::protocol::interface::Input>) -> T,
) -> T {
    let mut converted = inputs.drain(..).map(Into::into).collect();
    let result = call(&mut converted);
    inputs.extend(converted.into_iter().map(Into::into));
    result
}

// These types were released with these auto traits, which their private fields no longer imply.
impl std::panic::UnwindSafe for crate::store::mvcc::Store {}
impl std::panic::RefUnwindSafe for crate::store::mvcc::Store {}
impl std::panic::RefUnwindSafe for crate::store::mvcc::WriteTxn<'_> {}
impl std::panic::UnwindSafe for crate::machine::node::Node {}
impl<D: crate::primitives::disk::Disk + std::panic::UnwindSafe> std::panic::UnwindSafe
    for crate::files::wal::Wal<D>
{
}
impl<D: crate::primitives::disk::Disk + std::panic::RefUnwindSafe> std::panic::RefUnwindSafe
    for crate::files::wal::Wal<D>
{
}
