//! Transaction builders.

use quorate_proto::etcdserverpb as pb;
pub use quorate_proto::etcdserverpb::compare::CompareResult as CompareOp;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;

use super::key_range::KeyRange;
use super::{
    Client, DeleteOptions, DeleteResponse, GetOptions, GetResponse, PutOptions, PutResponse,
    ResponseHeader,
};
#[cfg(doc)]
use crate::Code;
use crate::error::Result;

impl Client {
    /// Executes a transaction. One that contains only gets is retried like a read.
    ///
    /// A failed condition is not an error, so check [`TxnResponse::succeeded`]. See [`Txn`] for an
    /// example.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::InvalidArgument`] if a branch puts a key that it also puts or deletes elsewhere,
    ///   or has more operations than `--max-txn-ops` allows (128 by default).
    /// - Any error of [`Self::put`], [`Self::get`] or [`Self::delete`], which fails the whole
    ///   transaction.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse> {
        self.send(txn.0).await
    }
}

/// An atomic if-then-else. The builder methods append, so they may be called in any order.
///
/// # Examples
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::{Compare, CompareOp, Txn, TxnOp};
///
/// // Append to a value with compare-and-swap. Start over if another writer came first.
/// loop {
///     let response = client.get("list", None).await?;
///     let (value, revision) = match response.kvs().first() {
///         Some(kv) => (kv.value_str()?, kv.mod_revision()),
///         None => ("", 0),
///     };
///     let swap = Txn::new()
///         .when([Compare::mod_revision("list", CompareOp::Equal, revision)])
///         .and_then([TxnOp::put("list", format!("{value}item;"), None)]);
///     if client.txn(swap).await?.succeeded() {
///         break;
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Txn(pb::TxnRequest);

impl Txn {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds conditions.
    pub fn when(mut self, compares: impl Into<Vec<Compare>>) -> Self {
        let compares = compares.into().into_iter();
        self.0.compare.extend(compares.map(|it| it.0));
        self
    }

    /// Adds operations that run if all conditions hold.
    pub fn and_then(mut self, operations: impl Into<Vec<TxnOp>>) -> Self {
        let operations = operations.into().into_iter();
        self.0.success.extend(operations.map(|it| it.0));
        self
    }

    /// Adds operations that run if any condition fails.
    pub fn or_else(mut self, operations: impl Into<Vec<TxnOp>>) -> Self {
        let operations = operations.into().into_iter();
        self.0.failure.extend(operations.map(|it| it.0));
        self
    }
}

/// A condition of a transaction. A missing key has a version, revisions and lease of zero.
#[derive(Clone, Debug)]
#[must_use]
pub struct Compare(pb::Compare);

impl Compare {
    /// Compares the key's version.
    pub fn version(key: impl Into<Vec<u8>>, op: CompareOp, version: i64) -> Self {
        Self::new(key.into(), op, TargetUnion::Version(version))
    }

    /// Compares the revision that created the key.
    pub fn create_revision(key: impl Into<Vec<u8>>, op: CompareOp, revision: i64) -> Self {
        Self::new(key.into(), op, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision that last changed the key.
    pub fn mod_revision(key: impl Into<Vec<u8>>, op: CompareOp, revision: i64) -> Self {
        Self::new(key.into(), op, TargetUnion::ModRevision(revision))
    }

    /// Compares the key's value. The condition always fails for a missing key.
    pub fn value(key: impl Into<Vec<u8>>, op: CompareOp, value: impl Into<Vec<u8>>) -> Self {
        Self::new(key.into(), op, TargetUnion::Value(value.into().into()))
    }

    /// Compares the ID of the key's lease.
    pub fn lease(key: impl Into<Vec<u8>>, op: CompareOp, lease: i64) -> Self {
        Self::new(key.into(), op, TargetUnion::Lease(lease))
    }

    /// Applies the condition to all keys from the given key up to `end`, which is excluded.
    pub fn with_range(self, end: impl Into<Vec<u8>>) -> Self {
        self.select(KeyRange::Until(end.into()))
    }

    /// Applies the condition to all keys that start with the given key.
    pub fn with_prefix(self) -> Self {
        self.select(KeyRange::Prefix)
    }

    fn select(mut self, range: KeyRange) -> Self {
        (self.0.key, self.0.range_end) = range.bounds(self.0.key.into());
        self
    }

    fn new(key: Vec<u8>, op: CompareOp, operand: TargetUnion) -> Self {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        Self(pb::Compare {
            key: key.into(),
            result: op.into(),
            target: target.into(),
            target_union: Some(operand),
            ..pb::Compare::default()
        })
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
#[must_use]
pub struct TxnOp(pb::RequestOp);

impl TxnOp {
    /// Writes a key.
    pub fn put(
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        options: Option<PutOptions>,
    ) -> Self {
        let request = options.unwrap_or_default().into_request(key, value);
        Self::new(Request::RequestPut(request))
    }

    /// Reads a key or a range of keys.
    pub fn get(key: impl Into<Vec<u8>>, options: Option<GetOptions>) -> Self {
        let request = options.unwrap_or_default().into_request(key);
        Self::new(Request::RequestRange(request))
    }

    /// Deletes a key or a range of keys.
    pub fn delete(key: impl Into<Vec<u8>>, options: Option<DeleteOptions>) -> Self {
        let request = options.unwrap_or_default().into_request(key);
        Self::new(Request::RequestDeleteRange(request))
    }

    /// Runs a nested transaction.
    pub fn txn(txn: Txn) -> Self {
        Self::new(Request::RequestTxn(txn.0))
    }

    fn new(request: Request) -> Self {
        Self(pb::RequestOp {
            request: Some(request),
        })
    }
}

/// The response of [`Client::txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    header: Option<ResponseHeader>,
    succeeded: bool,
    responses: Vec<TxnOpResponse>,
}

impl TxnResponse {
    /// The responding member and its revision.
    pub fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }

    /// Moves [`Self::header`] out of the response.
    pub fn take_header(&mut self) -> Option<ResponseHeader> {
        self.header.take()
    }

    /// Whether all conditions held.
    pub fn succeeded(&self) -> bool {
        self.succeeded
    }

    /// The responses of the operations that ran, in order.
    pub fn op_responses(&self) -> Vec<TxnOpResponse> {
        self.responses.clone()
    }
}

impl From<pb::TxnResponse> for TxnResponse {
    fn from(txn: pb::TxnResponse) -> Self {
        let responses = txn.responses.into_iter().filter_map(|it| it.response);
        let responses = responses.map(|response| match response {
            Response::ResponsePut(put) => TxnOpResponse::Put(put.into()),
            Response::ResponseRange(get) => TxnOpResponse::Get(get.into()),
            Response::ResponseDeleteRange(delete) => TxnOpResponse::Delete(delete.into()),
            Response::ResponseTxn(txn) => TxnOpResponse::Txn(txn.into()),
        });
        Self {
            header: txn.header.map(Into::into),
            succeeded: txn.succeeded,
            responses: responses.collect(),
        }
    }
}

/// The response of one [`TxnOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnOpResponse {
    /// The response of [`TxnOp::put`].
    Put(PutResponse),
    /// The response of [`TxnOp::get`].
    Get(GetResponse),
    /// The response of [`TxnOp::delete`].
    Delete(DeleteResponse),
    /// The response of [`TxnOp::txn`].
    Txn(TxnResponse),
}
