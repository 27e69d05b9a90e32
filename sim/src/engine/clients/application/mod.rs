//! A workload that runs outside the engine: the application in a user's test.
//!
//! The application steps the engine itself, and talks to the members through *channels*. A channel
//! is one request, watch stream or timer. The test also acts as the operator, so the engine sends no
//! request of its own and never heals the cluster. The checkers run as in any other run.

mod channels;
mod control;

use std::collections::BTreeMap;

use crate::case::options::Options;
use crate::engine::check::hooks::Checkers;
use crate::engine::check::outcome::Checked;
use crate::engine::world::World;
use crate::runtime::queue::EventQueue;
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::record::{self, EventKind, EventLocation, Record};
use crate::runtime::trace::TraceHash;

pub(crate) use super::workload::call::{self, Call};
pub(crate) use channels::{ApplicationEvent, ChannelId, Message};

/// The engine's state for an application.
pub(crate) struct Application {
    channels: BTreeMap<ChannelId, channels::Channel>,
    channels_opened: u64,
    /// The minimum and maximum one-way latency.
    latency_ns: (u64, u64),
    latency_stream: Stream,
    /// The members that the test has cut off, each with the number of its fault.
    partitions: Vec<(quorate_core::primitives::types::MemberId, usize)>,
}

impl World {
    /// Creates a run whose only workload is an application. Members use the server's default flags.
    pub(crate) fn for_application(seed: u64, options: Options, latency_ns: (u64, u64)) -> Self {
        // If a test creates several clusters, its report shows the last one.
        record::add(|record| *record = Record::default());
        let mut world = Self::new(seed, options, false);
        let setup = &mut world.cx.setup;
        setup.lease_checkpoints = false;
        setup.strict_reconfig_check = true;
        setup.learners_max = 1;
        world.cx.checks = Checkers::new(setup);
        world.cx.checks.raft.learners_max = setup.learners_max;
        world.cx.network.set_latency_range(latency_ns);
        world.application = Some(Application {
            channels: BTreeMap::new(),
            channels_opened: 0,
            latency_ns,
            latency_stream: Stream::new(seed, Purpose::Network, 0),
            partitions: Vec::new(),
        });
        world.cx.queue = EventQueue::default();
        for member in world.members() {
            world.cx.schedule_boot(0, member);
        }
        world
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.cx.now_ns
    }

    #[cfg(feature = "client")]
    pub(crate) fn cluster_id(&self) -> quorate_core::primitives::types::ClusterId {
        self.cx.setup.cluster
    }

    pub(crate) fn hash_so_far(&self) -> TraceHash {
        self.cx.recorder.hash()
    }

    /// Advances the clock to `end_ns`, but not past the next event. Returns that event's time.
    pub(crate) fn idle_until(&mut self, end_ns: u64) -> Option<u64> {
        let next_ns = self.cx.queue.next_ns();
        self.cx.now_ns = self.cx.now_ns.max(end_ns.min(next_ns.unwrap_or(u64::MAX)));
        self.cx.recorder.set_time(self.cx.now_ns);
        next_ns
    }

    /// Processes the next event if it is due by `end_ns`. Otherwise advances the clock to `end_ns`,
    /// and returns `false`.
    pub(crate) fn step_until(&mut self, end_ns: u64) -> Checked<bool> {
        match self.idle_until(end_ns) {
            Some(next_ns) if next_ns <= end_ns => self.step(),
            _ => Ok(false),
        }
    }

    /// Adds one of the application's own events to the report.
    pub(crate) fn record_event(&self, location: EventLocation, kind: impl FnOnce() -> EventKind) {
        self.cx.recorder.event(location, kind);
    }

    fn application(&mut self) -> &mut Application {
        self.application
            .as_mut()
            .expect("the run has an application")
    }
}
