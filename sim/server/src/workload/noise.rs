//! A greedy client and stalled ones. The other clients' checks show whether they delay anyone.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_client::proto::{Rpc, StreamingRpc};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_sim::engine::check::client::{Condition, Scope};
use quorate_sim_clients::history::Request;
use quorate_sim_clients::{go, kv_clients};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT, Deadline, get, now};
use super::auth;
use super::probes::{revision_of, write_and_watch};
use crate::backups::all_keys;
use crate::contract::latency_beside;
use crate::features::NOISY_PREFIX;
use crate::member::Role;
use crate::timeline::ACTIVITIES_MAX;
use crate::wait::Wait;
use crate::world;

const INTERVAL: Duration = Duration::from_millis(600);
/// The time after which a member ends a stalled download that keeps another waiting.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The kind of call that downloads a snapshot.
const SNAPSHOT: u64 = 2;
const KEYS: u64 = 8;
const VALUE_BYTES: usize = 600;
const UNREAD_WATCHES_MAX: usize = 16;
/// The first key after [`NOISY_PREFIX`].
const RANGE_END: &str = "noisy0";

/// Sends bursts of concurrent writes and lists, and opens watches that it never reads.
pub(super) async fn run(mut actor: Actor) {
    let (client, mut unread) = (actor.connect(None), Vec::new());
    let mut deadline = Deadline::new(actor.caller(None));
    // The requests of a burst can have to take turns.
    deadline.latency_max = CALL_TIMEOUT;
    world::with(|world| world.storage.noisy_client = actor.number);
    while actor.pause(INTERVAL).await {
        let burst = *actor.rng.pick(&[12, 24, 24, 56]);
        let requests: Vec<_> = (0..burst).map(|_| sample_request(&mut actor)).collect();
        deadline.caller.on_burst();
        // The history has one sequential client for each concurrent call.
        let calls = requests.into_iter().zip(actor.number * ACTIVITIES_MAX..);
        let send = |(request, number)| kv_clients::send(&actor.recorder, number, &client, request);
        let calls = calls.map(|it| deadline.expect(Wait::of(&it.0), revision_of(send(it))));
        for _ in join_all(calls).await.iter().flatten() {
            world::with(|world| world.count_fault("noisy request"));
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
        let kind = actor.rng.below(6);
        let call = timeout(INTERVAL, start_call(&client, kind)).await;
        stalled.extend(call.ok().flatten().map(|it| (kind, it)));
        if stalled.iter().any(|it| it.0 == SNAPSHOT) {
            world::with(|it| {
                it.hold(
                    Condition::StalledClient,
                    Scope::Client(it.downloader),
                    SNAPSHOT_STALL_TIMEOUT,
                )
            });
        }
        stalled.retain(|_| actor.rng.chance(950_000));
    }
}

/// Runs three stalled programs and a healthy one, which a member must take for one client. Together,
/// the stalled ones can use up its memory for responses and events.
pub(super) async fn share_identity(mut actor: Actor) {
    let identity = auth::second_root(&mut actor).await;
    while actor.pause(INTERVAL).await {
        let machine = Some(
            *actor
                .rng
                .pick(&world::with(|it| it.machines_with(Role::Voter))),
        );
        let (urls, started) = (actor.urls(machine), now());
        let stalled = [(); 3].map(|()| identity.go_client(&urls, 16));
        let kinds = [actor.rng.below(2), 3];
        let calls = stalled
            .iter()
            .flat_map(|it| kinds.map(|kind| start_call(it, kind)));
        let calls = join_all(calls.map(|it| timeout(INTERVAL, it))).await;
        actor.pause(INTERVAL / 2).await;

        let healthy = identity.client(&urls, CALL_TIMEOUT);
        let mut deadline = Deadline::new(actor.caller(machine));
        deadline.latency_max = latency_beside(true);
        if actor.rng.chance(500_000) {
            deadline.expect(Wait::Read, healthy.range(all_keys())).await;
        } else {
            write_and_watch(&mut actor, &healthy, &mut healthy.watches(), deadline).await;
        }

        let caller = actor.fork(1).caller(machine);
        world::with(|it| {
            it.hold(
                Condition::StalledClient,
                Scope::Client(caller.client),
                INTERVAL,
            )
        });
        for mut call in calls.into_iter().flatten().flatten() {
            if let Some(Err(end)) = call.receive::<pb::SnapshotRequest>().now_or_never() {
                caller.check_error("stalled call", started, end.message());
            }
        }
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
        SNAPSHOT => (pb::SnapshotRequest::PATH, |it| {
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
