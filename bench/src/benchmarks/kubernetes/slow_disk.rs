//! Slow disk workload: measures read latency under write load while `strace` delays every fsync.
//! This works for any binary and needs no privileges.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::heartbeats::heartbeat;
use super::report::{Metric, Target};
use super::requests;
use super::server::{Server, encode};
use super::writer::{Pace, Writer};
use super::{Benchmark, OBJECTS, Scale};
use crate::http2::EventKind;
use crate::quantile::quantile_ms;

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
        Metric {
            label: "p99 linearizable get latency with 40 writers and a 20 ms fsync delay",
            unit: "ms",
            target: Target::AtMost(5.0),
        },
        Metric {
            label: "write throughput",
            unit: "1/s",
            target: Target::None,
        },
    ];

    fn wrapper() -> Vec<String> {
        // `-D` detaches strace, so the server keeps its process ID. `--seccomp-bpf` stops a thread
        // only for traced system calls, but takes effect only after the thread's first traced call.
        // `sigaltstack` is traced because Rust and Go threads both call it at startup.
        let command = "strace -D -f --seccomp-bpf -qqq -o /dev/null -e signal=none \
                     -e trace=fdatasync,fsync,sigaltstack -e inject=fdatasync,fsync:delay_enter=20000";
        command.split_whitespace().map(String::from).collect()
    }

    fn prepare(server: &Server, scale: Scale) -> Result<Self, String> {
        let keys = (0..NODES).map(|node| OBJECTS.heartbeat(node, 0).0);
        let mut nodes = Writer::new(server, keys)?;
        nodes.create(&mut heartbeat)?;
        Ok(Self {
            nodes,
            time: scale.round_duration,
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let reading = scope.spawn(|| {
                let reads = read(server, self.time);
                is_done.store(true, Ordering::Relaxed);
                reads
            });
            let started = Instant::now();
            let writes = self.nodes.write(
                0..NODES as usize,
                Pace::InFlight(WRITERS),
                &mut heartbeat,
                &mut |_| !is_done.load(Ordering::Relaxed),
            )?;
            let rate = writes.len() as f64 / started.elapsed().as_secs_f64();
            let reads = reading.join().expect("the reader thread does not panic")?;
            Ok(vec![quantile_ms(reads.into_iter(), 0.99), rate])
        })
    }
}

/// Sends gets at a fixed rate (open loop), and returns their latencies from the scheduled send
/// times.
fn read(server: &Server, time: Duration) -> Result<Vec<Duration>, String> {
    let mut connection = server.connect()?;
    let method = connection.method(requests::RANGE, &[]);
    let mut open = std::collections::HashMap::new();
    let (mut latencies, mut events) = (Vec::new(), Vec::new());
    let started = Instant::now();
    let mut sent = 0u32;
    loop {
        let due = started + Duration::from_secs(1) * sent / READS_PER_SECOND;
        let is_done = due >= started + time;
        if is_done && open.is_empty() {
            return Ok(latencies);
        }
        if !is_done && due <= Instant::now() {
            let key = Bytes::from(OBJECTS.heartbeat(u64::from(sent) % NODES, 0).0);
            let get = requests::get(&key, 0);
            open.insert(connection.call(&method, |out| encode(&get, out)), due);
            sent += 1;
            continue;
        }
        let polled = connection.exchange((!is_done).then_some(due), &mut events);
        polled.map_err(|error| server.fail(&format!("read failed: {error}")))?;
        for event in events.drain(..) {
            match (event.kind, open.remove(&event.stream)) {
                (EventKind::Message(_), Some(due)) => latencies.push(due.elapsed()),
                (EventKind::End, Some(_)) => return Err(server.fail(&"a read was rejected")),
                _ => {}
            }
        }
    }
}
