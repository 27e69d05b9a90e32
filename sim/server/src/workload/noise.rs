//! A noisy client. The other clients' checks show whether it delays anyone but itself.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_sim_clients::history::{Outcome, Request};
use quorate_sim_clients::kv_clients;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT, get};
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
                .try_send(watch_history())
                .expect("the channel is empty");
            unread.push((sender, timeout(CALL_TIMEOUT, client.watch(receiver)).await));
        }
    }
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

fn watch_history() -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: NOISY_PREFIX.into(),
        range_end: RANGE_END.into(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    pb::WatchRequest { request_union }
}
