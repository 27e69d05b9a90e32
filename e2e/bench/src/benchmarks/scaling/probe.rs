//! The probe: small puts that run concurrently with a case, to detect whether it blocks writers.
//!
//! The probe sends at most one put per interval, so a faster server does not get more load. It
//! keeps only one put in flight, because a backlog would be batched and would cost less CPU time
//! per put than the meter subtracts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;

use crate::http2::Connection;
use crate::scheduling::raise_priority;

/// The time between two puts. The probe underestimates a stall by at most this duration.
pub(super) const INTERVAL: Duration = Duration::from_millis(5);

/// The result of one run of the probe.
#[derive(Clone, Copy, Default)]
pub(super) struct Puts {
    pub(super) count: u32,
    /// The number of puts that failed. A put can fail in a correct server, for example if the auth
    /// revision changes before the put is applied. Its wait still counts.
    pub(super) failed: u32,
    pub(super) longest_wait: Duration,
}

/// Sends puts until `is_done` is set.
pub(super) fn run(connection: &mut Connection, is_done: &AtomicBool) -> Puts {
    raise_priority();
    let (request, mut puts) = (requests::put("probe", "value"), Puts::default());
    while !is_done.load(Ordering::Relaxed) {
        let sent = Instant::now();
        let response = connection.unary::<pb::PutResponse>("KV/Put", &request);
        let wait = sent.elapsed();
        puts.count += 1;
        puts.failed += u32::from(response.is_err());
        puts.longest_wait = puts.longest_wait.max(wait);
        thread::sleep(INTERVAL.saturating_sub(wait));
    }
    puts
}
