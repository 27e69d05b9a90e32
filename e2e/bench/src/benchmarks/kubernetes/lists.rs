//! A workload that emulates the startup of Kubernetes API servers. Each API server fills its cache
//! by listing all pods, using either `RangeStream` or paginated range requests.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use super::report::{Metric, Target};
use super::requests;
use super::writer::Writer;
use super::{Benchmark, PODS, Scale, pod_10kb};
use crate::benchmarks::threads::in_parallel;
use crate::http2::{EventKind, decode};
use crate::server::Server;
use crate::usage;

const POD_COUNT: usize = 30_000;
/// The number of API servers that list concurrently.
const API_SERVERS: usize = 3;

/// How the objects are listed: with one `RangeStream` call, or with paginated `Range` calls of this
/// page size.
#[derive(Clone, Copy)]
enum ListMode {
    Stream,
    PagesOf(i64),
}

const LIST_MODES: [ListMode; 3] = [
    ListMode::Stream,
    ListMode::PagesOf(500),
    ListMode::PagesOf(10_000),
];

pub(super) struct Lists;

impl Benchmark for Lists {
    const NAME: &'static str = "lists";
    const METRICS: &'static [Metric] = &[
        time("time to fill three caches with RangeStream"),
        memory("extra memory with RangeStream"),
        time("time with pages of 500"),
        memory("extra memory with pages of 500"),
        time("time with pages of 10,000"),
        memory("extra memory with pages of 10,000"),
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        Writer::pods(server, POD_COUNT, pod_10kb).map(|_| Self)
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let mut figures = Vec::new();
        for mode in LIST_MODES {
            let idle_bytes = usage::resident_bytes(server.pid());
            usage::reset_peak(server.pid());
            let times = in_parallel(0..API_SERVERS, |_| fill_cache(server, mode))?;
            let took = times.into_iter().max().unwrap_or_default();
            figures.push(took.as_secs_f64());
            let extra_bytes = usage::peak_bytes(server.pid()).saturating_sub(idle_bytes);
            figures.push(extra_bytes as f64 / 1e6);
        }
        Ok(figures)
    }
}

const fn time(label: &'static str) -> Metric {
    Metric::new(label, "s", Target::AtMostOfEtcd(0.5))
}

const fn memory(label: &'static str) -> Metric {
    Metric::new(label, "MB", Target::AtMost(50.0))
}

/// Lists all objects and returns the elapsed time.
fn fill_cache(server: &Server, mode: ListMode) -> Result<Duration, String> {
    let started = Instant::now();
    let count = match mode {
        ListMode::Stream => stream(server)?,
        ListMode::PagesOf(limit) => pages(server, limit)?,
    };
    match count {
        POD_COUNT => Ok(started.elapsed()),
        _ => Err(format!("a list returned {count} of {POD_COUNT} objects")),
    }
}

fn stream(server: &Server) -> Result<usize, String> {
    let mut connection = server.connect()?;
    let method = connection.method(requests::RANGE_STREAM, &[]);
    let list = requests::list(PODS, Bytes::from_static(PODS.as_bytes()), 0, 0);
    connection.call(&method, &list);
    let (mut count, mut revision) = (0, 0);
    let mut events = Vec::new();
    loop {
        connection.exchange(None, &mut events)?;
        for event in events.drain(..) {
            match event.kind {
                EventKind::Message(message) => {
                    let chunk: pb::RangeStreamResponse = decode(message)?;
                    let chunk = chunk.range_response.unwrap_or_default();
                    count += chunk.kvs.len();
                    revision = chunk.header.unwrap_or_default().revision;
                }
                // Only the last chunk of a `RangeStream` response has the revision in its header.
                // If the stream ends before that chunk, the call has failed.
                EventKind::End if revision == 0 => {
                    return Err("RangeStream: the request was rejected".into());
                }
                EventKind::End => return Ok(count),
            }
        }
    }
}

fn pages(server: &Server, limit: i64) -> Result<usize, String> {
    let mut connection = server.connect()?;
    let (mut count, mut revision) = (0, 0);
    let mut from = Bytes::from_static(PODS.as_bytes());
    loop {
        let list = requests::list(PODS, from, limit, revision);
        let page: pb::RangeResponse = connection.unary(requests::RANGE, &list)?;
        count += page.kvs.len();
        let last = page.kvs.last().filter(|_| page.more);
        let Some(last) = last else {
            return Ok(count);
        };
        from = requests::next_key(&last.key);
        if revision == 0 {
            revision = page.header.unwrap_or_default().revision;
        }
    }
}
