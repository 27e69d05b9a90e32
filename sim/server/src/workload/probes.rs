//! Checks during faults: the clients of a healthy majority make progress, and keep their leases.
//! Each probe runs once per member, and once more as a client that has all endpoints.

use std::time::Duration;

use quorate_net::client::{Client, ClientError, Watches};
use quorate_proto::etcdserverpb as pb;
use quorate_sim::engine::check::client::Failure;
use quorate_sim_clients::history::{CallResponse, Outcome, Request};
use quorate_sim_clients::kv_clients;
use tokio::time::{sleep, timeout};

use super::actor::{Actor, CALL_TIMEOUT, Deadline, get, now, transaction};
use super::services::revoke;
use crate::contract::MONITOR_DELAY;
use crate::member::Role;
use crate::wait::Wait;
use crate::world;

const INTERVAL: Duration = Duration::from_millis(700);
const LEASE_TTL: i64 = 5;
const KEY: &str = "probe";

/// Reads a key, writes it, and waits for the write's watch event.
pub(super) async fn read_and_write(mut actor: Actor, member: Option<usize>) {
    let (client, deadline) = (actor.connect(member), Deadline::new(actor.caller(member)));
    let mut watches = client.watches();
    while actor.pause_or_burst(INTERVAL).await {
        // A command-line client knows nothing yet about the endpoints.
        let fresh = (member.is_none() && actor.rng.chance(400_000)).then(|| actor.connect(None));
        let client = fresh.as_ref().unwrap_or(&client);
        if actor.rng.chance(200_000) {
            list_members(client, deadline).await;
            continue;
        }
        if actor.rng.chance(600_000) {
            let read = read(client, actor.rng.below(4));
            let read = actor
                .recorder
                .record(actor.number, Request::Range(get(KEY)), read);
            deadline.expect(Wait::Read, revision_of(read)).await;
            continue;
        }
        write_and_watch(&mut actor, client, &mut watches, deadline).await;
    }
}

pub(super) async fn write_and_watch(
    actor: &mut Actor,
    client: &Client,
    watches: &mut Watches<'_>,
    deadline: Deadline,
) {
    let put = Request::Put(actor.put(KEY));
    let put = kv_clients::send(&actor.recorder, actor.number, client, put);
    if let Some(revision) = deadline.expect(Wait::Write, revision_of(put)).await {
        let event = timeout(CALL_TIMEOUT, watch_until(watches, revision));
        deadline.expect(Wait::WatchEvent, event).await;
    }
}

/// Polls `/readyz`, which must pass in a stable majority and fail without a quorum.
pub(super) async fn poll_readiness(mut actor: Actor) {
    while actor.pause(INTERVAL).await {
        let voters = world::with(|it| it.machines_with(Role::Voter));
        let machine = *actor.rng.pick(&voters);
        let (client, invoked) = (actor.connect(Some(machine)), now());
        let probe = async {
            match client.http_get("/readyz").await {
                Ok(report) if report == "ok\n" => Ok(()),
                failure => Err(failure.unwrap_or_else(|it| it.to_string())),
            }
        };
        let passed = Deadline::new(actor.caller(Some(machine)))
            .expect(Wait::Health, probe)
            .await;
        sleep(MONITOR_DELAY).await;
        if let Some(since) =
            world::with(|it| it.members[machine].isolated_since).filter(|it| *it <= invoked)
        {
            world::expect("member.ready", passed.is_none(), || {
                format!("m{machine} passed /readyz, but has had no quorum since {since:.2?}")
            });
        }
    }
}

/// Checks that a linearizable member list has every change that some member had already applied.
async fn list_members(client: &Client, deadline: Deadline) {
    let newest = || {
        world::with(|world| {
            let statuses = world.members.iter().filter_map(|it| it.status.as_ref());
            Some(statuses.max_by_key(|it| it.1.applied)?.1.members.to_vec())
        })
    };
    let before = newest();
    let listed = deadline
        .expect(Wait::Membership, client.member_list(true))
        .await;
    if let Some((listed, expected)) = listed.zip(before.filter(|it| Some(it) == newest().as_ref()))
    {
        world::expect("members.listed", listed.members == expected, || {
            let (caller, listed) = (deadline.caller, &listed.members);
            format!(
                "a linearizable member list of {caller} returned {listed:x?} instead of {expected:x?}"
            )
        });
    }
}

/// Makes a linearizable read through one of the three RPCs that offer it. A transaction
/// reads in either of its branches.
async fn read(client: &Client, rpc: u64) -> Result<CallResponse, ClientError> {
    Ok(CallResponse::Range(match rpc {
        0 => client.range(get(KEY)).await?,
        1 => client.range_stream(get(KEY)).await?,
        _ => {
            let request = pb::request_op::Request::RequestRange(get(KEY));
            let mut txn = client.txn(transaction(request, rpc == 2)).await?;
            match txn.responses.pop().and_then(|it| it.response) {
                Some(pb::response_op::Response::ResponseRange(range)) => pb::RangeResponse {
                    header: txn.header,
                    ..range
                },
                _ => return Ok(CallResponse::Txn(txn)),
            }
        }
    }))
}

pub(super) async fn revision_of(call: impl Future<Output = Outcome>) -> Result<i64, String> {
    match call.await {
        Outcome::Answered(response) => Ok(response.revision()),
        Outcome::NotSent => Err("cannot connect".to_owned()),
        Outcome::Refused(error) | Outcome::Unknown(error) => Err(error),
    }
}

/// Waits until the watch has delivered `revision`, or has been canceled by a compaction.
async fn watch_until(watches: &mut Watches<'_>, revision: i64) {
    if !watches.has_watchers() {
        let request = pb::WatchCreateRequest {
            key: KEY.into(),
            start_revision: revision,
            ..Default::default()
        };
        watches.add(request).await;
    }
    while let Ok((_, response)) = watches.next().await {
        let last = response.events.last().and_then(|it| it.kv.as_ref());
        if response.canceled || last.is_some_and(|it| it.mod_revision >= revision) {
            return;
        }
    }
}

/// Renews a lease, which must outlast a failover.
pub(super) async fn keep_lease(mut actor: Actor, member: Option<usize>) {
    let (client, caller) = (actor.connect(member), actor.caller(member));
    let [write, mut renewal] = [Deadline::new(caller); 2];
    // With auth, a renewal can include a login, which is a proposal.
    renewal.follows_leader = world::with(|world| !world.features.auth);
    while actor.pause(INTERVAL).await {
        let (mut renewed, ttl) = (now(), LEASE_TTL);
        let grant = client.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 });
        let Some(id) = write.expect(Wait::Write, grant).await.map(|it| it.id) else {
            continue;
        };
        while actor.pause_or_burst(INTERVAL).await {
            let sent = now();
            let Some(response) = renewal
                .expect(Wait::LeaseRequest, client.lease_renew(id))
                .await
            else {
                continue;
            };
            let age = now() - renewed;
            let lost = || format!("{caller} lost lease {id:x} of {ttl} s after {age:.2?}");
            let is_due = age.as_secs() >= ttl as u64;
            world::expect("lease.renewal", response.ttl > 0 || is_due, lost);
            if response.ttl <= 0 {
                let cause = world::with(|it| caller.cause(it, Failure::LostLease, renewed));
                caller.require("majority.lease", cause, lost);
                break;
            }
            world::check("majority.lease", Ok(()));
            renewed = sent;
        }
        // The final checks wait until all leases are gone.
        if let Err(error) = revoke(&client, id).await {
            sleep(MONITOR_DELAY).await;
            caller.awaiting(Wait::Write).check_error(
                "lease revocation",
                renewed,
                &error.to_string(),
            );
        }
    }
}
