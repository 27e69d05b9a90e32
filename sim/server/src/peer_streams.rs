//! Checks that every member reopens its streams to every peer. Raft would hide a missing one until
//! the next election, or by sending each message as a request of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_net::rt::simulated::{End, Observed};
use quorate_sim::check::Violation;
use quorate_sim_clients::convergence::ConvergenceTimeouts;
use tokio::time::{Instant, sleep};

use crate::machines::member_at;
use crate::member::Role;
use crate::waits::{self, Wait};
use crate::world::{self, World};

const KINDS: [&str; 2] = ["message", "msgapp"];
/// An idle stream carries three heartbeats in this time.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The open streams, by the addresses of their reader and writer.
#[derive(Debug, Default)]
pub(crate) struct PeerStreams(BTreeMap<(SocketAddr, SocketAddr), PeerStream>);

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
                    self.0.insert(ends, PeerStream { kind, received_at });
                }
            }
            End::Received(_) => {
                if let Some(stream) = self.0.get_mut(&ends) {
                    stream.received_at = Some(now);
                }
            }
            End::Opened | End::Closed => _ = self.0.remove(&ends),
        }
    }

    fn is_live(&self, reader: usize, writer: usize, kind: &str, now: Duration) -> bool {
        self.0.iter().any(|((from, to), stream)| {
            (member_at(from.ip()), member_at(to.ip())) == (Some(reader), Some(writer))
                && stream.kind == kind
                && stream.received_at.is_some_and(|it| now <= it + SILENCE_MAX)
        })
    }
}

/// Waits until data arrives on both streams between any two voters.
pub(crate) async fn check(timeouts: &ConvergenceTimeouts) -> Result<(), Violation> {
    while let Some(missing) = world::with(|world| first_missing(world)) {
        if Instant::now() >= timeouts.deadline {
            world::blame(None, Some(Wait::PeerStream));
            return Err(Violation::new(waits::PROPERTY, missing));
        }
        sleep(timeouts.rest).await;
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
