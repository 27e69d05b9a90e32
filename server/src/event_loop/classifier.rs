//! Classifies a connection as new, interactive or bulk by its recent activity, for the
//! [`super::scheduler`].
//!
//! The class never depends on a client's name or address, and a bulk connection becomes interactive
//! again after one second of light use.

use std::time::Duration;

use tokio::time::Instant;

/// A connection that starts this many RPCs in one scheduling quantum becomes bulk.
const BURST_CALLS: u32 = 8;

/// How long a connection stays bulk after a burst of RPCs or a fully used quantum.
const BULK_DURATION: Duration = Duration::from_secs(1);

/// The scheduling class of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionClass {
    /// The connection has not made an RPC yet, and may never make one.
    New,
    /// The connection makes a few short RPCs at a time.
    Interactive,
    /// The connection has recently made many RPCs at once, or expensive ones.
    Bulk,
}

/// The recent activity of one connection, from which its class is derived.
#[derive(Debug, Default)]
pub(super) struct Classifier {
    has_called: bool,
    bulk_until: Option<Instant>,
}

impl Classifier {
    pub(super) fn class(&self, now: Instant) -> ConnectionClass {
        if self.bulk_until.is_some_and(|until| now < until) {
            ConnectionClass::Bulk
        } else if self.has_called {
            ConnectionClass::Interactive
        } else {
            ConnectionClass::New
        }
    }

    /// Records a finished quantum in which the connection started `calls` RPCs. `was_full` means
    /// that it used the whole quantum.
    pub(super) fn on_quantum_end(&mut self, now: Instant, calls: u32, was_full: bool) {
        self.has_called |= calls > 0;
        if was_full || calls >= BURST_CALLS {
            self.bulk_until = Some(now + BULK_DURATION);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn connection_is_new_until_its_first_call() {
        let (mut classifier, now) = (Classifier::default(), Instant::now());
        classifier.on_quantum_end(now, 0, false);
        assert_eq!(classifier.class(now), ConnectionClass::New);
        classifier.on_quantum_end(now, BURST_CALLS - 1, false);
        classifier.on_quantum_end(now, 0, false);
        assert_eq!(classifier.class(now), ConnectionClass::Interactive);
    }

    #[test]
    fn burst_or_full_quantum_makes_a_connection_bulk_temporarily() {
        for (calls, was_full) in [(BURST_CALLS, false), (1, true)] {
            let (mut classifier, now) = (Classifier::default(), Instant::now());
            classifier.on_quantum_end(now, calls, was_full);
            classifier.on_quantum_end(now + BULK_DURATION / 2, 1, false);
            assert_eq!(
                classifier.class(now + BULK_DURATION / 2),
                ConnectionClass::Bulk
            );
            assert_eq!(
                classifier.class(now + BULK_DURATION),
                ConnectionClass::Interactive
            );
        }
    }
}
