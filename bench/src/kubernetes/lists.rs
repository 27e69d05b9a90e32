//! API servers that start: each fills its cache with all objects of a type, in one stream or page by page.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use super::report::{Figure, Target};
use super::requests;
use super::server::{Server, ask, decode, encode};
use super::writer::Writer;
use super::{Bench, OBJECTS, PODS, Scale, ten_kilobytes};
use crate::http2::What;

const COUNT: usize = 30_000;
/// They start at once.
const API_SERVERS: usize = 3;

/// How a list is asked for.
#[derive(Clone, Copy)]
enum Way {
    Stream,
    PagesOf(i64),
}

const WAYS: [Way; 3] = [Way::Stream, Way::PagesOf(500), Way::PagesOf(10_000)];

pub(super) struct Lists;

impl Bench for Lists {
    const NAME: &'static str = "lists";
    const FIGURES: &'static [Figure] = &[
        time("time to fill three caches with RangeStream"),
        memory("extra memory with RangeStream"),
        time("time with pages of 500"),
        memory("extra memory with pages of 500"),
        time("time with pages of 10,000"),
        memory("extra memory with pages of 10,000"),
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        let keys = (0..COUNT as u64).map(|pod| OBJECTS.pod(pod, 0).0);
        let mut pods = Writer::new(server, keys)?;
        pods.create(&mut ten_kilobytes)?;
        Ok(Self)
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let mut figures = Vec::new();
        for way in WAYS {
            let rest = server.resident_bytes();
            server.forget_peak();
            let took = std::thread::scope(|scope| {
                let threads = (0..API_SERVERS).map(|_| scope.spawn(|| fill_cache(server, way)));
                let threads: Vec<_> = threads.collect();
                let times = threads
                    .into_iter()
                    .map(|thread| thread.join().expect("no panic"));
                let times = times.collect::<Result<Vec<_>, _>>()?;
                Ok::<_, String>(times.into_iter().max().unwrap_or_default())
            })?;
            figures.push(took.as_secs_f64());
            let more = server.peak_bytes().saturating_sub(rest);
            figures.push(more as f64 / 1e6);
        }
        Ok(figures)
    }
}

const fn time(what: &'static str) -> Figure {
    Figure {
        what,
        unit: "s",
        target: Target::AtMostOfEtcd(0.5),
    }
}

const fn memory(what: &'static str) -> Figure {
    Figure {
        what,
        unit: "MB",
        target: Target::AtMost(50.0),
    }
}

/// Reads all objects; returns how long that took.
fn fill_cache(server: &Server, way: Way) -> Result<Duration, String> {
    let began = Instant::now();
    let count = match way {
        Way::Stream => stream(server)?,
        Way::PagesOf(limit) => pages(server, limit)?,
    };
    match count {
        COUNT => Ok(began.elapsed()),
        _ => Err(server.fail(&format!("a list returned {count} of {COUNT} objects"))),
    }
}

fn stream(server: &Server) -> Result<usize, String> {
    let mut connection = server.connect()?;
    let method = connection.method(requests::RANGE_STREAM, &[]);
    let list = requests::list(PODS, Bytes::from_static(PODS.as_bytes()), 0, 0);
    connection.call(&method, |out| encode(&list, out));
    let (mut count, mut revision) = (0, 0);
    let mut events = Vec::new();
    loop {
        let turned = connection.turn(None, &mut events);
        turned.map_err(|error| server.fail(&format!("RangeStream: {error}")))?;
        for event in events.drain(..) {
            match event.what {
                What::Message(message) => {
                    let piece: pb::RangeStreamResponse = decode(message)?;
                    let piece = piece.range_response.unwrap_or_default();
                    count += piece.kvs.len();
                    revision = piece.header.unwrap_or_default().revision;
                }
                // The last piece alone tells the revision.
                What::End if revision == 0 => {
                    return Err(server.fail(&"RangeStream: the request was rejected"));
                }
                What::End => return Ok(count),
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
        let page: pb::RangeResponse = ask(&mut connection, requests::RANGE, &list)?;
        count += page.kvs.len();
        let last = page.kvs.last().filter(|_| page.more);
        let Some(last) = last else {
            return Ok(count);
        };
        from = requests::after(&last.key);
        if revision == 0 {
            revision = page.header.unwrap_or_default().revision;
        }
    }
}
