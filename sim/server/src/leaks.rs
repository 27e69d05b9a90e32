//! Checks that the members release everything that they held for clients, once those are gone.

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::runtime::Handle;
use quorate_net::rt::simulated as network;
use tokio::time::{Instant, sleep};

use crate::machines::{member_at, member_ip};
use crate::member::Role;
use crate::world::{self, World};

/// Longer than the timeouts of a request and of a peer connection.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn check() {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        sleep(POLL_INTERVAL).await;
        let held = world::with(|world| held(world));
        if held.is_empty() || Instant::now() >= deadline {
            return world::expect("converge.released", held.is_empty(), || {
                format!(
                    "{RELEASE_TIMEOUT:?} after the last client left, members still hold {}",
                    held.join(", ")
                )
            });
        }
    }
}

fn held(world: &World) -> Vec<String> {
    let mut held = Vec::new();
    for machine in world.machines_with(Role::Voter) {
        let usage = world
            .usage
            .get(&machine)
            .into_iter()
            .flat_map(|probe| probe());
        for (resource, amount) in usage.filter(|it| it.1 > 0) {
            held.push(format!("{amount} {resource} on m{machine}"));
        }
        let mut links = network::links();
        links.retain(|(from, to)| [from.ip(), to.ip()].contains(&member_ip(machine)));
        let clients = links.iter().filter(|it| member_at(it.0.ip()).is_none());
        held.extend(clients.map(|it| format!("a connection from {} on m{machine}", it.0)));
        let at_start = &world.members[machine].initial_tasks;
        for (site, count) in count_tasks(machine) {
            // The transport's tasks come and go with its peers and their pooled connections.
            let for_peers = if site.starts_with("net/") {
                links.len()
            } else {
                0
            };
            if count > at_start.get(&site).unwrap_or(&0) + for_peers {
                held.push(format!("{count} tasks from {site} on m{machine}"));
            }
        }
    }
    held
}

/// Records the tasks of a member that has just become ready, which are not leaks.
pub(crate) fn record_initial_tasks(machine: usize) {
    world::with(|world| {
        for (site, count) in count_tasks(machine) {
            let known = world.members[machine]
                .initial_tasks
                .entry(site)
                .or_default();
            *known = count.max(*known);
        }
    });
}

/// Counts the tasks of a member by the source location that spawned them.
fn count_tasks(machine: usize) -> BTreeMap<String, usize> {
    // madsim offers these counts only as a pretty-printed map of maps.
    let text = Handle::current().metrics().num_tasks_by_node_by_spawn();
    let (_, rest) = text
        .split_once(&format!("\"m{machine}\": {{"))
        .expect("madsim lists every machine");
    let entry = |line: &str| {
        let (site, count) = line.trim_matches([' ', '"', ',']).split_once("\": ")?;
        Some((site.to_owned(), count.parse().ok()?))
    };
    rest.lines().skip(1).map_while(entry).collect()
}
