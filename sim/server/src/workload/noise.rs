//! A greedy client and a stalled one. The other clients' checks show whether they delay anyone.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::proto::{Rpc, StreamingRpc};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_sim_clients::history::{Outcome, Request};
use quorate_sim_clients::{go, kv_clients};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT, get};
use crate::backups::all_keys;
use crate::features::NOISY_PREFIX;
use crate::world;

const INTERVAL: Duration = Duration::from_millis(600);
const BURST: u64 = 24;
const KEYS: u64 = 8;
const VALUE_BYTES: usize = 600;
const UNREAD_WATCHES_MAX: usize = 16;
/// The first key after [`NOISY_PREFIX`].
const RANGE_END: &str = "noisy0";

/// Sends bursts of concurrent writes and lists, and opens watches that it never reads.
pub(super) async fn run(mut actor: Actor) {
    let (client, mut unread) = (actor.connect(None), Vec::new());
    while actor.pause(INTERVAL).await {
        let requests: Vec<_> = (0..BURST).map(|_| sample_request(&mut actor)).collect();
        // The history has one sequential client for each concurrent call.
        let calls = requests.into_iter().zip(actor.number * 1_000..);
        let send = |(request, number)| kv_clients::send(&actor.recorder, number, &client, request);
        for outcome in join_all(calls.map(send)).await {
            world::with(|world| match outcome {
                Outcome::Answered(_) => world.count_fault("noisy request"),
                Outcome::Unknown(error) if error.ends_with("database space exceeded") => {
                    world.count_fault("prefix over its quota");
                }
                _ => {}
            });
        }
        if unread.len() < UNREAD_WATCHES_MAX {
            let (sender, receiver) = mpsc::channel(1);
            sender
                .try_send(watch(NOISY_PREFIX, RANGE_END, 1))
                .expect("the channel is empty");
            unread.push((sender, timeout(CALL_TIMEOUT, client.watch(receiver)).await));
        }
    }
}

/// Starts calls that it neither finishes nor reads, and cancels some of them later.
pub(super) async fn stall(mut actor: Actor) {
    // Simulated members hold little data, so only a small window causes backpressure.
    let (urls, window_bytes) = (actor.urls(None), *actor.rng.pick(&[300, 4096]));
    let (client, mut stalled) = (actor.recorder.go_client(&urls, window_bytes), Vec::new());
    while actor.pause(INTERVAL / 2).await {
        let call = timeout(INTERVAL, start_call(&client, actor.rng.below(6))).await;
        stalled.extend(call.ok().flatten());
        stalled.retain(|_| actor.rng.chance(950_000));
    }
}

async fn start_call(client: &go::Client, kind: u64) -> Option<go::Call> {
    let (path, send): (_, fn(&mut go::Call)) = match kind {
        0 => (<pb::RangeRequest as Rpc>::PATH, |it| {
            it.send(&all_keys(), true)
        }),
        1 => (<pb::RangeRequest as StreamingRpc>::PATH, |it| {
            it.send(&all_keys(), true)
        }),
        2 => (pb::SnapshotRequest::PATH, |it| {
            it.send(&pb::SnapshotRequest {}, true)
        }),
        3 => (go::WATCH_PATH, |it| it.send(&watch("\0", "\0", 0), false)),
        4 => (go::KEEP_ALIVE_PATH, |it| {
            (1..20).for_each(|id| it.send(&pb::LeaseKeepAliveRequest { id }, false))
        }),
        _ => (pb::PutRequest::PATH, |_| ()),
    };
    let mut call = client
        .open_stream(go::Context::default(), path)
        .await
        .ok()?;
    send(&mut call);
    world::with(|world| world.count_fault("stalled call"));
    Some(call)
}

fn sample_request(actor: &mut Actor) -> Request {
    if actor.rng.chance(400_000) {
        return Request::Range(pb::RangeRequest {
            range_end: RANGE_END.into(),
            ..get(NOISY_PREFIX)
        });
    }
    Request::Put(pb::PutRequest {
        key: format!("{NOISY_PREFIX}{}", actor.rng.below(KEYS)).into(),
        value: format!("{:VALUE_BYTES$}", actor.unique()).into(),
        prev_kv: true,
        ..Default::default()
    })
}

fn watch(key: &'static str, range_end: &'static str, start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    pb::WatchRequest { request_union }
}
