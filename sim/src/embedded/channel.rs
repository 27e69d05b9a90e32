//! Connects async tasks to the engine.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::types::MemberId;

use crate::engine::clients::application::{ChannelId, Message};
use crate::engine::world::World;

/// The state that a cluster shares with its clients.
pub(super) struct Shared {
    pub(super) world: RefCell<World>,
    /// The members, by the index that tests use for them.
    pub(super) members: RefCell<Vec<MemberRecord>>,
    pub(super) call_timeout: Duration,
    pub(super) clients: Cell<usize>,
    pub(super) watches: Cell<usize>,
    /// The client that the running task has just used.
    pub(super) last_client: Cell<Option<usize>>,
}

/// A request, watch stream or timer in the engine, which is closed on drop.
pub(super) struct Channel {
    shared: Rc<Shared>,
    pub(super) id: ChannelId,
}

impl Shared {
    pub(super) fn id(&self, member: usize) -> MemberId {
        self.members.borrow()[member].id
    }

    pub(super) fn member_count(&self) -> usize {
        self.members.borrow().len()
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.world.borrow().now_ns())
    }

    /// Opens a channel for the client or watcher with this number.
    pub(super) fn open(self: &Rc<Self>, number: usize) -> Channel {
        Channel {
            id: self.world.borrow_mut().open_channel(number),
            shared: Rc::clone(self),
        }
    }

    pub(super) fn timer(self: &Rc<Self>, after: Duration) -> Channel {
        self.open(0).with_timeout(after)
    }
}

impl Channel {
    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        self.shared
            .world
            .borrow_mut()
            .start_timer(self.id, nanos(timeout));
        self
    }

    pub(super) async fn next(&self) -> Message {
        let world = &self.shared.world;
        poll_fn(|context| world.borrow_mut().poll_channel(self.id, context.waker())).await
    }

    /// Returns `true` once, after a timer has expired.
    pub(super) fn take_expiry(&self) -> bool {
        self.shared
            .world
            .borrow_mut()
            .poll_channel(self.id, Waker::noop())
            .is_ready()
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.shared.world.borrow_mut().close_channel(self.id);
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// Returns the next one-based number of a client or watcher.
pub(super) fn next_number(count: &Cell<usize>) -> usize {
    count.update(|it| it + 1);
    count.get()
}
