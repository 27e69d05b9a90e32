//! Checks that every member reopens its streams to every peer. A missing stream can go unnoticed
//! until the next election, or because messages fall back to individual requests.

use std::time::Duration;

use quorate_net::peer::limits::IO_TIMEOUT;
use quorate_net::rt::simulated as network;
use quorate_sim::engine::check::client::Condition;
use quorate_sim::engine::check::{Checked, Violation};
use quorate_sim_clients::convergence::ConvergenceTimeouts;
use quorate_sim_clients::plan::ClusterView as _;
use tokio::time::{Instant, sleep};

use crate::liveness;
use crate::member::Role;
use crate::peer_streams::{Ends, KINDS, SILENCE_MAX};
use crate::timeline::Location;
use crate::wait::Wait;
use crate::world::{self, World};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until data arrives on both streams between any two voters. Some seeds then turn the
/// streams between two followers into black holes, which only the members' own timeouts end.
pub(crate) async fn check(timeouts: &ConvergenceTimeouts) -> Checked {
    until_all_live(timeouts.deadline).await?;
    let Some((ends, limit)) = world::with(register_black_holes) else {
        return Ok(());
    };
    network::silence(|from, to| ends.contains(&(from, to)));
    sleep(SILENCE_MAX + POLL_INTERVAL).await;
    let result = until_all_live(Instant::now() + limit).await;
    world::with(|world| world.peer_streams.has_black_holes = false);
    result
}

/// Returns the streams between two followers, and the time within which they are replaced.
fn register_black_holes(world: &mut World) -> Option<(Vec<Ends>, Duration)> {
    let leader = world.leader().filter(|_| world.seed.is_multiple_of(4))?;
    let mut followers = world
        .machines_with(Role::Voter)
        .into_iter()
        .filter(|it| *it != leader);
    let pair = [followers.next()?, followers.next()?];
    let ends = world.peer_streams.between(pair);
    world.peer_streams.has_black_holes = true;
    world.count_fault("silent-peer-stream");
    world.hold(
        Condition::MessageLoss,
        world.link(pair[0], pair[1]),
        IO_TIMEOUT,
    );
    world.note(
        Location::Member(pair[0]),
        format!("its streams with m{} go silent", pair[1]),
    );
    Some((ends, IO_TIMEOUT))
}

async fn until_all_live(deadline: Instant) -> Checked {
    while let Some(missing) = world::with(|world| first_missing(world)) {
        if Instant::now() >= deadline {
            world::blame(Wait::PeerStream);
            return Err(Violation::new(liveness::PROPERTY, missing));
        }
        sleep(POLL_INTERVAL).await;
    }
    world::with(|world| world.count(liveness::PROPERTY));
    Ok(())
}

fn first_missing(world: &World) -> Option<String> {
    let (voters, now) = (world.machines_with(Role::Voter), world.now());
    for &reader in &voters {
        for &writer in voters.iter().filter(|it| **it != reader) {
            let is_missing = |kind: &&str| !world.peer_streams.is_live(reader, writer, kind, now);
            if let Some(kind) = KINDS.into_iter().find(is_missing) {
                return Some(format!(
                    "m{reader} still has no working \"{kind}\" stream from m{writer} at {now:.2?}, \
                     after all faults healed"
                ));
            }
        }
    }
    None
}
