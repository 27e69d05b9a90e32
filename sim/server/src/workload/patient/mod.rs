//! Clients without deadlines. They start a wait, leave it open across faults, and then provide what
//! it waits for. A timeout or a retry would hide a lost wakeup.
//!
//! A wait may end with an error. Other clients check whether errors have a cause.

mod calls;
mod leases;
mod queues;
mod watches;

use std::time::Duration;

use futures_util::future::join_all;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_clients::go::{self, Context};
use tokio::time::{sleep, timeout};

use super::actor::{Actor, CALL_TIMEOUT};
use super::services::revoke;
use crate::contract::{Caller, MONITOR_DELAY};
use crate::features::{Library, Route};
use crate::liveness;
use crate::timeline::Location;
use crate::wait::Wait;
use crate::world;

const INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The mean times for which a wait stays open before it can end.
const IDLE_MS: [u64; 4] = [5, 300, 1_500, 3_000];
/// Longer than a script takes during an outage.
const LONG_TTL: i64 = 20;
/// No client grants this lease.
const UNKNOWN_LEASE: i64 = 7;
/// The responses of a script fill this flow-control window several times.
const SMALL_WINDOW_BYTES: u32 = 300;

#[derive(Clone, Copy, Debug)]
enum Script {
    Watch,
    ListAndWatch,
    KeepAlive,
    Queue,
    Observe,
    Call,
    RequireLeader,
}

/// The scripts that create their own reason to wait.
const SERVICES: [Script; 5] = [
    Script::Watch,
    Script::ListAndWatch,
    Script::KeepAlive,
    Script::Queue,
    Script::Observe,
];

/// The state of one script.
struct Patient<'a> {
    actor: &'a mut Actor,
    caller: Caller,
    /// An ordinary client, which makes the changes that the script waits for.
    helper: &'a Client,
    /// The leases to revoke when the script ends.
    leases: Vec<i64>,
}

#[derive(Clone, Copy)]
enum Connection<'a> {
    Go(&'a go::Client),
    Rust(&'a quorate_client::Client),
}

pub(super) async fn run(actor: Actor, library: Library, route: Route) {
    let caller = Caller::new(actor.number, route).using(library);
    let lanes: [&[Script]; 4] = [
        &SERVICES,
        &SERVICES,
        &[Script::Call],
        &[Script::RequireLeader],
    ];
    let repeat = async |(lane, scripts): (u64, &[Script])| {
        let mut actor = actor.fork(lane);
        let helper = actor.connect(None);
        while actor.pause(INTERVAL).await {
            let script = *actor.rng.pick(scripts);
            run_script(&mut actor, caller, &helper, script).await;
        }
    };
    join_all((0..).zip(lanes).map(&repeat)).await;
}

/// Runs each service once on `machine`, when no other traffic can hide a missing wakeup.
pub(super) async fn run_once(actor: &mut Actor, machine: usize, helper: &Client) {
    let caller = actor.caller(Some(machine)).using(Library::Go);
    for script in SERVICES {
        run_script(actor, caller, helper, script).await;
    }
}

async fn run_script(actor: &mut Actor, caller: Caller, helper: &Client, script: Script) {
    let urls = actor.urls_of(caller.route);
    let window_bytes = *actor.rng.pick(&[SMALL_WINDOW_BYTES, go::WINDOW_BYTES]);
    let recorder = actor.recorder.clone();
    let mut patient = Patient {
        actor,
        caller,
        helper,
        leases: Vec::new(),
    };
    match caller.client_library {
        Library::Rust => {
            let client = recorder.client(&urls, CALL_TIMEOUT).inner();
            let client = client.with_timeout(None);
            patient.run(script, Connection::Rust(&client)).await;
        }
        Library::Go => {
            let mut client = recorder.go_client(&urls, window_bytes);
            if patient.actor.rng.chance(600_000) {
                client.pose_as_python();
            }
            let is_connected = || client.connected().next().is_some();
            if timeout(CONNECT_TIMEOUT, until(is_connected)).await.is_ok() {
                // The Go client's reconnect backoff is no fault of the server.
                tokio::select! {
                    biased;
                    _ = patient.run(script, Connection::Go(&client)) => {}
                    () = until(|| !is_connected()) => {}
                }
            }
        }
    }
    join_all(patient.leases.iter().map(|it| revoke(helper, *it))).await;
}

impl Patient<'_> {
    /// Runs a script. Like its steps, it returns `None` if a fault has cut it short.
    async fn run(&mut self, script: Script, connection: Connection<'_>) -> Option<()> {
        use Connection::{Go, Rust};
        match (script, connection) {
            (Script::ListAndWatch, Rust(client)) => Box::pin(self.list_and_watch(client)).await,
            (Script::Watch | Script::ListAndWatch, _) => Box::pin(self.watch(connection)).await,
            (Script::KeepAlive, Go(client)) => Box::pin(self.keep_alive_stream(client)).await,
            (Script::KeepAlive, Rust(client)) => Box::pin(self.session(client)).await,
            (Script::Queue, _) => Box::pin(self.queue(connection)).await,
            (Script::Observe, _) => Box::pin(self.observe(connection)).await,
            (Script::Call, _) => Box::pin(self.calls(connection)).await,
            (Script::RequireLeader, Go(client)) => Box::pin(self.require_leader(client)).await,
            // The Rust client moves such a stream to another member.
            (Script::RequireLeader, Rust(_)) => Some(()),
        }
    }

    async fn wait<T>(&self, wait: Wait, future: impl Future<Output = T>) -> Option<T> {
        self.wait_for_request(wait, world::with(|it| it.now()), Box::pin(future))
            .await
    }

    async fn wait_for_request<T>(
        &self,
        wait: Wait,
        sent_at: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        self.note(format!("starts to wait: {}", wait.name()));
        let output = liveness::until_end_of_request(self.caller, wait, sent_at, future).await?;
        self.note(format!("stops waiting: {}", wait.name()));
        Some(output)
    }

    fn note(&self, description: String) {
        world::with(|it| it.note(Location::Client(self.caller.client), description));
    }

    /// Lets time pass, in which faults can hit the open streams and calls.
    async fn idle(&mut self) {
        let longest = if self.actor.recorder.is_running() {
            IDLE_MS.len()
        } else {
            2
        };
        let mean = Duration::from_millis(*self.actor.rng.pick(&IDLE_MS[..longest]));
        if self.actor.rng.chance(500_000) {
            self.actor.pause(mean).await;
        } else if self.actor.is_disturbed_within(mean).await {
            // The next step then finds the client reconnecting, or the member without a leader.
            let delay = Duration::from_millis(1 << self.actor.rng.below(10));
            self.actor.pause(delay).await;
        }
    }

    /// Opens a stream, which includes a login.
    async fn open(&self, client: &go::Client, context: Context, path: &str) -> Option<go::Call> {
        let opening = Box::pin(client.open_stream(context, path));
        liveness::until_end(self.caller, Wait::Login, opening)
            .await?
            .ok()
    }

    async fn grant(&mut self, ttl: i64) -> Option<pb::LeaseGrantResponse> {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let granted = self.helper.lease_grant(request).await.ok()?;
        self.leases.push(granted.id);
        Some(granted)
    }

    async fn revoke(&mut self, lease: i64) -> Option<()> {
        revoke(self.helper, lease).await.ok()?;
        self.leases.retain(|it| *it != lease);
        self.note(format!("has revoked lease {lease:x}"));
        Some(())
    }
}

/// Completes when `condition` holds.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(MONITOR_DELAY).await;
    }
}
