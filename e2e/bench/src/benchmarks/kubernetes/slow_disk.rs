//! Slow disk workload: measures read latency under write load while `strace` delays every fsync.
//! Injecting the delay with `strace` works for any server binary and needs no privileges.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::report::{Metric, Target};
use super::requests;
use super::writer::Writer;
use super::{Benchmark, OBJECTS, Scale};
use crate::benchmarks::threads::under_load;
use crate::http2::{Call, Connection, Pace};
use crate::server::Server;
use crate::stats::quantile_ms;

const NODES: u64 = 5_000;
const WRITERS: usize = 40;
const READS_PER_SECOND: u32 = 500;

pub(super) struct SlowDisk {
    nodes: Writer,
    time: Duration,
}

impl Benchmark for SlowDisk {
    const NAME: &'static str = "slow-disk";
    const METRICS: &'static [Metric] = &[
        Metric::new(
            "p99 linearizable get latency with 40 writers and a 20 ms fsync delay",
            "ms",
            Target::AtMost(5.0),
        ),
        Metric::new("write throughput", "1/s", Target::None),
    ];

    fn wrapper() -> Vec<String> {
        quorate_sim_real::volume::fsync_delay_wrapper(Duration::from_millis(20))
    }

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        Ok(Self {
            nodes: Writer::nodes(server, NODES)?,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let read = || read(server, self.time);
        let (reads, rate) = under_load(read, |is_running| {
            let (started, pace) = (Instant::now(), Pace::InFlight(WRITERS));
            let writes = self.nodes.write(NODES as usize, pace, |_| is_running())?;
            Ok(writes.len() as f64 / started.elapsed().as_secs_f64())
        })?;
        Ok(vec![quantile_ms(reads, 0.99), rate])
    }
}

/// Sends gets at a fixed rate (open loop), and returns their latencies. Each latency is measured
/// from the time at which the get was scheduled to be sent.
fn read(server: &Server, time: Duration) -> Result<Vec<Duration>, String> {
    let mut connection = server.connect()?;
    let method = connection.method(requests::RANGE, &[]);
    let end = Instant::now() + time;
    let send = |connection: &mut Connection, number: u64, due| {
        let key = Bytes::from(OBJECTS.heartbeat(number % NODES, 0).0);
        (due < end).then(|| connection.call(&method, &requests::get(&key, 0)))
    };
    let mut reads = Vec::new();
    connection.drive(Pace::PerSecond(READS_PER_SECOND), send, |it| reads.push(it))?;
    if reads.iter().any(|read| read.response.is_none()) {
        return Err("a read was rejected".into());
    }
    Ok(reads.iter().map(Call::latency).collect())
}
