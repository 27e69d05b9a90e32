//! Puts that leave at fixed times, whatever the server does, and what they waited.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

use crate::cores::go_first;
use crate::http2::{Connection, What};
use crate::stops::Stops;

/// They are written in turn.
const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 256;
/// Calls that are open at once: fewer than any server refuses. Those that are due wait for their turn, and that counts.
const OPEN_MAX: usize = 10_000;
/// What is a long wait.
const LONG: Duration = Duration::from_millis(20);

/// A put that was answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put {
    due: Instant,
    sent: Instant,
    answered: Instant,
    is_refused: bool,
}

/// What puts waited.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Waits {
    pub(super) longest: Duration,
    /// The same, if the time does not count in which the machine stood still.
    pub(super) longest_without_stops: Duration,
    /// How many waited for more than 20 ms.
    pub(super) long: usize,
    /// How many were not even taken.
    pub(super) refused: usize,
    /// The most that the client itself was late with one that it could have sent.
    pub(super) client_late: Duration,
}

impl Waits {
    /// Of puts that were under way in this time.
    pub(super) fn during(puts: &[Put], time: &Range<Instant>, stops: &Stops) -> Self {
        let mut waits = Self {
            longest: Duration::ZERO,
            longest_without_stops: Duration::ZERO,
            long: 0,
            refused: 0,
            client_late: Duration::ZERO,
        };
        for put in puts {
            if put.answered < time.start || put.due > time.end {
                continue;
            }
            let took = put.answered - put.due;
            waits.longest = waits.longest.max(took);
            let running = took - stops.during(&(put.due..put.answered));
            waits.longest_without_stops = waits.longest_without_stops.max(running);
            waits.long += usize::from(took > LONG);
            waits.refused += usize::from(put.is_refused);
            waits.client_late = waits.client_late.max(put.sent - put.due);
        }
        waits
    }
}

struct Open {
    due: Instant,
    sent: Instant,
    has_message: bool,
}

/// Puts so many in each second until it is over, and waits for the last answers.
pub(super) fn put_steadily(
    address: &str,
    per_second: u32,
    is_over: &AtomicBool,
) -> Result<Vec<Put>, String> {
    go_first();
    let fail = |error: std::io::Error| format!("put failed: {error}");
    let mut connection = Connection::open(address, false).map_err(fail)?;
    let method = connection.method("/etcdserverpb.KV/Put", &[]);
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let began = Instant::now();
    let (mut puts, mut sent) = (Vec::new(), 0);
    let mut open = HashMap::new();
    let mut events = Vec::new();
    loop {
        let due = began + Duration::from_secs(sent) / per_second;
        let now = Instant::now();
        let goes_on = !is_over.load(Ordering::Relaxed);
        if goes_on && due <= now && open.len() < OPEN_MAX {
            let put = pb::PutRequest {
                key: format!("steady/{:08}", sent % KEYS).into(),
                value: value.clone(),
                ..Default::default()
            };
            let stream = connection.call(&method, |out| put.encode(out).expect("a buffer grows"));
            let put = Open {
                due,
                sent: now,
                has_message: false,
            };
            open.insert(stream, put);
            sent += 1;
            continue;
        }
        if !goes_on && open.is_empty() {
            return Ok(puts);
        }
        let next = (goes_on && open.len() < OPEN_MAX).then_some(due);
        connection.turn(next, &mut events).map_err(fail)?;
        let answered = Instant::now();
        for event in events.drain(..) {
            match event.what {
                What::Message(_) => {
                    if let Some(put) = open.get_mut(&event.stream) {
                        put.has_message = true;
                    }
                }
                What::End => {
                    let put = open
                        .remove(&event.stream)
                        .ok_or("received a response that matches no request")?;
                    puts.push(Put {
                        due: put.due,
                        sent: put.sent,
                        answered,
                        is_refused: !put.has_message,
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_counts_for_what_it_was_beside() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let put = |due, sent, answered| Put {
            due: at(due),
            sent: at(sent),
            answered: at(answered),
            is_refused: sent == 133,
        };
        let puts = [
            put(0, 49, 50),
            put(90, 91, 120),
            put(130, 133, 140),
            put(199, 199, 260),
            put(201, 900, 999),
        ];
        let waits = Waits {
            longest: Duration::from_millis(61),
            longest_without_stops: Duration::from_millis(30),
            long: 2,
            refused: 1,
            client_late: Duration::from_millis(3),
        };
        let stops = Stops(vec![at(150)..at(160), at(210)..at(300)]);
        assert_eq!(Waits::during(&puts, &(at(100)..at(200)), &stops), waits);
    }
}
