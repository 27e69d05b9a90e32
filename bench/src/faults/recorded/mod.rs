//! A workload that records its client history, and a checker for linearizability, lost writes and
//! diverged members.
//!
//! ```text
//!   load:      clients ───operations──► client history ─┐
//!   write_log: one watch ──events─────► write history ──┴─► check, with members' final state
//! ```

pub(crate) mod check;
pub(crate) mod load;
pub(crate) mod write_log;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb;

pub(crate) use check::check;
pub(crate) use load::{ClientConfig, HistoryRecorder, client, connect};
pub(crate) use write_log::WriteLog;

/// The writes to the checked keys as a watch reports them, in order: (revision, key, value). A
/// deletion has an empty value.
pub(crate) type WriteHistory = Vec<(i64, String, String)>;

/// Builds a request that watches all checked keys from `revision`.
fn watch_from(revision: i64) -> pb::WatchRequest {
    let keys = load::all_keys();
    let create = pb::WatchCreateRequest {
        key: keys.key.into(),
        range_end: keys.range_end.unwrap_or_default().into(),
        start_revision: revision,
        ..Default::default()
    };
    pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    }
}

/// Converts watch events to [`WriteHistory`] entries.
fn writes_from_events(events: Vec<mvccpb::Event>) -> impl Iterator<Item = (i64, String, String)> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    events
        .into_iter()
        .filter_map(|event| event.kv)
        .map(move |kv| (kv.mod_revision, text(&kv.key), text(&kv.value)))
}
