//! Collects the details of a call for etcd's `request stats` line, in case the call is slow.
//!
//! A handler notes them in a thread-local, which holds the call's [`RequestStats`] while the call is
//! polled. Values and credentials must never be noted.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_net::rt::Remote;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use tracing::warn;

use crate::admission::accounting;
use crate::config::duration_text;
use crate::rpc::Rpc;
use crate::telemetry::metrics::Client;

/// Longer keys are truncated, so that a client cannot fill the log.
const KEY_BYTES_MAX: usize = 256;

/// A shared key keeps its whole request in memory, so the keys of larger requests are copied.
const SHARED_REQUEST_BYTES_MAX: usize = 16 << 10;

pub(crate) static NO_KEY: Bytes = Bytes::new();

/// The details of one call.
pub(crate) struct RequestStats {
    remote: Option<Remote>,
    user: Option<Arc<Client>>,
    range: Option<[Bytes; 2]>,
    /// The count and size of each message. As in etcd, -1 means unknown.
    request: (i64, i64),
    response: (i64, i64),
}

thread_local! {
    static CURRENT: RefCell<Option<RequestStats>> = const { RefCell::new(None) };
}

impl RequestStats {
    pub(crate) fn new() -> Self {
        Self {
            remote: accounting::current_remote(),
            user: None,
            range: None,
            request: (-1, -1),
            response: (-1, -1),
        }
    }

    pub(crate) fn log(&self, rpc: Rpc, took: Duration, code: i32) {
        let content = match &self.range {
            None => String::new(),
            Some([key, end]) if end.is_empty() => format!("key:{}", quote(key)),
            Some([key, end]) => format!("key:{} range_end:{}", quote(key), quote(end)),
        };
        warn!(
            "time spent" = duration_text(took),
            remote = self.remote.map(|it| it.to_string()),
            user = self.user.as_ref().map(|it| it.user.as_str()),
            "response type" = rpc.path(),
            "request count" = self.request.0,
            "request size" = self.request.1,
            "response count" = self.response.0,
            "response size" = self.response.1,
            "request content" = content,
            code,
            "request stats"
        );
    }
}

/// Calls `poll`, and adds its notes to `stats`.
pub(crate) fn collect<T>(stats: &mut Option<RequestStats>, poll: impl FnOnce() -> T) -> T {
    CURRENT.with_borrow_mut(|current| std::mem::swap(current, stats));
    let polled = poll();
    CURRENT.with_borrow_mut(|current| std::mem::swap(current, stats));
    polled
}

/// Notes the user that has just been authenticated. Other calls on the connection can differ.
pub(crate) fn note_user() {
    note(|stats| stats.user = accounting::current_client());
}

/// Notes a request's size and key range. As in etcd, `count` is 0 for a range and a delete.
pub(crate) fn note_request(request: &impl Message, count: usize, range: [&Bytes; 2]) {
    let size = request.encoded_len();
    let range = range.map(|key| match size <= SHARED_REQUEST_BYTES_MAX {
        true => key.clone(),
        false => Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX + 1)]),
    });
    note(|stats| (stats.request, stats.range) = ((count as i64, size as i64), Some(range)));
}

pub(crate) fn note_txn(txn: &pb::TxnRequest) {
    let range = main_range(txn).unwrap_or([&NO_KEY; 2]);
    note_request(txn, txn.success.len() + txn.failure.len(), range);
}

/// Notes the number of keys that a request matched, and the size of its response.
pub(crate) fn note_response(count: i64, size: usize) {
    note(|stats| stats.response = (count, size as i64));
}

fn note(change: impl FnOnce(&mut RequestStats)) {
    CURRENT.with_borrow_mut(|current| current.as_mut().map(change));
}

/// Returns the first range of a transaction, as the likeliest cause of delay, or else its first key.
fn main_range(txn: &pb::TxnRequest) -> Option<[&Bytes; 2]> {
    let operations = txn.success.iter().chain(&txn.failure);
    let ranges = operations.filter_map(|operation| match operation.request.as_ref()? {
        Request::RequestRange(it) => Some([&it.key, &it.range_end]),
        Request::RequestDeleteRange(it) => Some([&it.key, &it.range_end]),
        Request::RequestPut(it) => Some([&it.key, &NO_KEY]),
        Request::RequestTxn(nested) => main_range(nested),
    });
    let compared = txn.compare.iter().map(|it| [&it.key, &it.range_end]);
    ranges.chain(compared).min_by_key(|[_, end]| end.is_empty())
}

fn quote(key: &[u8]) -> String {
    let shown = &key[..key.len().min(KEY_BYTES_MAX)];
    let more = if shown.len() < key.len() { "..." } else { "" };
    format!("\"{}\"{more}", shown.escape_ascii())
}
