//! The processes of a simulated member and of the gRPC proxy: their flags and main threads.

use std::time::Duration;

use madsim::net::NetSim;
use quorate_server::config::{self, Config};
use quorate_server::simulated;

use crate::disk::Timed;
use crate::features::ROOT_PASSWORD;
use crate::machines::{PROXY_ADDRESS, client_url, peer_url};
use crate::threads;
use crate::world::{self, World};

/// The interval between the progress notifications of an idle watch.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the member that is installed on `machine`, if any, until it exits.
pub(crate) async fn run(machine: usize) {
    if !world::with(|world| world.members[machine].is_installed) {
        return;
    }
    // madsim keeps the sockets of a process open if it exited by itself.
    NetSim::current().reset_node(madsim::plugin::node());
    world::note_on(machine, "starts");
    let (config, inner) = world::with(|world| {
        world.starts[machine] += 1;
        // Each start can be an upgrade or a rollback.
        world.members[machine].is_legacy = world.work.chance(world.features.legacy_ppm);
        world.members[machine].started_at = world.now();
        (configuration(machine, world), world.disks[machine].clone())
    });
    threads::run(async move {
        let result = simulated::run_member(config, Timed::new(machine, inner)).await;
        world::with(|world| world.members[machine].error = result.err().map(|it| it.to_string()));
    })
    .await;
}

/// Runs the gRPC proxy in front of the members at `urls`.
pub(crate) async fn run_proxy(urls: Vec<String>) {
    let flags = [
        format!("--listen-addr={PROXY_ADDRESS}"),
        format!("--endpoints={}", urls.join(",")),
    ];
    let result = quorate_server::proxy::simulate_grpc_proxy(&flags).await;
    world::check("member.exit", Err(format!("the proxy exited: {result:?}")));
}

/// Builds a member's configuration by parsing the flags that a user would pass.
fn configuration(machine: usize, world: &World) -> Config {
    let (options, features, member) = (&world.options, &world.features, &world.members[machine]);
    let initial = (0..options.members).map(|it| format!("m{it}={}", peer_url(it, false)));
    let initial = initial.collect::<Vec<_>>().join(",");
    let policies = features.policies;
    let mut flags = vec![
        format!("--name=m{machine}"),
        format!("--data-dir=/m{machine}"),
        format!("--listen-client-urls={}", client_url(machine)),
        format!("--advertise-client-urls={}", client_url(machine)),
        format!(
            "--listen-peer-urls={},{}",
            peer_url(machine, false),
            peer_url(machine, true)
        ),
        format!("--initial-advertise-peer-urls={}", peer_url(machine, false)),
        format!(
            "--initial-cluster={}",
            member.joins.as_ref().unwrap_or(&initial)
        ),
        format!("--heartbeat-interval={}", options.heartbeat.as_millis()),
        format!("--election-timeout={}", options.election().as_millis()),
        format!("--auto-rejoin={}", features.auto_rejoin),
        format!(
            "--promote-learners-after={:?}",
            policies.promote_learners_after
        ),
        format!(
            "--replace-members-after={:?}",
            policies.replace_members_after
        ),
        format!(
            "--leave-slow-disk-after={:?}",
            policies.leave_slow_disk_after
        ),
        format!("--watch-progress-notify-interval={PROGRESS_INTERVAL:?}"),
        "--bcrypt-cost=4".to_owned(),
    ];
    flags.extend(
        member
            .joins
            .as_ref()
            .map(|_| "--initial-cluster-state=existing".to_owned()),
    );
    flags.extend(
        features
            .backup_failure_ppm
            .map(|_| "--backup-dir=/backups".to_owned()),
    );
    if member.is_legacy {
        flags.push("--adaptive-availability=false".to_owned());
    }
    flags.extend_from_slice(&features.flags);
    let password = ("QUORATE_INITIAL_ROOT_PASSWORD".into(), ROOT_PASSWORD.into());
    let config = config::load(&flags, features.auth.then_some(password).as_slice());
    let mut config = config.expect("the simulator's flags are valid");
    config.tuning = options.tuning;
    config
}
