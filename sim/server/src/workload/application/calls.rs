//! An application's calls. They form an open loop: a call that hangs does not hold back the next.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::proto::Rpc;
use quorate_net::client::ClientError;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::engine::check::client::{Condition, Failure};
use quorate_sim_clients::go::Context;
use quorate_sim_clients::history::{CallResponse, Outcome, Request};
use quorate_sim_clients::requests;
use quorate_sim_clients::workload::RequestMix;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::{Application, Connection};
use crate::contract::{self, BURST, MONITOR_DELAY};
use crate::features::SHORT_TOKEN_TTL;
use crate::machines::member_with_url;
use crate::member::Role;
use crate::wait::Wait;
use crate::workload::actor::{Actor, now};
use crate::world::{self, World};

const INTERVAL: Duration = Duration::from_millis(400);
/// Longer than the server's request timeout, so that the client has time to react to that error.
const LONG_TIMEOUT: Duration = Duration::from_secs(12);

pub(super) async fn run(mut actor: Actor, application: &Rc<Application>) {
    let (latency, mut calls) = (world::with(|it| it.options.write_latency()), Vec::new());
    while actor.recorder.is_running() {
        let is_burst = actor.is_disturbed_within(INTERVAL).await;
        if is_burst {
            application.caller.on_burst();
        }
        for _ in 0..if is_burst { BURST } else { 1 } {
            let request = sample_request(&mut actor, application);
            // The history has one sequential client for each concurrent call.
            let caller = actor.fork(calls.len() as u64);
            calls.push(spawn_local(call(caller, Rc::clone(application), request)));
            actor.pause(2 * latency / BURST).await;
        }
    }
    for call in calls {
        call.await.expect("no call is aborted");
    }
}

fn sample_request(actor: &mut Actor, application: &Application) -> Request {
    let kv = &mut *application.kv.borrow_mut();
    kv.leases = application.lease.get().into_iter().collect();
    match (actor.rng.below(40), application.lease.get()) {
        (0, _) => Request::Compact(pb::CompactionRequest {
            revision: kv.revision_seen,
            physical: false,
        }),
        (1..11, Some(lease)) => Request::KeepAlive(lease),
        _ => requests::sample(kv, RequestMix::balanced(INTERVAL)),
    }
}

/// Returns the election timeouts within which an isolated member must start to divert Go clients.
/// It presumes that older members are up, and then notices only that it has no leader.
fn diversion_timeouts(world: &World) -> u32 {
    let voters = world.machines_with(Role::Voter);
    let older = voters.iter().filter(|it| world.members[**it].is_legacy);
    if 2 * (1 + older.count()) > voters.len() {
        6
    } else {
        3
    }
}

/// Makes one call, with a random timeout.
async fn call(mut actor: Actor, application: Rc<Application>, request: Request) {
    let short = Duration::from_millis(1 << actor.rng.between(2, 9));
    // A caller either has a deadline, which the server knows, or cancels without one.
    let (mut context, limit) = match actor.rng.below(6) {
        0 => (Context::with_timeout(short), short),
        1 => (Context::default(), short),
        2 => (Context::default(), LONG_TIMEOUT),
        _ => (Context::with_timeout(LONG_TIMEOUT), LONG_TIMEOUT),
    };
    context.requires_leader = actor.rng.chance(200_000);
    application.call(&actor, context, limit, request).await;
}

/// Ends a call's share of [`Application::in_flight`], also if a lost session cancels the call.
struct InFlight<'a>(&'a Cell<u32>);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.update(|it| it - 1);
    }
}

impl Application {
    /// Records a call, which must succeed in time unless a condition explains its failure.
    pub(super) async fn call(
        &self,
        actor: &Actor,
        context: Context,
        limit: Duration,
        request: Request,
    ) -> Outcome {
        let can_move = !(context.requires_leader && matches!(request, Request::KeepAlive(_)));
        let (caller, invoked) = (self.caller.awaiting(Wait::of(&request)), now());
        let unavailable = || world::with(|it| self.cause(it, invoked, can_move));
        // The connections can change during the call.
        let initial = unavailable();
        let check = async |error: &str| {
            sleep(MONITOR_DELAY).await;
            if contract::classify(error) != Failure::Unavailable {
                return caller.check_error(format_args!("{request:?}"), invoked, error);
            }
            let cause = initial.or_else(unavailable);
            caller.require("majority.progress", cause, || {
                format!("a call of {self} at {invoked:.2?} failed with \"{error}\": {request:?}")
            });
        };
        let mut outcome = Box::pin(self.record(actor, context, limit, request.clone()));
        let outcome = tokio::select! {
            biased;
            outcome = &mut outcome => outcome,
            () = contract::until_late(invoked, contract::latency_of(&request)) => {
                let cause = || initial.or_else(unavailable);
                let outcome = self.track_lost_write(&request, cause, outcome);
                tokio::join!(check("no response in time"), outcome).1
            }
        };
        // A member reports the end of a short deadline as a timeout of its own.
        match contract::error_of(&outcome) {
            Some(_) if now() >= invoked + limit => {}
            Some(error) => check(error).await,
            None => world::check("majority.progress", Ok(())),
        }
        outcome
    }

    /// Awaits a late call. An older member can lose a write, which then keeps its client's share of
    /// the response memory until it times out.
    async fn track_lost_write(
        &self,
        request: &Request,
        cause: impl Fn() -> Option<Condition>,
        mut outcome: impl Future<Output = Outcome> + Unpin,
    ) -> Outcome {
        let reserves = matches!(
            request,
            Request::Put(_) | Request::Delete(_) | Request::Txn(_)
        );
        let may_be_lost = reserves && world::with(|it| it.features.legacy_ppm > 0);
        loop {
            if may_be_lost && cause().is_some_and(|it| it != Condition::Overload) {
                world::with(|it| it.lost_writes.insert(self.caller.identity(it), it.now()));
            }
            if let Ok(outcome) = timeout(MONITOR_DELAY, &mut outcome).await {
                return outcome;
            }
        }
    }

    /// Makes a call, cancels it after `limit`, and adds it to the history.
    pub(super) async fn record(
        &self,
        actor: &Actor,
        context: Context,
        limit: Duration,
        request: Request,
    ) -> Outcome {
        let sent = timeout(limit, Box::pin(self.send(context, request.clone())));
        let sent = async { sent.await.unwrap_or(Err(ClientError::Deadline)) };
        let recorded = actor.recorder.record(actor.number, request.clone(), sent);
        self.caller.on_call(self.in_flight.get());
        self.in_flight.update(|it| it + 1);
        let _done = InFlight(&self.in_flight);
        let outcome = recorded.await;
        requests::observe(&mut self.kv.borrow_mut(), &request, &outcome);
        outcome
    }

    async fn send(&self, context: Context, request: Request) -> Result<CallResponse, ClientError> {
        Ok(match request {
            Request::Put(it) => CallResponse::Put(self.unary(context, it).await?),
            Request::Delete(it) => CallResponse::Delete(self.unary(context, it).await?),
            Request::Txn(it) => CallResponse::Txn(self.unary(context, it).await?),
            Request::Range(it) => CallResponse::Range(self.unary(context, it).await?),
            Request::Compact(it) => CallResponse::Compact(self.unary(context, it).await?),
            Request::Grant(it) => CallResponse::Grant(self.unary(context, it).await?),
            Request::Revoke(it) => CallResponse::Revoke(self.unary(context, it).await?),
            Request::Lock(it) => CallResponse::Lock(match &self.connection {
                // Every fourth session uses the Lock service, which must exclude a mutex too.
                Connection::Go(client) if it.lease % 4 != 0 => client.lock(context, it).await?,
                _ => self.unary(context, it).await?,
            }),
            Request::Unlock(it) => CallResponse::Unlock(self.unary(context, it).await?),
            Request::KeepAlive(id) => CallResponse::KeepAlive(match &self.connection {
                Connection::Go(client) => client.keep_alive_once(context, id).await?,
                Connection::Rust(client) => client.lease_renew(id).await?.ttl,
            }),
        })
    }

    async fn unary<R: Rpc>(
        &self,
        context: Context,
        request: R,
    ) -> Result<R::Response, ClientError> {
        match &self.connection {
            Connection::Go(client) => client.call(context, request).await,
            Connection::Rust(client) => Ok(client
                .inner()
                .with_timeout(context.remaining())
                .call(request)
                .await?),
        }
    }

    /// Returns why a call from `since` may be unavailable. The Go client rotates over its
    /// connections, so each must lead to a member that serves the call, or that can move it.
    pub(super) fn cause(
        &self,
        world: &World,
        since: Duration,
        can_move: bool,
    ) -> Option<Condition> {
        let common = self.caller.cause(world, Failure::Unavailable, since);
        let (Connection::Go(client), None) = (&self.connection, common) else {
            return common;
        };
        let mut has_server = false;
        for machine in client.connected().map(member_with_url) {
            let (member, caller) = (&world.members[machine?], self.caller.through(machine?));
            let cause = caller.cause(world, Failure::Unavailable, since);
            let diverts = can_move && !member.is_legacy && member.role == Role::Voter;
            let delay = diversion_timeouts(world) * world.options.election();
            let is_due = |it: Duration| it.max(member.responsive_since) + delay <= since;
            if cause.is_some() && !(diverts && member.isolated_since.is_some_and(is_due)) {
                return cause;
            }
            has_server |= cause.is_none();
        }
        let cause_of_backoff = |(url, elapsed)| {
            let caller = match member_with_url(url) {
                Some(machine) if world.members[machine].role != Role::Voter => return None,
                Some(machine) => self.caller.through(machine),
                None => self.caller,
            };
            caller.cause(
                world,
                Failure::Unavailable,
                world.now().saturating_sub(elapsed),
            )
        };
        client
            .disconnected()
            .find_map(cause_of_backoff)
            .filter(|_| !has_server)
    }

    /// Checks that a Go watch from `since` had a reason to be rejected for its token. The client
    /// logs in only when it opens a stream, and the stream's later watches reuse that token.
    pub(super) async fn check_expired_token(&self, mut since: Duration, requires_leader: bool) {
        if let Connection::Go(client) = &self.connection {
            since = since.min(now().saturating_sub(client.watch_token_age(requires_leader)));
        }
        sleep(MONITOR_DELAY).await;
        let cause = world::with(|world| {
            let can_expire = world.features.flags.iter().any(|it| it == SHORT_TOKEN_TTL);
            let outage = self
                .caller
                .pinned()
                .cause(world, Failure::Unavailable, since);
            outage.or(can_expire.then_some(Condition::OutdatedToken))
        });
        self.caller.require("watch.survives", cause, || {
            format!("a member rejected the token of a watch of {self} from {since:.2?}")
        });
    }
}
