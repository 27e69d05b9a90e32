//! Write path of the reference model. A transaction that changes anything creates exactly one
//! revision.

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::mvccpb::KeyValue;

use super::{Change, Model, branch, header};

/// The operations that a transaction will execute. All comparisons, including nested ones, are
/// evaluated before the first operation runs.
pub(super) struct TxnPlan<'a> {
    succeeded: bool,
    operations: Vec<Operation<'a>>,
}

enum Operation<'a> {
    Plain(&'a Request),
    Nested(TxnPlan<'a>),
}

/// A write transaction in progress. All of its changes share one revision.
pub(super) struct WriteTxn<'a> {
    model: &'a mut Model,
    base_revision: i64,
    changed: bool,
}

impl Model {
    /// Runs `change` as one write transaction, and advances the revision if it changed anything.
    pub(super) fn write<T>(&mut self, change: impl FnOnce(&mut WriteTxn<'_>) -> T) -> T {
        let base_revision = self.revision;
        let mut write = WriteTxn {
            base_revision,
            changed: false,
            model: self,
        };
        let result = change(&mut write);
        if write.changed {
            self.revision = base_revision + 1;
        }
        result
    }

    pub(super) fn check_put(&self, put: &pb::PutRequest) -> Result<(), RequestError> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(RequestError::LeaseNotFound);
        }
        let needs_existing_key = put.ignore_value || put.ignore_lease;
        if needs_existing_key && self.get(&put.key, self.revision).is_none() {
            return Err(RequestError::KeyNotFound);
        }
        Ok(())
    }

    pub(super) fn plan_txn<'a>(&self, txn: &'a pb::TxnRequest) -> TxnPlan<'a> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let operations = branch(txn, succeeded).map(|request| match request {
            Request::RequestTxn(nested) => Operation::Nested(self.plan_txn(nested)),
            plain => Operation::Plain(plain),
        });
        TxnPlan {
            succeeded,
            operations: operations.collect(),
        }
    }

    /// Validates every operation before any of them runs, so that a rejected transaction has no
    /// effect.
    pub(super) fn check_plan(&self, plan: &TxnPlan<'_>) -> Result<(), RequestError> {
        for operation in &plan.operations {
            match operation {
                Operation::Nested(plan) => self.check_plan(plan)?,
                Operation::Plain(Request::RequestPut(put)) => self.check_put(put)?,
                Operation::Plain(Request::RequestRange(range)) => {
                    self.range(range, self.revision, self.compacted)?;
                }
                Operation::Plain(_) => {}
            }
        }
        Ok(())
    }
}

impl WriteTxn<'_> {
    /// Returns the revision that reads inside the transaction see, which includes its own changes.
    fn revision(&self) -> i64 {
        self.base_revision + i64::from(self.changed)
    }

    pub(super) fn put(&mut self, put: &pb::PutRequest) -> pb::PutResponse {
        let previous = self.model.get(&put.key, self.revision()).cloned();
        let old = previous.clone().unwrap_or_default();
        let revision = self.begin_revision();
        let mut kv = KeyValue {
            key: put.key.clone(),
            create_revision: previous.as_ref().map_or(revision, |it| it.create_revision),
            mod_revision: revision,
            version: old.version + 1,
            value: put.value.clone(),
            lease: put.lease,
        };
        if put.ignore_value {
            kv.value = old.value;
        }
        if put.ignore_lease {
            kv.lease = old.lease;
        }
        self.detach(old.lease, &put.key);
        if let Some(keys) = self.model.leases.get_mut(&kv.lease) {
            keys.insert(put.key.clone());
        }
        self.record_change(Change {
            kv,
            deleted: false,
            before: previous.clone(),
        });
        pb::PutResponse {
            header: Some(header(revision)),
            prev_kv: previous.filter(|_| put.prev_kv),
        }
    }

    pub(super) fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let range = pb::RangeRequest {
            key: delete.key.clone(),
            range_end: delete.range_end.clone(),
            ..pb::RangeRequest::default()
        };
        let found = self.range(&range).kvs;
        for kv in &found {
            self.delete_key(&kv.key);
        }
        pb::DeleteRangeResponse {
            header: Some(header(self.revision())),
            deleted: found.len() as i64,
            prev_kvs: if delete.prev_kv { found } else { Vec::new() },
        }
    }

    pub(super) fn delete_key(&mut self, key: &Bytes) {
        let Some(before) = self.model.get(key, self.revision()).cloned() else {
            return;
        };
        let mod_revision = self.begin_revision();
        self.detach(before.lease, key);
        let kv = KeyValue {
            key: key.clone(),
            mod_revision,
            ..KeyValue::default()
        };
        self.record_change(Change {
            kv,
            deleted: true,
            before: Some(before),
        });
    }

    pub(super) fn txn(&mut self, plan: &TxnPlan<'_>) -> pb::TxnResponse {
        let mut responses = Vec::new();
        for operation in &plan.operations {
            let response = match operation {
                Operation::Nested(plan) => Response::ResponseTxn(self.txn(plan)),
                Operation::Plain(Request::RequestPut(put)) => Response::ResponsePut(self.put(put)),
                Operation::Plain(Request::RequestDeleteRange(delete)) => {
                    Response::ResponseDeleteRange(self.delete(delete))
                }
                Operation::Plain(Request::RequestRange(range)) => {
                    Response::ResponseRange(self.range(range))
                }
                Operation::Plain(Request::RequestTxn(_)) => {
                    unreachable!("nested transactions are planned as Operation::Nested")
                }
            };
            responses.push(pb::ResponseOp {
                response: Some(response),
            });
        }
        pb::TxnResponse {
            // As in etcd, the header of a nested transaction has no revision. For the outermost
            // transaction, the caller replaces this header.
            header: Some(header(0)),
            succeeded: plan.succeeded,
            responses,
        }
    }

    fn range(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let model = &self.model;
        let response = model.range(request, self.revision(), model.compacted);
        response.expect("the range was validated before the first write")
    }

    /// Returns the revision that this transaction creates. The first call also marks the
    /// transaction as having changed the store.
    fn begin_revision(&mut self) -> i64 {
        if !self.changed {
            self.changed = true;
            self.model.revision_offsets.push(self.model.changes.len());
        }
        self.base_revision + 1
    }

    fn detach(&mut self, lease: i64, key: &Bytes) {
        if let Some(keys) = self.model.leases.get_mut(&lease) {
            keys.remove(key);
        }
    }

    fn record_change(&mut self, change: Change) {
        let versions = self.model.keys.entry(change.kv.key.clone()).or_default();
        versions.push(change.clone());
        self.model.changes.push(change);
    }
}
