//! After the faults, every member must provide every service. Clients with several endpoints would
//! not notice a member that has lost one, and their traffic would hide a missing wakeup.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_sim::engine::check::{Checked, Violation};
use quorate_sim_clients::convergence::{ConvergenceTimeouts, MemberClient};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::actor::{Actor, CALL_TIMEOUT, run_script};
use super::{maintenance, patient, services};
use crate::member::Role;
use crate::process::PROGRESS_INTERVAL;
use crate::wait::Wait;
use crate::world;

/// The workload's clients have lower numbers.
const FIRST_CLIENT: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
enum Service {
    Defragment,
    Snapshot,
    Lease,
    Lock,
    Election,
    CancelWaiter,
    IdleWatch,
}

impl Service {
    fn wait(self) -> Wait {
        match self {
            Self::Defragment => Wait::Checkpoint,
            Self::Snapshot => Wait::Download,
            Self::Lease => Wait::LeaseRequest,
            Self::Lock | Self::CancelWaiter => Wait::Lock,
            Self::Election => Wait::Observation,
            Self::IdleWatch => Wait::PeriodicProgress,
        }
    }
}

pub(crate) async fn check(members: &[MemberClient], timeouts: &ConvergenceTimeouts) -> Checked {
    // A service takes up to ten requests in sequence.
    let limit = CALL_TIMEOUT + 10 * world::with(|it| it.options.write_latency());
    let check_member = async |(number, MemberClient { name, client }): (u64, &MemberClient)| {
        let mut actor = Actor::new(number);
        let (clients, caller) = ([client, client], actor.caller(None));
        for (service, description) in [
            (Service::Defragment, "write a checkpoint"),
            (Service::Snapshot, "serve a snapshot download"),
            (Service::Lease, "grant, query and renew a lease"),
            (Service::Lock, "pass a lock to a waiter"),
            (Service::Election, "report an election's leaders"),
            (
                Service::CancelWaiter,
                "remove a canceled waiter from its queue",
            ),
            (Service::IdleWatch, "notify and cancel an idle watch"),
        ] {
            // A member can still be rejoining, or electing a leader.
            loop {
                let script = request(service, &mut actor, clients);
                let Err(error) =
                    run_script(caller.awaiting(service.wait()), description, limit, script).await
                else {
                    break;
                };
                timeouts.check(|| {
                    caller.awaiting(service.wait()).blame();
                    format!("{name} still cannot {description} after all faults healed: {error}")
                })?;
                sleep(Duration::from_secs(1)).await;
            }
            world::with(|world| world.count("converge.live"));
        }
        Ok::<_, Violation>(())
    };
    try_join_all((FIRST_CLIENT..).zip(members).map(&check_member)).await?;
    let voters = world::with(|it| it.machines_with(Role::Voter));
    for (machine, member) in voters.into_iter().zip(members) {
        let mut actor = Actor::new(FIRST_CLIENT + (members.len() + machine) as u64);
        patient::run_once(&mut actor, machine, &member.client).await;
    }
    Ok(())
}

async fn request(
    service: Service,
    actor: &mut Actor,
    clients: [&Client; 2],
) -> Result<(), ClientError> {
    let client = clients[0];
    match service {
        Service::Defragment => client.defragment().await.map(drop),
        Service::Snapshot => {
            // An abandoned download must not block the next one.
            client.snapshot().await?.message().await?;
            maintenance::download(actor, client).await
        }
        Service::Lease => services::query_lease(actor, clients).await,
        Service::Lock => services::compete(actor, clients, false).await,
        Service::Election => services::observe(actor, clients).await,
        Service::CancelWaiter => services::cancel_waiter(actor, clients).await,
        Service::IdleWatch => watch_idle_key(client).await,
    }
}

/// Waits for a watch's creation, its periodic progress notification, and its cancellation.
async fn watch_idle_key(client: &Client) -> Result<(), ClientError> {
    use pb::watch_request::RequestUnion::{CancelRequest, CreateRequest};
    let (requests, receiver) = mpsc::channel(2);
    let send = |request| {
        // If the stream has ended, the next response reports why.
        let _ = requests.try_send(pb::WatchRequest {
            request_union: Some(request),
        });
    };
    send(CreateRequest(pb::WatchCreateRequest {
        key: "idle".into(),
        progress_notify: true,
        ..Default::default()
    }));
    let mut responses = client.watch(receiver).await?;
    let mut next = async || responses.message().await?.ok_or(ClientError::Deadline);
    let watch_id = next().await?.watch_id;
    timeout(PROGRESS_INTERVAL * 5 / 4, next())
        .await
        .unwrap_or(Err(ClientError::Deadline))?;
    send(CancelRequest(pb::WatchCancelRequest { watch_id }));
    while !next().await?.canceled {}
    Ok(())
}
