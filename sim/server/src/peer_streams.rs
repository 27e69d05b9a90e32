//! Tracks the members' Raft streams, from the bytes on their sockets.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_net::rt::simulated::{End, Observed};

use crate::machines::member_at;

pub(crate) const KINDS: [&str; 2] = ["message", "msgapp"];
/// An idle stream carries three heartbeats in this time.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The addresses of a stream's reader and writer.
pub(crate) type Ends = (SocketAddr, SocketAddr);

#[derive(Debug, Default)]
pub(crate) struct PeerStreams {
    open: BTreeMap<Ends, PeerStream>,
    /// Whether a check has silenced streams, which the fault injector must not reset.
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

    /// Returns the open streams between two members, in both directions.
    pub(crate) fn between(&self, pair: [usize; 2]) -> Vec<Ends> {
        let is_in_pair =
            |address: SocketAddr| member_at(address.ip()).is_some_and(|it| pair.contains(&it));
        let ends = self.open.keys().copied();
        ends.filter(|it| is_in_pair(it.0) && is_in_pair(it.1))
            .collect()
    }

    pub(crate) fn is_live(&self, reader: usize, writer: usize, kind: &str, now: Duration) -> bool {
        self.open.iter().any(|((from, to), stream)| {
            (member_at(from.ip()), member_at(to.ip())) == (Some(reader), Some(writer))
                && stream.kind == kind
                && stream.received_at.is_some_and(|it| now <= it + SILENCE_MAX)
        })
    }
}
