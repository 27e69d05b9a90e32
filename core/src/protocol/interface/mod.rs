//! The interface between a node and its two drivers, the server and the simulator.
//!
//! A driver passes each [`Input`] to `Node::handle`, calls `Node::flush` once per
//! batch, and executes each [`Output`] in order. No other call changes a running node. The driver
//! needs no knowledge of Raft, because the node holds back each message or reply until the state
//! that it depends on is durable. The driver has one obligation: it must report [`Input::Written`]
//! for a WAL write once that write and all earlier writes are on disk.
//!
//! The enums are exhaustive on purpose, so that a new output fails to compile until both drivers
//! handle it.

mod config;
mod in_flight;
mod input;
mod output;
mod request;

pub use config::{APPEND_BYTES_MAX, Config, PurgeDelay, ROWS_PER_FLUSH};
pub use in_flight::InFlight;
pub use input::{DiskSpace, GatheredHashes, Input, MemoryPressure};
pub use output::{Applied, Output, REMOVED, SpaceCommand, StopReason};
pub use request::Request;

// Lower layers use these payloads too, and must not depend on this module.
pub use crate::files::wal::append::{SnapshotRecord, Write};
pub use crate::primitives::request_ids::RequestIds;
pub use crate::state::member::{MembersChange, Peer};
pub use crate::state::response::Response;
