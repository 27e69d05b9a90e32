//! An application's watches. They start from "now" throughout the run, and most are quiet, so that
//! faults and compactions hit watches that have never delivered an event.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::{EventType, Update};
use quorate_net::client::Client;
use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::engine::check::client::{Condition, Failure};
use quorate_sim::engine::clients::workload::generator::numbered_key;
use quorate_sim_clients::go::{self, Context, WatchEvent};
use quorate_sim_clients::history::{CallResponse, Request};
use quorate_sim_clients::watchers::{record_response, record_watch, sample_watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{Application, Connection, KEYS};
use crate::contract::MONITOR_DELAY;
use crate::machines::member_with_url;
use crate::workload::actor::{Actor, get, now};
use crate::world;

const WATCHES: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// No client writes this key.
const IDLE_KEY: &str = "idle";

/// One watch, which the application creates again whenever its library gives up.
struct Watch {
    /// The request that continues after the last response.
    request: pb::WatchCreateRequest,
    /// The position in the history, once a member has confirmed the watch.
    position: Option<usize>,
}

pub(super) fn start(actor: Actor, application: &Rc<Application>) {
    let interval = world::with(|world| world.options.safety) / WATCHES;
    for number in 0..WATCHES {
        let (actor, application) = (actor.fork(number.into()), Rc::clone(application));
        spawn_local(async move {
            sleep(interval * number).await;
            match (&application.connection, number) {
                (Connection::Go(client), _) => run_go(actor, &application, client).await,
                (Connection::Rust(client), 0) => run_rust(actor, client, interval).await,
                (Connection::Rust(client), 1) => mirror(actor, client).await,
                (Connection::Rust(_), _) => {}
            }
        });
    }
}

/// Multiplexes all watches on one stream.
async fn run_rust(mut actor: Actor, client: &Client, interval: Duration) {
    let mut stream = client.watches().waiting_for_leader().merging_fragments();
    let (mut watches, mut due) = (BTreeMap::new(), Instant::now());
    loop {
        let received = tokio::select! {
            biased;
            () = sleep_until(due), if watches.len() < WATCHES as usize => {
                let watch = Watch::sample(&mut actor);
                watches.insert(stream.add(watch.request.clone()).await, watch);
                due += interval;
                continue;
            }
            received = stream.next_or_created() => received,
        };
        let (indexes, response) = match received {
            Ok(received) => received,
            Err(error) => {
                let detail = format!("a Rust client's watches did not outlast an outage: {error}");
                return world::check("watch.survives", Err(detail));
            }
        };
        for mut index in indexes {
            let mut watch = watches.remove(&index).expect("the watch was added");
            watch.record(&actor, response.clone());
            if response.canceled {
                index = stream.add(watch.request.clone()).await;
            }
            watches.insert(index, watch);
        }
    }
}

/// Keeps a copy of the applications' keys. Each state enters the history as a serializable read.
async fn mirror(actor: Actor, client: &Client) {
    let (mut updates, mut copy) = (client.inner().list_and_watch("app/"), BTreeMap::new());
    let read = Request::Range(pb::RangeRequest {
        range_end: "app0".into(),
        serializable: true,
        ..get("app/")
    });
    while actor.recorder.is_running() {
        let revision = match updates.message().await {
            Ok(Update::Snapshot { revision, kvs, .. }) => {
                copy = kvs.into_iter().map(|it| (it.key().to_vec(), it)).collect();
                revision
            }
            Ok(Update::Events {
                revision, events, ..
            }) => {
                for event in &events {
                    let kv = event.kv().expect("an event has a key");
                    match event.event_type() {
                        EventType::Delete => copy.remove(kv.key()),
                        _ => copy.insert(kv.key().to_vec(), kv.clone()),
                    };
                }
                revision
            }
            Err(error) => {
                let detail = format!("`list_and_watch` did not outlast an outage: {error}");
                return world::check("watch.survives", Err(detail));
            }
        };
        let state = CallResponse::Range(pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                revision,
                ..Default::default()
            }),
            kvs: copy.values().cloned().map(Into::into).collect(),
            count: copy.len() as i64,
            more: false,
        });
        actor
            .recorder
            .record(actor.number, read.clone(), async { Ok(state) })
            .await;
    }
}

async fn run_go(mut actor: Actor, application: &Application, client: &go::Client) {
    let mut watch = Watch::sample(&mut actor);
    let context = Context {
        deadline: None,
        requires_leader: actor.rng.chance(400_000),
    };
    loop {
        let mut stream = client.watch(context, watch.request.clone());
        // The member that has confirmed the current stream, and when.
        let mut served = None;
        let (mut is_from_now, requested) = (watch.position.is_none(), now());
        loop {
            match stream.next().await {
                // The Go client does not log in again if a watch's token has expired on the way.
                WatchEvent::Response(it)
                    if it.created && it.cancel_reason.ends_with(errors::INVALID_AUTH_TOKEN) =>
                {
                    client.replace_watcher();
                    application
                        .check_expired_token(requested, context.requires_leader)
                        .await;
                    break;
                }
                WatchEvent::Response(response) => {
                    let is_canceled = response.canceled;
                    if response.created {
                        served = stream.url().and_then(member_with_url).map(|it| (it, now()));
                    }
                    watch.record(&actor, response);
                    if is_canceled {
                        let is_current = is_from_now && watch.request.key == IDLE_KEY;
                        let status = Status::out_of_range("it canceled an idle watch");
                        check_end(application, served.filter(|_| is_current), true, &status).await;
                        break;
                    }
                }
                WatchEvent::Interrupted(status, revision) => {
                    is_from_now = revision == 0;
                    watch.rewind(&actor, revision);
                    check_end(application, served.take(), false, &status).await;
                }
                WatchEvent::Closed(status) => {
                    check_end(application, served, context.requires_leader, &status).await;
                    break;
                }
            }
        }
        drop(stream);
        sleep(RETRY_DELAY).await;
    }
}

/// Checks that a member had to end a watch. Even one that the client resumes may be lost to a
/// compaction or a failed login. An outage is a reason only for a watch that `needs_leader`.
async fn check_end(
    application: &Application,
    served: Option<(usize, Duration)>,
    needs_leader: bool,
    status: &Status,
) {
    let Some((machine, created)) = served else {
        return;
    };
    if !go::is_disconnect(status) {
        sleep(MONITOR_DELAY).await;
    }
    let cause = world::with(|world| {
        let (member, caller) = (&world.members[machine], application.caller.through(machine));
        if member.may_exit || member.ready_since.is_none_or(|it| it > created) {
            return Some(Condition::Down);
        }
        let (failure, applies) = match go::is_disconnect(status) {
            true => (Failure::EndedWatch, member.responsive_since > created),
            false => (Failure::Unavailable, needs_leader),
        };
        caller.cause(world, failure, created).filter(|_| applies)
    });
    application.caller.require("watch.survives", cause, || {
        format!(
            "m{machine} ended a watch of {application}: {}",
            status.message()
        )
    });
}

impl Watch {
    fn sample(actor: &mut Actor) -> Self {
        let (key, range_end) = match actor.rng.below(8) {
            0 | 2 => ("app/".into(), "app0"),
            1 => (IDLE_KEY.into(), ""),
            _ => (numbered_key("app/", actor.rng.below(KEYS)), ""),
        };
        let request = sample_watch(&mut actor.rng, key, range_end.into(), 200_000);
        Self {
            request,
            position: None,
        }
    }

    fn record(&mut self, actor: &Actor, response: pb::WatchResponse) {
        if response.created && !response.canceled && self.position.is_some() {
            return;
        }
        let add = || record_watch(&actor.recorder, actor.number, self.request.clone());
        let position = *self.position.get_or_insert_with(add);
        let next = &mut self.request.start_revision;
        *next = record_response(&actor.recorder, position, response, *next);
    }

    /// Records that the Go client resumes a watch from "now" at a `revision` before its start.
    fn rewind(&mut self, actor: &Actor, revision: i64) {
        let mut history = actor.recorder.history();
        let recorded = self.position.map(|it| &mut history.watches[it]);
        if let Some(recorded) = recorded.filter(|it| it.responses.len() == 1) {
            recorded.request.start_revision = revision;
            self.request.start_revision = revision;
        }
    }
}
