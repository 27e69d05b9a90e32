//! Starts the clients of a run. All of them leave endpoint choice, retries and login to a client
//! library: the shipped one, or the model of etcd's Go client.

pub(crate) mod acceptance;
mod actor;
mod application;
mod auth;
mod maintenance;
mod noise;
mod patient;
mod probes;
mod services;

use std::sync::Arc;

use quorate_sim_clients::{kv_clients, lease_clients, watchers};

use self::actor::Actor;
use crate::cluster::Cluster;
use crate::features::{Library, Route};
use crate::{operator, process, world};

pub(crate) fn start(cluster: &mut Cluster) {
    let (workload, features) = world::with(|it| (it.options.crowd.clone(), it.features.clone()));
    let shared = || world::with(|world| Arc::new(world.options.crowd.clone()));
    let has_proxy = features.applications.iter().any(|it| it.1 == Route::Proxy);
    if has_proxy {
        add_endless(cluster, |mut it| process::run_proxy(it.urls(None)));
    }
    if features.quota_bytes.is_some() || features.has_small_volumes() {
        add_endless(cluster, maintenance::free_space);
    }
    for (library, route) in features.applications {
        add(cluster, move |it| application::run(it, library, route));
    }
    for mix in workload.callers {
        add_recorded(cluster, move |it| {
            kv_clients::run_kv_client(it.recorder, shared(), it.number, mix)
        });
    }
    for _ in 0..workload.tenants {
        add_recorded(cluster, move |it| {
            lease_clients::run_lease_client(it.recorder, shared(), it.number)
        });
    }
    for work in workload.holders {
        add_recorded(cluster, move |it| {
            lease_clients::run_lock_client(it.recorder, work, it.number)
        });
    }
    for start in workload.watchers {
        add_endless(cluster, move |it| {
            watchers::watch(it.recorder, start, it.number)
        });
    }
    add_endless(cluster, |mut it| operator::run(it.connect(None), it.number));
    if features.probes {
        for member in (0..cluster.members()).map(Some).chain([None]) {
            add(cluster, move |it| probes::read_and_write(it, member));
            add(cluster, move |it| probes::keep_lease(it, member));
        }
        add(cluster, services::run);
        add(cluster, probes::poll_readiness);
    }
    if features.auth {
        add(cluster, auth::run);
    }
    if let Some(interval) = features.checkpoint_every {
        add(cluster, move |it| {
            maintenance::request_checkpoints(it, interval)
        });
    }
    if let Some(interval) = features.download_every {
        add(cluster, move |it| {
            maintenance::download_snapshots(it, interval)
        });
    }
    if features.stalled_client {
        add(cluster, noise::stall);
    }
    if features.stalled_neighbors {
        add(cluster, noise::share_identity);
    }
    if features.noise {
        add(cluster, noise::run);
    }
    if features.probes {
        let members = (0..world::with(|it| it.options.members)).map(Route::Member);
        for route in members.chain(has_proxy.then_some(Route::Proxy)) {
            add(cluster, move |it| patient::run(it, Library::Go, route));
        }
        add(cluster, |it| patient::run(it, Library::Rust, Route::All));
    }
}

/// Adds a client whose calls the contract finds in the history.
fn add_recorded<F: Future<Output = ()> + 'static>(
    cluster: &mut Cluster,
    run: impl Fn(Actor) -> F + Copy + Send + Sync + 'static,
) {
    add(cluster, move |actor| {
        world::with(|world| world.last_calls.insert(actor.number, world.now()));
        run(actor)
    });
}

/// Adds a client that the final checks wait for.
fn add<F: Future<Output = ()> + 'static>(
    cluster: &mut Cluster,
    run: impl Fn(Actor) -> F + Copy + Send + Sync + 'static,
) {
    world::with(|world| world.busy_clients += 1);
    add_endless(cluster, move |actor| async move {
        run(actor).await;
        world::with(|world| world.busy_clients -= 1);
        // Returning would end the machine's other tasks, such as watches.
        std::future::pending().await
    });
}

fn add_endless<F: Future<Output = ()> + 'static>(
    cluster: &mut Cluster,
    run: impl Fn(Actor) -> F + Copy + Send + Sync + 'static,
) {
    let number = (cluster.machines() - cluster.members()) as u64 + 1;
    cluster.add_client(move || async move { Box::pin(run(Actor::new(number))).await });
}
