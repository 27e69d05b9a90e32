//! Checks that every member reopens its streams to every peer. Raft would hide a missing one until
//! the next election, or by sending each message as a request of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_net::rt::simulated::{self as network, End, Observed};
use quorate_sim::check::Violation;
use quorate_sim::check::client::Condition;
use quorate_sim_clients::convergence::ConvergenceTimeouts;
use quorate_sim_clients::plan::ClusterView as _;
use tokio::time::{Instant, sleep};

use crate::machines::member_at;
use crate::member::Role;
use crate::timeline::Location;
use crate::waits::{self, Wait};
use crate::world::{self, World};

const KINDS: [&str; 2] = ["message", "msgapp"];
/// An idle stream carries three heartbeats in this time.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The addresses of a stream's reader and writer.
type Ends = (SocketAddr, SocketAddr);

#[derive(Debug, Default)]
pub(crate) struct PeerStreams {
    open: BTreeMap<Ends, PeerStream>,
    /// Whether [`check`] has silenced streams, which the fault injector must not reset.
    pub(crate) has_black_holes: bool,
}

#[derive(Debug)]
struct PeerStream {
    kind: &'static str,
    received_at: Option<Duration>,
}

impl PeerStreams {
    pub(crate) fn on_network(&mut self, now: Duration, event: &Observed<'_>) {
        let ends = (event.local, event.peer);
        match event.end {
            End::Sent(bytes) => {
                let path = bytes.strip_prefix(b"GET /raft/stream/").unwrap_or_default();
                if let Some(kind) = KINDS.into_iter().find(|it| path.starts_with(it.as_bytes())) {
                    let received_at = None;
                    self.open.insert(ends, PeerStream { kind, received_at });
                }
            }
            End::Received(_) => {
                if let Some(stream) = self.open.get_mut(&ends) {
                    stream.received_at = Some(now);
                }
            }
            End::Opened | End::Closed => _ = self.open.remove(&ends),
        }
    }

    fn is_live(&self, reader: usize, writer: usize, kind: &str, now: Duration) -> bool {
        self.open.iter().any(|((from, to), stream)| {
            (member_at(from.ip()), member_at(to.ip())) == (Some(reader), Some(writer))
                && stream.kind == kind
                && stream.received_at.is_some_and(|it| now <= it + SILENCE_MAX)
        })
    }
}

/// Waits until data arrives on both streams between any two voters. Some seeds then turn the
/// streams between two followers into black holes, which only the members' own timeouts end.
pub(crate) async fn check(timeouts: &ConvergenceTimeouts) -> Result<(), Violation> {
    until_all_live(timeouts.deadline).await?;
    let Some((ends, limit)) = world::with(choose_black_holes) else {
        return Ok(());
    };
    network::silence(|from, to| ends.contains(&(from, to)));
    sleep(SILENCE_MAX + POLL_INTERVAL).await;
    let result = until_all_live(Instant::now() + limit).await;
    world::with(|world| world.peer_streams.has_black_holes = false);
    result
}

/// Returns the streams between two followers, and the time within which they are replaced.
fn choose_black_holes(world: &mut World) -> Option<(Vec<Ends>, Duration)> {
    let leader = world.leader().filter(|_| world.seed.is_multiple_of(4))?;
    let mut followers = world
        .machines_with(Role::Voter)
        .into_iter()
        .filter(|it| *it != leader);
    let pair = [followers.next()?, followers.next()?];
    let is_in_pair =
        |address: SocketAddr| member_at(address.ip()).is_some_and(|it| pair.contains(&it));
    let ends = world
        .peer_streams
        .open
        .keys()
        .filter(|it| is_in_pair(it.0) && is_in_pair(it.1));
    let ends = ends.copied().collect();
    let read_timeout = waits::request_timeout(world) + 2 * world.options.election();
    world.peer_streams.has_black_holes = true;
    world.count_fault("silent-peer-stream");
    world.hold(
        Condition::MessageLoss,
        world.link(pair[0], pair[1]),
        read_timeout,
    );
    world.note(
        Location::Member(pair[0]),
        format!("its streams with m{} go silent", pair[1]),
    );
    Some((ends, read_timeout))
}

async fn until_all_live(deadline: Instant) -> Result<(), Violation> {
    while let Some(missing) = world::with(|world| first_missing(world)) {
        if Instant::now() >= deadline {
            world::blame(None, Some(Wait::PeerStream));
            return Err(Violation::new(waits::PROPERTY, missing));
        }
        sleep(POLL_INTERVAL).await;
    }
    world::with(|world| world.count(waits::PROPERTY));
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
