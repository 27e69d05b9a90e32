//! The events of the open-loop traffic, and the frames on its connections. A `usize` is the index
//! of a client, and a `u64` comes from the sequence of `OpenLoop`.

use quorate_core::primitives::error::Code;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;

use super::Server;
use super::connections::Dial;
use crate::engine::clients::workload::call::Reply;

/// An event at a client.
#[derive(Debug)]
pub(crate) enum TrafficEvent {
    /// The client sends its next put or get, or requests its lease.
    NextRequest(usize),
    Retry(u64),
    Deadline(u64),
    /// The client replaces its keep-alive stream.
    OpenStream(usize),
    SendRenewal {
        client: usize,
        stream: u64,
    },
    CheckExpiry(usize),
    /// An attempt to connect takes its next step.
    Dials(Dial),
    Connected(usize, Server),
    /// A retransmission or a ping may be due on the connection.
    Timer(u64),
    Receives(u64, ToClient),
}

/// An event in a member's process, outside its node. It waits while the process is paused.
#[derive(Debug)]
pub(crate) enum ServerEvent {
    Receives(u64, ToServer),
    /// The pending renewals of the stream are retried, or time out.
    PollRenewals(u64),
    /// The stream checks whether its member has a leader.
    CheckLeader(u64),
    /// The renewal reaches the member that its own member takes for the leader.
    Renews(u64),
    /// That member's reply reaches the renewal's own member.
    Renewed {
        renewal: u64,
        leader: MemberId,
        reply: Reply,
    },
}

#[derive(Debug)]
pub(crate) enum ToServer {
    /// The attempt with this number.
    Call(u64),
    OpenStream(u64),
    Renew {
        stream: u64,
        renewal: u64,
    },
    Ping,
}

#[derive(Debug)]
pub(crate) enum ToClient {
    /// The end of the attempt with this number.
    Reply(u64, Outcome),
    Renewed {
        stream: u64,
        renewal: u64,
        ttl: i64,
    },
    StreamEnds(u64),
    Pong,
    /// The member accepts no new call, and finishes those that it has.
    GoAway,
    /// The connection has closed.
    Reset,
}

/// The result of an attempt, as its client sees it.
#[derive(Debug)]
pub(crate) enum Outcome {
    Served(Response),
    /// HTTP/2 guarantees that the member has ignored the call, so grpc-go itself sends it again.
    Unprocessed,
    Failed(Code, String),
}

impl From<&Reply> for Outcome {
    fn from(reply: &Reply) -> Self {
        match reply {
            Ok(response) => Self::Served(response.clone()),
            Err(error) => Self::Failed(error.code(), error.message().to_owned()),
        }
    }
}
