//! The KV service, except for transactions.

use futures_util::StreamExt as _;
use quorate_proto::etcdserverpb as pb;
pub use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::key_range::KeyRange;
use super::{Client, KeyValue};
use crate::error::Result;
use crate::raw::Streaming;
#[cfg(doc)]
use crate::{Code, Error};

impl Client {
    /// Writes a key.
    ///
    /// The put detaches the key from its lease, unless the options set or keep one.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_lease_not_found`] if the lease does not exist.
    /// - [`Error::is_no_space`] if the store is full.
    /// - [`Code::InvalidArgument`] if the key is empty, or if the options keep the value or the
    ///   lease of a key that does not exist.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::PutOptions;
    ///
    /// let options = PutOptions::new().with_prev_key();
    /// let response = client.put("color", "green", Some(options)).await?;
    /// if let Some(previous) = response.prev_key() {
    ///     println!("replaced {}", previous.value_str()?);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        options: Option<PutOptions>,
    ) -> Result<PutResponse> {
        let request = options.unwrap_or_default().into_request(key, value);
        self.send(request).await
    }

    /// Reads a key or a range of keys. The read is linearizable by default.
    ///
    /// A missing key is not an error: the response then has no keys.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_compacted`] or [`Error::is_future_revision`] if the revision is not available.
    /// - [`Code::InvalidArgument`] if the key is empty and the options select no range.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::GetOptions;
    ///
    /// let response = client.get("/config/", Some(GetOptions::new().with_prefix())).await?;
    /// for kv in response.kvs() {
    ///     println!("{} = {}", kv.key_str()?, kv.value_str()?);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn get(
        &self,
        key: impl Into<Vec<u8>>,
        options: Option<GetOptions>,
    ) -> Result<GetResponse> {
        let request = options.unwrap_or_default().into_request(key);
        self.send(request).await
    }

    /// Reads a range in chunks. Needs Quorate, or etcd 3.7 or newer.
    ///
    /// # Errors
    /// Fails like [`Self::get`], and with [`Code::Unimplemented`] for a custom sort order, a
    /// revision filter or an older etcd. The timeout and failover apply only until the stream is
    /// open. The stream returns any later error.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::GetOptions;
    ///
    /// let mut chunks = client.get_stream("/jobs/", Some(GetOptions::new().with_prefix())).await?;
    /// while let Some(chunk) = chunks.message().await? {
    ///     println!("received {} keys", chunk.kvs().len());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn get_stream(
        &self,
        key: impl Into<Vec<u8>>,
        options: Option<GetOptions>,
    ) -> Result<GetStreamResponse> {
        let request = options.unwrap_or_default().into_request(key);
        self.call_streaming(request).await.map(GetStreamResponse)
    }

    /// Deletes a key or a range of keys.
    ///
    /// Deleting a missing key succeeds.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::InvalidArgument`] if the key is empty and the options select no range.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::DeleteOptions;
    ///
    /// let response = client.delete("/jobs/", Some(DeleteOptions::new().with_prefix())).await?;
    /// println!("deleted {} keys", response.deleted());
    /// # Ok(()) }
    /// ```
    pub async fn delete(
        &self,
        key: impl Into<Vec<u8>>,
        options: Option<DeleteOptions>,
    ) -> Result<DeleteResponse> {
        let request = options.unwrap_or_default().into_request(key);
        self.send(request).await
    }

    /// Discards the history before `revision`.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_compacted`] if an earlier compaction has reached `revision`.
    /// - [`Error::is_future_revision`] if `revision` does not exist yet.
    pub async fn compact(
        &self,
        revision: i64,
        options: Option<CompactionOptions>,
    ) -> Result<CompactionResponse> {
        let mut request = options.unwrap_or_default().request;
        request.revision = revision;
        self.send(request).await
    }
}

options! {
    put: PutOptions(pb::PutRequest) {
        /// Deletes the key when this lease expires or is revoked.
        with_lease(lease: i64) => lease = lease;
        /// Returns the previous value.
        with_prev_key() => prev_kv = true;
        /// Keeps the value of the key, which must exist.
        with_ignore_value() => ignore_value = true;
        /// Keeps the lease of the key, which must exist.
        with_ignore_lease() => ignore_lease = true;
    }
    get: GetOptions(pb::RangeRequest, KeyRange) {
        /// Returns at most this many keys. Zero means no limit.
        with_limit(limit: i64) => limit = limit;
        /// Reads at a past revision.
        with_revision(revision: i64) => revision = revision;
        /// Sorts the keys before the limit applies.
        with_sort(target: SortTarget, order: SortOrder)
            => sort_target = target.into(), sort_order = order.into();
        /// Reads without a quorum, so the result may be stale.
        with_serializable() => serializable = true;
        /// Omits the values.
        with_keys_only() => keys_only = true;
        /// Returns only the number of keys.
        with_count_only() => count_only = true;
        /// Omits keys that were last changed before `revision`.
        with_min_mod_revision(revision: i64) => min_mod_revision = revision;
        /// Omits keys that were last changed after `revision`.
        with_max_mod_revision(revision: i64) => max_mod_revision = revision;
        /// Omits keys that were created before `revision`.
        with_min_create_revision(revision: i64) => min_create_revision = revision;
        /// Omits keys that were created after `revision`.
        with_max_create_revision(revision: i64) => max_create_revision = revision;
    }
    delete: DeleteOptions(pb::DeleteRangeRequest, KeyRange) {
        /// Returns the deleted keys.
        with_prev_key() => prev_kv = true;
    }
    compact: CompactionOptions(pb::CompactionRequest) {
        /// Waits until the member has removed the old revisions.
        with_physical() => physical = true;
    }
}

range_options!(GetOptions(pb::RangeRequest), with_range);
range_options!(DeleteOptions(pb::DeleteRangeRequest), with_range);

impl PutOptions {
    pub(super) fn into_request(
        self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> pb::PutRequest {
        pb::PutRequest {
            key: key.into().into(),
            value: value.into().into(),
            ..self.request
        }
    }
}

responses! {
    put -> PutResponse(pb::PutResponse) {
        /// The key before the put, if it was requested.
        prev_key = prev_kv: option<KeyValue> => take_prev_key,
    }
    get -> GetResponse(pb::RangeResponse) {
        /// The matching keys.
        kvs: list<KeyValue> => take_kvs,
        /// Whether the limit cut off further keys.
        more: copy<bool>,
        /// The number of keys in the range, regardless of the limit.
        count: copy<i64>,
    }
    delete -> DeleteResponse(pb::DeleteRangeResponse) {
        /// The number of deleted keys.
        deleted: copy<i64>,
        /// The deleted keys, if they were requested.
        prev_kvs: list<KeyValue> => take_prev_kvs,
    }
    compact -> CompactionResponse(pb::CompactionResponse) {}
}

response_stream! {
    /// The chunks of a range. The stream fails if its member does.
    GetStreamResponse(Streaming<pb::RangeStreamResponse>) -> GetResponse,
    poll_next_unpin, |chunk| chunk.range_response.unwrap_or_default().into()
}
