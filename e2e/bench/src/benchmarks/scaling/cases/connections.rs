//! The dimension of client connections. Each case opens its own connections.

use std::thread;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use super::{Case, Dataset, Dimension, Step, jobs, kv, locks, store};
use crate::benchmarks::scaling::calls::{check, count};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, watcher};
use crate::http2::Connection;

const IDLE_DURATION: Duration = Duration::from_secs(1);
/// The number of puts that every connection receives in the fan-out case.
const FAN_OUT_PUTS: usize = 5;

pub(super) const CONNECTIONS: Dimension = Dimension {
    name: "connections",
    base_size: 200,
    fill: |it| store::fill(it, Dataset::small(1)),
    cases: &[
        Case::linear("connect, get and close", |it| {
            it.measure(|_| open_all(it).map(drop))
        }),
        Case::constant("idle", |it| with_idle_connections(it, idle)),
        Case::constant("put, others idle", |it| with_idle_connections(it, kv::put)),
        Case::constant("Status and others, others idle", |it| {
            with_idle_connections(it, jobs::status)
        }),
        Case::linear("fan-out, one watcher each", fan_out),
        // Each waiter searches the queue for its predecessor, so a full-size queue takes too long.
        Case::linear("pass a lock among a tenth as many", |it| {
            locks::pass_lock(it, it.size / 10)
        }),
    ],
};

fn get(fixture: &Fixture, connection: &mut Connection) -> Result<(), String> {
    check("keys", count(connection, fixture.dataset.get(0))?, 1)
}

/// Opens `size` connections, and reads a key on each.
fn open_all(fixture: &Fixture) -> Result<Vec<Connection>, String> {
    let open = |_| {
        let mut connection = fixture.connect()?;
        get(fixture, &mut connection).map(|()| connection)
    };
    (0..fixture.size).map(open).collect()
}

/// Runs `case` while `size` other connections are open, and checks that they stayed open.
fn with_idle_connections(fixture: &mut Fixture, case: Step) -> Result<(), String> {
    let mut connections = open_all(fixture)?;
    case(fixture)?;
    connections.iter_mut().try_for_each(|it| get(fixture, it))
}

fn idle(fixture: &mut Fixture) -> Result<(), String> {
    // The error in the probe's estimated CPU time would exceed the cost of an idle server.
    fixture.measure_without_probe(|_| {
        thread::sleep(IDLE_DURATION);
        Ok(())
    })
}

fn fan_out(fixture: &mut Fixture) -> Result<(), String> {
    let data = fixture.dataset;
    let open = |_| WatchStream::with_watchers(fixture, 1, |_| watcher(data.get(0)));
    let mut streams: Vec<_> = (0..fixture.size).map(open).collect::<Result<_, _>>()?;
    fixture.measure(|connection| {
        (0..FAN_OUT_PUTS).try_for_each(|_| {
            connection.unary::<pb::PutResponse>("KV/Put", &data.put(0))?;
            streams.iter_mut().try_for_each(|it| it.expect_events(1))
        })
    })
}
