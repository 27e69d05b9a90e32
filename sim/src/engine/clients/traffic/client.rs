//! The state of an open-loop client, and the messages between it and a member.

use quorate_core::primitives::error::{Code, RequestError};
use quorate_core::protocol::interface::Response;

use super::balancer::{Balancer, Server};
use crate::case::deployment::Traffic;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::runtime::random::Stream;

pub(super) struct Client {
    pub(super) settings: Traffic,
    pub(super) stream: Stream,
    pub(super) balancer: Balancer,
    /// Only a client that keeps a lease alive uses this.
    pub(super) lease: Lease,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Lease {
    Wanted,
    Held {
        /// The time from which the client sends renewals.
        due_ns: u64,
        /// The time at which the client gives the lease up.
        expiry_ns: u64,
        /// The server of the keep-alive stream, which stays the same until the stream ends.
        server: Option<Server>,
    },
    Lost,
}

/// A put or a get, from the application's call until its result.
pub(super) struct Request {
    pub(super) client: usize,
    pub(super) call: Call,
    pub(super) attempts: usize,
}

/// One call that a client has sent to one server.
pub(super) struct Attempt {
    pub(super) client: usize,
    /// The number of the request, or `None` for a call on a lease.
    pub(super) request: Option<u64>,
    pub(super) call: Call,
    pub(super) server: Server,
    /// Whether the server has the call, and has not responded yet.
    pub(super) is_pending: bool,
}

/// The result of an [`Attempt`], as its client sees it.
#[derive(Debug)]
pub(crate) enum Outcome {
    Served(Response),
    /// The server certainly did not execute the call, so even a write is sent again.
    Unprocessed,
    /// The server may have executed the call, so only a read is sent again.
    Unavailable,
    Rejected(RequestError),
}

impl From<&Reply> for Outcome {
    fn from(reply: &Reply) -> Self {
        match reply {
            Ok(response) => Self::Served(response.clone()),
            Err(error) if error.code() == Code::Unavailable => Self::Unavailable,
            Err(error) => Self::Rejected(error.clone()),
        }
    }
}
