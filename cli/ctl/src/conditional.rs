//! Compare-and-swap writes. The console's editor, its import and `undo` write through this module,
//! so none of them overwrites a change that it has not seen.

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::KeyValue;

/// A put or delete that applies only if the key is unchanged since it was read.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) key: Bytes,
    /// The key's `mod_revision` when it was read, or 0 if the key did not exist.
    pub(crate) seen: i64,
    /// The new value, or `None` to delete the key.
    pub(crate) value: Option<Bytes>,
    /// The key's new lease, where 0 means no lease. `None` keeps the lease of an existing key.
    pub(crate) lease: Option<i64>,
}

impl Write {
    /// Returns whether `current`, the key's version if it exists, is the result of this write.
    pub(crate) fn is_applied_to(&self, current: Option<&KeyValue>) -> bool {
        current.map(|kv| (&kv.value, kv.lease)) == self.value.as_ref().zip(self.lease)
    }

    fn comparison(&self) -> pb::Compare {
        pb::Compare {
            target: CompareTarget::Mod.into(),
            key: self.key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.seen)),
            ..pb::Compare::default()
        }
    }

    fn operation(&self) -> pb::RequestOp {
        let key = self.key.clone();
        let request = match self.value.clone() {
            Some(value) => Request::RequestPut(pb::PutRequest {
                key,
                value,
                lease: self.lease.unwrap_or(0),
                ignore_lease: self.lease.is_none(),
                ..pb::PutRequest::default()
            }),
            None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                ..pb::DeleteRangeRequest::default()
            }),
        };
        pb::RequestOp {
            request: Some(request),
        }
    }
}

/// Applies `writes` in one transaction, and returns its revision. Writes nothing and returns `None`
/// if one of the keys has changed.
pub(crate) async fn commit(client: &Client, writes: &[Write]) -> Result<Option<i64>, ClientError> {
    let request = pb::TxnRequest {
        compare: writes.iter().map(Write::comparison).collect(),
        success: writes.iter().map(Write::operation).collect(),
        failure: Vec::new(),
    };
    let response = client.txn(request).await?;
    let revision = response.header.map_or(0, |header| header.revision);
    Ok(response.succeeded.then_some(revision))
}
