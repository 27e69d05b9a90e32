//! The policy for sharing a thread fairly between connections. It classifies each connection by its
//! recent activity, and decides how the connection waits for its next quantum (its next turn on the
//! thread). This module only makes decisions: it neither reads a clock nor runs tasks.
//!
//! - A *new* connection has not made an RPC yet, and might never make one.
//! - An *interactive* connection makes a few short RPCs at a time.
//! - A *bulk* connection has recently made many RPCs at once, or expensive ones.
//!
//! The class never depends on a client's name or address. A bulk connection becomes interactive
//! again after one second of light use.

use std::time::Duration;

use tokio::time::Instant;

/// The scheduling quantum: how long the server works on one connection before it must let other
/// connections run. A shorter quantum lowers throughput, because batches get smaller.
pub(crate) const QUANTUM: Duration = Duration::from_micros(250);

/// A connection that starts this many RPCs within one `QUANTUM` is classified as bulk (heavily
/// loaded). The scheduler gives priority to lightly loaded connections over bulk connections.
const BURST_CALLS: u32 = 8;

/// How long a connection stays classified as bulk (heavily loaded). A connection becomes bulk when
/// it uses up a whole scheduling quantum, or when it starts `BURST_CALLS` RPCs within one quantum.
const BULK_DURATION: Duration = Duration::from_secs(1);

/// How long bulk (heavily loaded) connections are restricted to short time slices. This period
/// starts whenever an interactive (lightly loaded) connection makes an RPC.
pub(super) const INTERACTIVE_WINDOW: Duration = Duration::from_millis(100);

/// How the scheduler treats a connection the next time that the connection is ready to run on its
/// IO thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    Immediate,
    /// The connection waits in the queue for connections that have not made an RPC yet.
    NewQueue,
    /// The connection waits in the queue for bulk (heavily loaded) connections.
    BulkQueue,
    /// The connection waits in the queue for bulk (heavily loaded) connections, as with
    /// `BulkQueue`. In addition, the connection's turn on the thread is split into short time
    /// slices, and other tasks run between the slices.
    Sliced,
}

/// The resources that a connection used during one scheduling quantum, which is one period of
/// running on the event loop's thread. `time` is how long the connection ran, and `calls` is the
/// number of RPCs that it started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) time: Duration,
    pub(super) calls: u32,
}

impl Usage {
    pub(super) fn is_full(self) -> bool {
        self.time >= QUANTUM
    }
}

/// The recent activity of one connection.
#[derive(Debug, Default)]
pub(super) struct Activity {
    has_called: bool,
    used_last_quantum: bool,
    bulk_until: Option<Instant>,
}

impl Activity {
    fn is_bulk(&self, now: Instant) -> bool {
        self.bulk_until.is_some_and(|until| now < until)
    }
}

/// The state that the connection scheduling policy keeps for one event loop.
#[derive(Debug, Default)]
pub(super) struct Policy {
    interactive_until: Option<Instant>,
}

impl Policy {
    /// Returns whether an interactive (lightly loaded) connection has made an RPC recently.
    pub(super) fn has_interactive(&self, now: Instant) -> bool {
        self.interactive_until.is_some_and(|until| now < until)
    }

    pub(super) fn plan(&self, connection: &Activity, now: Instant) -> Plan {
        if connection.is_bulk(now) && self.has_interactive(now) {
            Plan::Sliced
        } else if connection.used_last_quantum {
            Plan::BulkQueue
        } else if connection.has_called || connection.is_bulk(now) {
            Plan::Immediate
        } else {
            Plan::NewQueue
        }
    }

    pub(super) fn on_quantum_end(&mut self, connection: &mut Activity, usage: Usage, now: Instant) {
        connection.has_called |= usage.calls > 0;
        connection.used_last_quantum = usage.is_full();
        if usage.is_full() || usage.calls >= BURST_CALLS {
            connection.bulk_until = Some(now + BULK_DURATION);
        }
        if usage.calls > 0 && !connection.is_bulk(now) {
            self.interactive_until = Some(now + INTERACTIVE_WINDOW);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports to `policy` that a new connection ran several times, and returns the connection's
    /// resulting `Activity`. Each element of `quanta` describes one run (a scheduling quantum): its
    /// duration, and the number of RPCs that the connection started.
    fn after(policy: &mut Policy, quanta: &[(Duration, u32)], now: Instant) -> Activity {
        let mut connection = Activity::default();
        for &(time, calls) in quanta {
            policy.on_quantum_end(&mut connection, Usage { time, calls }, now);
        }
        connection
    }

    const SHORT: Duration = Duration::ZERO;

    #[test]
    fn connection_without_competition_is_never_sliced() {
        for (quanta, plan) in [
            (&[(SHORT, 0)][..], Plan::NewQueue),
            (&[(SHORT, BURST_CALLS - 1), (SHORT, 0)], Plan::Immediate),
            (&[(SHORT, BURST_CALLS)], Plan::Immediate),
            (&[(QUANTUM, 1)], Plan::BulkQueue),
            (&[(QUANTUM, 1), (SHORT, 1)], Plan::Immediate),
        ] {
            let (mut policy, now) = (Policy::default(), Instant::now());
            let connection = after(&mut policy, quanta, now);
            assert_eq!(policy.plan(&connection, now), plan, "{quanta:?}");
        }
    }

    #[test]
    fn bulk_connection_is_sliced_while_it_is_bulk_and_an_interactive_one_is_active() {
        for heavy in [(SHORT, BURST_CALLS), (QUANTUM, 1)] {
            let (mut policy, start) = (Policy::default(), Instant::now());
            let bulk = after(&mut policy, &[heavy, (SHORT, 1)], start);
            for (now, plan) in [
                (start + BULK_DURATION / 2, Plan::Sliced),
                (start + BULK_DURATION, Plan::Immediate),
            ] {
                let interactive = after(&mut policy, &[(SHORT, 1)], now);
                assert_eq!(policy.plan(&interactive, now), Plan::Immediate);
                assert_eq!(policy.plan(&bulk, now), plan);
                assert_eq!(
                    policy.plan(&bulk, now + INTERACTIVE_WINDOW),
                    Plan::Immediate
                );
            }
        }
    }
}
