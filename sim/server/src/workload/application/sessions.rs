//! An application's sessions: leases that its library keeps alive, and that compete for one lock.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use quorate_client::{Client, Error, Ownership, Session};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::engine::check::client::{Condition, Failure};
use quorate_sim_clients::go::{self, Context};
use quorate_sim_clients::history::{CallResponse, Outcome, Request};
use tokio::time::{sleep, timeout};

use super::{Application, Connection};
use crate::contract::{MONITOR_DELAY, SESSION_EXPIRED};
use crate::wait::Wait;
use crate::workload::actor::{Actor, CALL_TIMEOUT, Deadline, now};
use crate::world::{self, World};

const LOCK: &str = "owner";
const INTERVAL: Duration = Duration::from_millis(300);
const HOLD: Duration = Duration::from_millis(1_500);
const GO_TTL: i64 = 6;

thread_local! {
    /// The latest owner of the lock among the Rust clients.
    static OWNER: RefCell<Weak<Ownership>> = const { RefCell::new(Weak::new()) };
}

pub(super) async fn run(mut actor: Actor, application: Rc<Application>) {
    let mut id = actor.number as i64 * 10_000;
    while actor.pause(INTERVAL).await {
        id += 1;
        match &application.connection {
            Connection::Go(client) => go_session(&mut actor, &application, client, id).await,
            Connection::Rust(client) => {
                rust_session(&mut actor, &application, &client.inner()).await
            }
        }
    }
}

async fn go_session(actor: &mut Actor, application: &Application, client: &go::Client, id: i64) {
    let call = async |actor: &Actor, request| {
        let context = Context::with_timeout(CALL_TIMEOUT);
        Box::pin(application.call(actor, context, CALL_TIMEOUT, request)).await
    };
    let (sent, grant) = (
        now(),
        Request::Grant(pb::LeaseGrantRequest { ttl: GO_TTL, id }),
    );
    if let Outcome::Answered(_) = call(actor, grant).await {
        application.lease.set(Some(id));
        let renewed = Cell::new(sent);
        let work = async {
            let lock = Request::Lock(LockRequest {
                name: LOCK.into(),
                lease: id,
            });
            let (limit, invoked) = (sample_wait(actor), now());
            let compacted = world::with(|it| it.storage.model.compacted());
            let outcome = application
                .record(actor, Context::with_timeout(limit), limit, lock)
                .await;
            if let Outcome::Refused(error) | Outcome::Unknown(error) = &outcome
                && now() < invoked + limit
            {
                check_failed_lock(application, id, (invoked, compacted), error).await;
            }
            if let Outcome::Answered(CallResponse::Lock(lock)) = outcome {
                check_no_owner(application, lock.header.map_or(0, |it| it.revision));
                actor.pause(HOLD).await;
            } else {
                // The session continues without the lock, often for longer than its TTL.
                while actor.rng.chance(900_000) && actor.pause(HOLD / 2).await {}
            }
        };
        tokio::select! {
            biased;
            () = client.keep_alive(id, || renewed.set(now())) => {
                // As on etcd, the stream stays with its member for most of this TTL.
                let (since, caller) = (renewed.get(), application.caller.pinned());
                let cause = |world: &World| caller.cause(world, Failure::Unavailable, since);
                check_loss(application, since, cause, "its renewals ended").await;
            }
            () = work => {}
        }
    }
    call(actor, Request::Revoke(pb::LeaseRevokeRequest { id })).await;
}

/// Checks the `error` of a lock request, given the time and the compact revision at its start.
async fn check_failed_lock(
    application: &Application,
    lease: i64,
    (invoked, compacted): (Duration, i64),
    error: &str,
) {
    let is_true = world::with(|world| {
        let (model, key) = (&world.storage.model, format!("{LOCK}/{lease:x}"));
        Some(match error {
            errors::COMPACTED => model.compacted() > compacted,
            errors::LEASE_NOT_FOUND => model.leases().all(|it| it != lease),
            _ if error.ends_with(SESSION_EXPIRED) => {
                model.keys_at(model.revision()).all(|it| it.key != key)
            }
            _ => return None,
        })
    });
    if let Some(is_true) = is_true {
        let refused =
            || format!("a lock request of {application} at {invoked:.2?} failed with \"{error}\"");
        world::expect("refusal.true", is_true, refused);
    } else if error.ends_with(errors::INVALID_AUTH_TOKEN) {
        application.check_expired_token(invoked, false).await;
    } else {
        sleep(MONITOR_DELAY).await;
        application
            .caller
            .pinned()
            .awaiting(Wait::Lock)
            .check_error("lock", invoked, error);
    }
}

async fn rust_session(actor: &mut Actor, application: &Application, client: &Client) {
    let (ttl, started) = (actor.rng.between(3, 5), now());
    let (caller, session) = (application.caller, Session::new(client, ttl as i64));
    let Some(session) = Deadline::new(caller).expect(Wait::Write, session).await else {
        return;
    };
    application.lease.set(Some(session.lease_id()));
    let loss = match timeout(sample_wait(actor), session.lock(LOCK)).await {
        Ok(Ok(ownership)) => {
            let ownership = Rc::new(ownership);
            check_no_owner(application, i64::MAX);
            OWNER.set(Rc::downgrade(&ownership));
            let work = async { while actor.pause(HOLD).await && actor.rng.chance(500_000) {} };
            tokio::select! {
                biased;
                loss = ownership.lost() => loss,
                () = work => return,
            }
        }
        Ok(Err(Error::SessionLost(loss))) => loss,
        Ok(Err(error)) => {
            sleep(MONITOR_DELAY).await;
            return caller
                .awaiting(Wait::Lock)
                .check_error("lock", started, &error.to_string());
        }
        Err(_) => return,
    };
    let since = now().saturating_sub(Duration::from_secs(ttl)).max(started);
    // The client gives up by its own clock, so a failover can cost it the session.
    let cause = |world: &World| caller.cause(world, Failure::Unavailable, since);
    check_loss(application, since, cause, &loss.to_string()).await;
}

/// Returns how long a waiter stays in the lock's queue.
fn sample_wait(actor: &mut Actor) -> Duration {
    Duration::from_millis(actor.rng.between(100, 5_000))
}

/// Checks that no client that acquired the lock by `revision` still believes that it owns it. The
/// response to a `Lock` RPC can arrive after a later acquisition.
fn check_no_owner(application: &Application, revision: i64) {
    let rival = OWNER.with_borrow(Weak::upgrade).filter(|it| {
        let acquired = it.acquired().header().map_or(0, |it| it.revision());
        acquired <= revision && !it.session().is_lost()
    });
    world::expect("lock.exclusive", rival.is_none(), || {
        format!("{application} acquired a lock that another client still believes to own")
    });
}

/// Checks that a fault after `since` explains the loss of a session.
async fn check_loss(
    application: &Application,
    since: Duration,
    cause: impl Fn(&World) -> Option<Condition>,
    reason: &str,
) {
    sleep(MONITOR_DELAY).await;
    application
        .caller
        .require("majority.lease", world::with(|it| cause(it)), || {
            format!("{application} lost its session after {since:.2?}: {reason}")
        });
}
