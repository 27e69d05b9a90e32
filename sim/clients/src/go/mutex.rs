//! The Go client's `concurrency.Mutex`, which queues with a transaction and waits with watches.

use bytes::Bytes;
use quorate_net::client::ClientError;
use quorate_proto::etcdserverpb::range_request::SortOrder;
use quorate_proto::etcdserverpb::response_op::Response::ResponseRange;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::v3lockpb::{LockRequest, LockResponse};
use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::engine::clients::workload::generator::{contenders, get_key, lock_txn, put_key};
use tokio::sync::oneshot;
use tonic::Status;

use super::{Client, Context, WatchEvent};

impl Client {
    /// Acquires a lock without the Lock service, but with the same keys.
    pub async fn lock(
        &self,
        context: Context,
        LockRequest { name, lease }: LockRequest,
    ) -> Result<LockResponse, ClientError> {
        let prefix = Bytes::from([&name, &b"/"[..]].concat());
        let key = Bytes::from([&prefix, format!("{lease:x}").as_bytes()].concat());
        let txn = lock_txn(prefix.clone(), put_key(key.clone(), "", lease));
        let queued = self.call(context, txn).await?;
        let created = |index: usize| match queued.responses.get(index)?.response.as_ref()? {
            ResponseRange(range) => Some(range.kvs.first()?.create_revision),
            _ => None,
        };
        let mut header = queued.header;
        let own = created(0).unwrap_or(header.map_or(0, |it| it.revision));
        if created(1).is_some_and(|owner| owner != own) {
            let keep = self.delete_on_drop(key.clone());
            context
                .run(self.wait_for_older(context, prefix, own))
                .await?;
            let read = self.call(context, get_key(key.clone())).await?;
            let _ = keep.send(());
            header = read.header;
            if read.kvs.is_empty() {
                return Err(Status::unknown("mutex: session is expired").into());
            }
        }
        Ok(LockResponse { header, key })
    }

    /// Waits until the keys that were created before revision `own` are gone, the newest first.
    async fn wait_for_older(
        &self,
        context: Context,
        prefix: Bytes,
        own: i64,
    ) -> Result<(), Status> {
        let mut newest = contenders(prefix, SortOrder::Descend);
        newest.limit = 1;
        newest.max_create_revision = own - 1;
        loop {
            let read = self.call_with_retries(context, &newest).await?;
            let Some(older) = read.kvs.first() else {
                return Ok(());
            };
            let request = pb::WatchCreateRequest {
                key: older.key.clone(),
                start_revision: read.header.map_or(0, |it| it.revision),
                ..Default::default()
            };
            let (mut watch, mut is_deleted) = (self.watch(context, request), false);
            while !is_deleted {
                match watch.next().await {
                    WatchEvent::Response(it) if it.compact_revision != 0 => {
                        return Err(Status::out_of_range(errors::COMPACTED));
                    }
                    WatchEvent::Response(it) if it.canceled => {
                        return Err(Status::unknown(it.cancel_reason));
                    }
                    WatchEvent::Response(it) => {
                        is_deleted = it.events.iter().any(|it| it.r#type() == EventType::Delete)
                    }
                    WatchEvent::Interrupted(..) => {}
                    WatchEvent::Closed(status) => return Err(status),
                }
            }
        }
    }

    /// Deletes `key` if the returned sender is dropped unused: the wait has failed or was canceled.
    fn delete_on_drop(&self, key: Bytes) -> oneshot::Sender<()> {
        let (client, (sender, kept)) = (self.for_task(), oneshot::channel());
        let delete = pb::DeleteRangeRequest {
            key,
            ..Default::default()
        };
        self.background().tasks.spawn(async move {
            if kept.await.is_err() {
                // After a failure, the key remains until its lease is gone.
                let _ = client.call(Context::default(), delete).await;
            }
        });
        sender
    }
}
