//! The channels that carry cancellations, damage reports and rejoin requests between threads.
//!
//! They exist next to the consensus thread's inbox because `Input` is a released, exhaustive enum.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use quorate_core::boundary::Input;
use quorate_core::repair::{
    Cause, FileDamage, PeerState, RejoinRequest, ValueCopy, ValueId, ValueQuery,
};
use quorate_core::types::{MemberId, Ticket};
use tokio::sync::{Notify, oneshot};

use crate::queue::Queue;

/// The repair channels of a running member.
#[derive(Debug, Default)]
pub(crate) struct RepairChannels {
    /// The scrubber thread's queue. Any thread reports the damage that it runs into here.
    pub(crate) findings: Arc<Queue<FileDamage>>,
    /// The reason why the node stopped, if it has lost state.
    pub(crate) lost_state: OnceLock<Cause>,
    commands: Mutex<Vec<Command>>,
    /// Spares the consensus thread a lock for every batch.
    has_commands: AtomicBool,
    /// The queries for the peer thread. The node limits their number.
    value_queries: Mutex<Vec<ValueQuery>>,
    has_value_queries: Notify,
}

/// A call that the consensus thread must make on the node.
#[derive(Debug)]
pub(crate) enum Command {
    Cancel(Vec<Ticket>),
    PeerDown(MemberId),
    Repair(FileDamage),
    ValueCopies(ValueId, Vec<(MemberId, ValueCopy)>),
    Rejoin {
        request: RejoinRequest,
        is_at_address: bool,
        reply: oneshot::Sender<PeerState>,
    },
}

impl RepairChannels {
    /// Queues `command`, and wakes the consensus thread through its `inbox`.
    pub(crate) fn send(&self, inbox: &Queue<Input>, command: Command) {
        self.commands
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(command);
        self.has_commands.store(true, Ordering::Release);
        inbox.push(Input::Wake);
    }

    pub(crate) fn fetch_values(&self, queries: Vec<ValueQuery>) {
        if !queries.is_empty() {
            let queued = self.value_queries.lock();
            queued
                .unwrap_or_else(PoisonError::into_inner)
                .extend(queries);
            self.has_value_queries.notify_one();
        }
    }

    pub(crate) async fn next_value_queries(&self) -> Vec<ValueQuery> {
        self.has_value_queries.notified().await;
        let queued = self.value_queries.lock();
        std::mem::take(&mut queued.unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn take_commands(&self) -> Vec<Command> {
        if !self.has_commands.load(Ordering::Acquire) {
            return Vec::new();
        }
        self.has_commands.store(false, Ordering::Release);
        std::mem::take(&mut self.commands.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
