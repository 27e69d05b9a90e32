//! The released form of `interface`. Its `Input` and `Output` are adapters that cannot grow.

use quorate_proto::raftpb::{Entry, Message};

use crate::decisions::corruption::Finding;
use crate::files::checkpoint::{Install, Job};
use crate::primitives::error::{RequestError, core_error::CoreError};
use crate::primitives::types::{Index, MemberId, Revision, Ticket, WriteNumber};
use crate::protocol::interface;
pub use crate::protocol::interface::{
    APPEND_BYTES_MAX, Config, GatheredHashes, MembersChange, Peer, Request, RequestIds, Response,
    SnapshotRecord, Write,
};
use crate::state::apply::ReceivedSnapshot;
use crate::state::auth::TokenChange;

#[doc(hidden)]
#[deprecated = "use `GatheredHashes`"]
pub type Gathered = GatheredHashes;

/// Declares `Input` from the variants that it shares with [`interface::Input`].
macro_rules! inputs {
    ($($name:ident $(($one:ident: $type:ty))? $({ $($field:ident: $types:ty),+ })?,)+) => {
        #[doc(hidden)]
        #[derive(Debug)]
        pub enum Input { $($name $(($type))? $({ $($field: $types),+ })?,)+ }

        impl From<Input> for interface::Input {
            fn from(input: Input) -> Self {
                match input {
                    $(Input::$name $(($one))? $({ $($field),+ })? =>
                        Self::$name $(($one))? $({ $($field),+ })?,)+
                }
            }
        }

        impl Input {
            /// Shows `input` to a released observer.
            #[doc(hidden, alias = "unstable")]
            pub fn show(input: &mut interface::Input, observe: impl FnOnce(&Self)) {
                if !matches!(input, $(interface::Input::$name { .. })|+) {
                    return observe(&Self::Wake);
                }
                let released = std::mem::replace(input, interface::Input::Wake).into();
                observe(&released);
                *input = released.into();
            }
        }

        /// Earlier releases signaled every other event with a wakeup.
        impl From<interface::Input> for Input {
            fn from(input: interface::Input) -> Self {
                match input {
                    $(interface::Input::$name $(($one))? $({ $($field),+ })? =>
                        Self::$name $(($one))? $({ $($field),+ })?,)+
                    _ => Self::Wake,
                }
            }
        }
    };
}

inputs! {
    Wake,
    Receive { from: MemberId, message: Message },
    Request { ticket: Ticket, request: Request },
    Written(number: WriteNumber),
    EntriesRead { first: Index, entries: Vec<Entry> },
    Checkpointed { index: Index, done: bool },
    SnapshotReceived { from: MemberId, message: Message, image: Box<ReceivedSnapshot> },
    SnapshotSent { to: MemberId, done: bool },
    HashesGathered(hashes: GatheredHashes),
    Unreachable(member: MemberId),
    PeerActivity { member: MemberId, is_active: bool },
    PeerVersion { member: MemberId, version: Option<String> },
}

#[doc(hidden)]
#[derive(Debug)]
#[rustfmt::skip]
pub enum Output {
    Send { to: MemberId, message: Message },
    SendSnapshot { to: MemberId, message: Message },
    Discard(Install),
    Write(Write),
    ReadEntries { first: Index, last: Index, bytes_max: u64 },
    Checkpoint(Box<Job>),
    Reply { ticket: Ticket, result: Result<Response, RequestError> },
    StoreAdvanced,
    Token(TokenChange),
    GatherHashes { number: u64, revision: Option<Revision>, peers: Vec<MemberId> },
    Compared(Vec<Finding>),
    Peers(Vec<Peer>),
    Stop(String),
}

#[rustfmt::skip]
impl Output {
    pub(crate) fn from_internal(output: interface::Output) -> Option<Self> {
        use interface::Output as New;
        Some(match output {
            New::Send { to, message } => Self::Send { to, message },
            New::SendSnapshot { to, message } => Self::SendSnapshot { to, message },
            New::Discard(install) => Self::Discard(install),
            New::Write(write) => Self::Write(write),
            New::ReadEntries { first, last, bytes_max } => Self::ReadEntries { first, last, bytes_max },
            New::Checkpoint(job) => Self::Checkpoint(job),
            New::Reply { ticket, result } => Self::Reply { ticket, result: result.map_err(CoreError::into_client_error) },
            New::StoreAdvanced => Self::StoreAdvanced,
            New::Token(change) => Self::Token(change),
            New::GatherHashes { number, revision, peers } => Self::GatherHashes { number, revision, peers },
            New::Compared(findings) => Self::Compared(findings),
            New::Peers(peers) => Self::Peers(peers),
            New::Stop(reason) => Self::Stop(reason.to_string()),
            _ => return None,
        })
    }

    /// Copies `outputs` for a released observer.
    #[doc(hidden, alias = "unstable")]
    pub fn copies_of(outputs: &[interface::Output]) -> Vec<Self> {
        outputs.iter().cloned().filter_map(Self::from_internal).collect()
    }
}
