//! Watch workload. Each client watches one key range across reconnections, and resumes from the
//! compact revision if a compaction cancels its watch.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_sim::case::load::WatchStart;
use quorate_sim::engine::clients::workload::generator::{get_key, numbered_key};
use quorate_sim::runtime::random::Stream;
use tokio::time::{sleep, timeout};

use crate::history::WatchHistory;
use crate::kv_clients::{KEY_SPACE, REGISTERS, RETRY_DELAY};
use crate::recorder::HistoryRecorder;

/// Watches a randomly chosen key range until the task is aborted.
pub async fn watch(recorder: Arc<HistoryRecorder>, start: Option<WatchStart>, number: u64) {
    let mut rng = recorder.stream(number);
    let client = recorder.connect(&mut rng);
    let prefix = *rng.pick(&[REGISTERS, KEY_SPACE.0, KEY_SPACE.0]);
    let mut request = match rng.chance(500_000) {
        true => sample_watch(&mut rng, "\0".into(), "\0".into(), 500_000),
        false => sample_watch(
            &mut rng,
            numbered_key(prefix, 3),
            numbered_key(prefix, 8),
            500_000,
        ),
    };
    request.start_revision =
        choose_start_revision(&recorder, &client, &mut rng, number, start).await;
    run_watch(&recorder, &client, &mut rng, number, request, 50_000).await;
}

/// Returns a watch from "now" with random options. Its client must merge fragments.
pub fn sample_watch(
    rng: &mut Stream,
    key: Bytes,
    range_end: Bytes,
    progress_ppm: u32,
) -> pb::WatchCreateRequest {
    let mut filters = vec![FilterType::Noput as i32, FilterType::Nodelete as i32];
    filters.retain(|_| rng.chance(150_000));
    pb::WatchCreateRequest {
        key,
        range_end,
        filters,
        prev_kv: rng.chance(300_000),
        progress_notify: rng.chance(progress_ppm),
        fragment: rng.chance(500_000),
        ..pb::WatchCreateRequest::default()
    }
}

/// Watches all keys from revision 1. Unlike [`watch`], this client never simulates a slow consumer.
pub async fn watch_everything(recorder: Arc<HistoryRecorder>, number: u64) {
    let mut rng = recorder.stream(number);
    let client = recorder.connect(&mut rng);
    let request = pb::WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: 1,
        ..pb::WatchCreateRequest::default()
    };
    run_watch(&recorder, &client, &mut rng, number, request, 0).await;
}

/// Returns the revision at which a watch starts. `start` selects one of four kinds: revision 1, a
/// past revision, the next revision, or a later one. If `start` is `None`, the kind is chosen at
/// random.
async fn choose_start_revision(
    recorder: &HistoryRecorder,
    client: &Client,
    rng: &mut Stream,
    number: u64,
    start: Option<WatchStart>,
) -> i64 {
    let choices = [
        WatchStart::Beginning,
        WatchStart::Now,
        WatchStart::Past { behind_max: 30 },
        WatchStart::Future {
            ahead_min: 1,
            ahead_max: 60,
        },
    ];
    let start = start.unwrap_or_else(|| *rng.pick(&choices));
    if matches!(start, WatchStart::Beginning | WatchStart::Compacted) {
        return 1;
    }
    // Let the other clients write first, so there are past revisions to watch.
    sleep(Duration::from_millis(rng.between(0, 1_000))).await;
    let newest = loop {
        let invoked = recorder.now_ns();
        match client.range(get_key(REGISTERS.into())).await {
            Ok(response) => break response.header.map_or(1, |header| header.revision),
            Err(error) => recorder.record_failure(number, invoked, &error),
        }
        sleep(RETRY_DELAY).await;
    };
    match start {
        WatchStart::Past { behind_max } => (newest - rng.below(behind_max + 1) as i64).max(1),
        WatchStart::Future {
            ahead_min,
            ahead_max,
        } => newest + rng.between(ahead_min, ahead_max) as i64,
        _ => newest + 1,
    }
}

/// Records the responses of a watch, and recreates the watch when the server cancels it. To
/// simulate a slow consumer, the client sometimes sleeps before it reads a response. `slow_ppm` is
/// the probability of such a sleep, in parts per million.
async fn run_watch(
    recorder: &HistoryRecorder,
    client: &Client,
    rng: &mut Stream,
    number: u64,
    mut request: pb::WatchCreateRequest,
    slow_ppm: u32,
) {
    let index = record_watch(recorder, number, request.clone());
    let mut received_ns = recorder.now_ns();
    loop {
        let mut watches = client.watches().merging_fragments();
        watches.add(request.clone()).await;
        while watches.has_watchers() {
            if recorder.is_running() && rng.chance(slow_ppm) {
                // Simulate a slow consumer.
                sleep(Duration::from_millis(rng.between(1, 1_500))).await;
            }
            let response = match timeout(Duration::from_secs(3), watches.next()).await {
                Err(_) => {
                    recorder.log(&format!(
                        "watcher {number} received nothing for 3 s and requests progress"
                    ));
                    watches.request_progress().await;
                    continue;
                }
                Ok(Err(error)) => {
                    recorder.record_failure(number, received_ns, &error);
                    received_ns = recorder.now_ns();
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Ok(Ok((_, response))) => response,
            };
            received_ns = recorder.now_ns();
            request.start_revision =
                record_response(recorder, index, response, request.start_revision);
        }
    }
}

/// Adds a watch to the history, and returns its position there.
pub fn record_watch(
    recorder: &HistoryRecorder,
    client: u64,
    request: pb::WatchCreateRequest,
) -> usize {
    let watches = &mut recorder.history().watches;
    watches.push(WatchHistory {
        client,
        request,
        responses: Vec::new(),
        reached: 0,
    });
    watches.len() - 1
}

/// Records a watch response, and returns the revision from which to resume if the watch has to be
/// recreated.
pub fn record_response(
    recorder: &HistoryRecorder,
    index: usize,
    response: pb::WatchResponse,
    next: i64,
) -> i64 {
    let now_ns = recorder.now_ns();
    let watch_history = &mut recorder.history().watches[index];
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    let header = response.header.as_ref().map_or(0, |header| header.revision);
    let next = if response.canceled {
        next.max(response.compact_revision)
    } else {
        next.max(last.map_or(header, |kv| kv.mod_revision) + 1)
    };
    watch_history.reached = next - 1;
    watch_history.responses.push((now_ns, response));
    next
}
