//! The connections of one client, as grpc-go's round-robin balancer keeps them. It checks no
//! health, so a member gets its share of the requests for as long as its connection stays open.

use std::collections::BTreeMap;

use quorate_core::primitives::types::MemberId;

/// grpc-go's first and longest delay between two attempts to connect.
const BACKOFF_NS_MIN: u64 = 1_000_000_000;
const BACKOFF_NS_MAX: u64 = 120 * BACKOFF_NS_MIN;

/// One process of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Server {
    /// The number of the machine, which stands for its address.
    pub(super) endpoint: u64,
    pub(super) member: MemberId,
    pub(super) incarnation: u64,
}

#[derive(Debug)]
pub(super) struct Balancer {
    connections: BTreeMap<u64, Connection>,
    picks: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    Open(Server),
    /// The field is the delay after the next failed attempt.
    Dialing {
        backoff_ns: u64,
    },
}

const CLOSED: Connection = Connection::Dialing {
    backoff_ns: BACKOFF_NS_MIN,
};

impl Balancer {
    /// Creates a balancer without connections, whose rotation starts at `offset`.
    pub(super) fn new(endpoints: &[u64], offset: usize) -> Self {
        Self {
            connections: endpoints.iter().map(|it| (*it, CLOSED)).collect(),
            picks: offset,
        }
    }

    pub(super) fn endpoints(&self) -> Vec<u64> {
        self.connections.keys().copied().collect()
    }

    /// Returns the next server in the rotation.
    pub(super) fn pick(&mut self) -> Option<Server> {
        let open = self.connections.values().filter_map(|it| match it {
            Connection::Open(server) => Some(*server),
            Connection::Dialing { .. } => None,
        });
        let open: Vec<_> = open.collect();
        self.picks += 1;
        Some(open[self.picks.checked_rem(open.len())?])
    }

    pub(super) fn is_connected_to(&self, server: Server) -> bool {
        self.connections.get(&server.endpoint) == Some(&Connection::Open(server))
    }

    pub(super) fn on_connected(&mut self, server: Server) {
        self.connections
            .insert(server.endpoint, Connection::Open(server));
    }

    pub(super) fn on_closed(&mut self, server: Server) {
        self.connections.insert(server.endpoint, CLOSED);
    }

    /// Returns the delay before the next attempt to connect.
    pub(super) fn on_refused(&mut self, endpoint: u64) -> u64 {
        let Some(Connection::Dialing { backoff_ns }) = self.connections.get_mut(&endpoint) else {
            unreachable!("only a closed connection is dialed");
        };
        std::mem::replace(backoff_ns, BACKOFF_NS_MAX.min(*backoff_ns * 8 / 5))
    }
}
