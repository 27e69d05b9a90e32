//! The channels that carry damage reports and rejoin requests between a member's threads.
//!
//! They exist next to the consensus thread's inbox because `Input` is a released, exhaustive enum.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use quorate_core::boundary::Input;
use quorate_core::repair::{Cause, FileDamage, PeerState, RejoinRequest};
use tokio::sync::oneshot;

use crate::queue::Queue;

/// The repair channels of a running member.
#[derive(Debug, Default)]
pub(crate) struct RepairChannels {
    /// The scrubber thread's queue. Any thread reports the damage that it runs into here.
    pub(crate) findings: Arc<Queue<Finding>>,
    /// The reason why the node stopped, if it has lost state.
    pub(crate) lost_state: OnceLock<Cause>,
    commands: Mutex<Vec<Command>>,
    /// Spares the consensus thread a lock for every batch.
    has_commands: AtomicBool,
}

/// A sign of damage.
#[derive(Debug)]
pub(crate) enum Finding {
    File(FileDamage),
    /// Hashing the store failed, probably on a damaged value.
    FailedHash,
}

/// A call that the consensus thread must make on the node.
#[derive(Debug)]
pub(crate) enum Command {
    Repair(FileDamage),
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

    pub(crate) fn take_commands(&self) -> Vec<Command> {
        if !self.has_commands.load(Ordering::Acquire) {
            return Vec::new();
        }
        self.has_commands.store(false, Ordering::Release);
        std::mem::take(&mut self.commands.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
