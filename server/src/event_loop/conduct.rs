//! What a connection has done lately, by which its next turn is given ([`super::turn`]).
//!
//! Nobody is known by a name or an address here, and nothing is held against a client for more than a second.

use std::time::Duration;

use tokio::time::Instant;

/// So many calls in one turn are a burst.
const BURST_CALLS: u32 = 8;

/// How long a connection counts as busy after a burst or a full turn.
const BUSY_TIME: Duration = Duration::from_secs(1);

/// How a connection stands with the others of its event loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It has not made a call yet, and may never.
    Stranger,
    /// It makes a few calls at a time.
    Modest,
    /// It makes many, or long ones.
    Busy,
}

/// What is remembered of one connection.
#[derive(Debug, Default)]
pub(super) struct Conduct {
    has_called: bool,
    busy_until: Option<Instant>,
}

impl Conduct {
    pub(super) fn standing(&self, now: Instant) -> Standing {
        if self.busy_until.is_some_and(|until| now < until) {
            Standing::Busy
        } else if self.has_called {
            Standing::Modest
        } else {
            Standing::Stranger
        }
    }

    /// A turn has ended, with so many new calls.
    pub(super) fn on_turn(&mut self, now: Instant, calls: u32, was_full: bool) {
        self.has_called |= calls > 0;
        if was_full || calls >= BURST_CALLS {
            self.busy_until = Some(now + BUSY_TIME);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_a_stranger_until_its_first_call() {
        let (mut conduct, now) = (Conduct::default(), Instant::now());
        conduct.on_turn(now, 0, false);
        assert_eq!(conduct.standing(now), Standing::Stranger);
        conduct.on_turn(now, BURST_CALLS - 1, false);
        conduct.on_turn(now, 0, false);
        assert_eq!(conduct.standing(now), Standing::Modest);
    }

    #[test]
    fn a_burst_or_a_full_turn_makes_it_busy_for_a_while() {
        for (calls, was_full) in [(BURST_CALLS, false), (1, true)] {
            let (mut conduct, now) = (Conduct::default(), Instant::now());
            conduct.on_turn(now, calls, was_full);
            conduct.on_turn(now + BUSY_TIME / 2, 1, false);
            assert_eq!(conduct.standing(now + BUSY_TIME / 2), Standing::Busy);
            assert_eq!(conduct.standing(now + BUSY_TIME), Standing::Modest);
        }
    }
}
