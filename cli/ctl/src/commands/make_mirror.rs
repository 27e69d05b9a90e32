//! The `make-mirror` command, which mirrors keys to another cluster in two phases.
//!
//! First it reads the source's keys in pages, all at one revision, and puts each key in the
//! destination. Then it watches the source from the next revision until it is stopped, and writes
//! the changes of each revision to the destination as one transaction.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_etcd_cli::go::number::parse_bool;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::time::Instant;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, Destination, parse_int_flag};
use crate::range::{continue_after, prefix_range, prefix_request};

/// Number of keys per range request during the initial copy.
const PAGE_KEYS: i64 = 1000;
/// Interval at which the number of mirrored changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Arguments of `make-mirror`.
#[derive(Debug, Args)]
pub(crate) struct MakeMirror {
    /// <destination>
    args: Vec<OsString>,
    /// Key-value prefix to mirror
    #[arg(long, default_value = "")]
    prefix: OsString,
    /// Specify the kv revision to start to mirror
    #[arg(long, default_value = "0", value_parser = parse_int_flag)]
    rev: i64,
    /// Maximum number of operations permitted in a transaction during syncing updates.
    #[arg(long, default_value_t = 128)]
    max_txn_ops: usize,
    /// destination prefix to mirror a prefix to a different prefix in the destination cluster
    #[arg(long, default_value = "")]
    dest_prefix: OsString,
    /// mirror key-values to the root of the destination cluster
    #[arg(long)]
    no_dest_prefix: bool,
    /// Identify secure client using this TLS certificate file for the destination cluster
    #[arg(long, default_value = "")]
    dest_cert: String,
    /// Identify secure client using this TLS key file
    #[arg(long, default_value = "")]
    dest_key: String,
    /// Verify certificates of TLS enabled secure servers using this CA bundle
    #[arg(long, default_value = "")]
    dest_cacert: String,
    /// Disable transport security for client connections
    #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = parse_bool)]
    dest_insecure_transport: bool,
    /// Destination username[:password] for authentication (prompt if password is not supplied)
    #[arg(long, default_value = "")]
    dest_user: String,
    /// Destination password for authentication (if this option is used, --user option shouldn't
    /// include password)
    #[arg(long, default_value = "")]
    dest_password: String,
}

impl MakeMirror {
    /// Mirrors keys until an error occurs.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let [destination] = &self.args[..] else {
            let message = "make-mirror takes one destination argument";
            return Err(Failure::arguments(message));
        };
        if self.no_dest_prefix && !self.dest_prefix.is_empty() {
            return Err(Failure::arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        let destination = Destination {
            endpoint: destination.to_string_lossy().into_owned(),
            cert: self.dest_cert,
            key: self.dest_key,
            cacert: self.dest_cacert,
            insecure_transport: self.dest_insecure_transport,
            user: self.dest_user,
            password: self.dest_password,
        };
        let destination = context.open_destination(destination).await?;
        let source = context.open(CallTimeout::Unlimited).await?;
        let prefix = self.prefix.into_vec();
        let dest_prefix = if self.no_dest_prefix {
            Vec::new()
        } else if self.dest_prefix.is_empty() {
            prefix.clone()
        } else {
            self.dest_prefix.into_vec()
        };
        let mut mirror = Mirror {
            source: source.client,
            destination: destination.holding_writes(),
            prefix,
            dest_prefix,
            max_txn_ops: self.max_txn_ops.max(1),
            mirrored_count: 0,
            next_report: Instant::now() + REPORT_INTERVAL,
        };
        let revision = if self.rev > 1 {
            self.rev - 1
        } else {
            mirror.copy_all().await?
        };
        mirror.follow(revision).await
    }
}

/// The state of a running mirror.
struct Mirror {
    source: Client,
    destination: Client,
    prefix: Vec<u8>,
    /// The prefix that replaces `prefix` in the destination's keys.
    dest_prefix: Vec<u8>,
    /// Maximum number of operations in one destination transaction.
    max_txn_ops: usize,
    /// Number of puts and deletes sent to the destination so far.
    mirrored_count: u64,
    /// The time at which `mirrored_count` is next printed as a progress report.
    next_report: Instant,
}

impl Mirror {
    /// Copies all keys under the prefix from one consistent revision, and returns that revision.
    async fn copy_all(&mut self) -> Result<i64, Failure> {
        let mut request = pb::RangeRequest {
            limit: PAGE_KEYS,
            ..prefix_request(&self.prefix)
        };
        loop {
            let page = self.source.range(request.clone()).await?;
            continue_after(&page, &mut request);
            let is_last = !page.more || page.kvs.is_empty();
            for kv in page.kvs {
                self.apply(vec![put(self.destination_key(&kv.key), kv.value)])
                    .await?;
            }
            if is_last {
                return Ok(request.revision);
            }
        }
    }

    /// Replicates every change after `revision`. The events of one source revision are written as
    /// one destination transaction, or as several if there are more than `max_txn_ops`.
    async fn follow(&mut self, revision: i64) -> Result<(), Failure> {
        let (key, range_end) = prefix_range(self.prefix.clone());
        let source = self
            .source
            .with_endpoints(self.source.endpoints().to_vec())?;
        let mut watches = source.watches().waiting_for_leader();
        watches
            .add(pb::WatchCreateRequest {
                key: key.into(),
                range_end: range_end.into(),
                start_revision: revision + 1,
                ..pb::WatchCreateRequest::default()
            })
            .await;
        loop {
            let response = tokio::select! {
                response = watches.next() => response,
                () = tokio::time::sleep_until(self.next_report) => {
                    self.next_report = Instant::now() + REPORT_INTERVAL;
                    crate::output::write(format!("{}\n", self.mirrored_count))?;
                    continue;
                }
            };
            let (_, response) = response?;
            if response.compact_revision != 0 {
                return Err(Failure::general(errors::COMPACTED));
            }
            if response.canceled {
                return Err(Failure::general(response.cancel_reason));
            }
            let mut operations = Vec::new();
            let mut batch_revision = 0;
            for event in response.events {
                let is_put = event.r#type() == EventType::Put;
                let kv = event.kv.unwrap_or_default();
                if kv.mod_revision != batch_revision || operations.len() == self.max_txn_ops {
                    self.apply(std::mem::take(&mut operations)).await?;
                }
                batch_revision = kv.mod_revision;
                let key = self.destination_key(&kv.key);
                operations.push(if is_put {
                    put(key, kv.value)
                } else {
                    delete(key)
                });
            }
            self.apply(operations).await?;
        }
    }

    fn destination_key(&self, key: &[u8]) -> Bytes {
        [&self.dest_prefix, &key[self.prefix.len()..]]
            .concat()
            .into()
    }

    async fn apply(&mut self, operations: Vec<pb::RequestOp>) -> Result<(), Failure> {
        if operations.is_empty() {
            return Ok(());
        }
        self.mirrored_count += operations.len() as u64;
        let txn = pb::TxnRequest {
            success: operations,
            ..pb::TxnRequest::default()
        };
        // A write with an unknown outcome ends the mirror. If it were repeated, the first copy
        // could still arrive later and overwrite a newer value.
        self.destination.txn(txn).await?;
        Ok(())
    }
}

fn put(key: Bytes, value: Bytes) -> pb::RequestOp {
    let put = pb::PutRequest {
        key,
        value,
        ..pb::PutRequest::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

fn delete(key: Bytes) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest {
        key,
        ..pb::DeleteRangeRequest::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}
