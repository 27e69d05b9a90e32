//! What a connection has done lately, by which its next turn is given ([`super::turn`]).
//!
//! Nobody is known by a name or an address here, and nothing is held against a client for more than a second.

use std::time::Duration;

use tokio::time::Instant;

/// So many calls in one turn are a burst.
const BURST_CALLS: u32 = 8;

/// How long a connection counts as busy after a burst or a full turn.
const BULK_DURATION: Duration = Duration::from_secs(1);

/// How a connection stands with the others of its event loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionClass {
    /// It has not made a call yet, and may never.
    New,
    /// It makes a few calls at a time.
    Interactive,
    /// It makes many, or long ones.
    Bulk,
}

/// What is remembered of one connection.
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

    /// A turn has ended, with so many new calls.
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
