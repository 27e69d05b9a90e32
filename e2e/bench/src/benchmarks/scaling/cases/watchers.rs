//! The dimensions of the Watch service: the number of watchers, and how far they lag behind.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpStream};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::{http, requests};

use super::dataset::{at, delete};
use super::{Case, Dataset, Dimension, jobs};
use crate::benchmarks::scaling::calls::{FEW, MANY, check, receive, repeat};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, prev_kv_watcher, watcher};
use crate::benchmarks::threads::concurrently;
use crate::error::Context as _;

/// The number of puts that every watcher receives in a fan-out case.
const FAN_OUT_PUTS: usize = 10;
/// The lag of the watchers in the `watchers` dimension, in rows.
const FIXED_LAG: usize = 1_000;
/// The number of watchers per connection when each has its own stream. It is below both servers'
/// limits on concurrent streams.
const STREAMS_PER_CONNECTION: usize = 1_000;

/// Builds the key range of the watcher with the given index.
type Target = fn(&Dataset, usize) -> pb::RangeRequest;

const OWN_KEY: Target = Dataset::get;
const OWN_RANGE: Target = |data, index| data.range(index..index + 1);
const SAME_KEY: Target = |data, _| data.get(0);
const SAME_RANGE: Target = |data, _| data.range(0..1);
/// Distinct ranges that all contain the first key.
const NESTED_RANGES: Target = |data, index| data.range(0..index + 1);

/// The dataset has one key per watcher. Each case creates its own watchers.
pub(super) const WATCHERS: Dimension = Dimension {
    name: "watchers",
    base_size: 1_000,
    fill: |it| fill(it, FIXED_LAG, it.size),
    cases: &[
        RESUME_OWN_KEYS,
        RESUME_OWN_RANGES,
        RESUME_SAME_RANGE,
        Case::linear("create and cancel, own keys", |it| {
            create_and_cancel(it, OWN_KEY)
        }),
        Case::linear("create and cancel, own ranges", |it| {
            create_and_cancel(it, OWN_RANGE)
        }),
        Case::linear("create and cancel, same range", |it| {
            create_and_cancel(it, SAME_RANGE)
        }),
        Case::linear("create and close, one stream each", create_on_own_streams),
        Case::linear("create through the gateway", gateway_many_watchers),
        Case::constant("put for one watcher, own keys", |it| {
            put(it, OWN_KEY, MANY, 1)
        }),
        Case::constant("put for one watcher, own ranges", |it| {
            put(it, OWN_RANGE, MANY, 1)
        }),
        Case::linear("fan-out, same key", |it| {
            put(it, SAME_KEY, FAN_OUT_PUTS, it.size)
        }),
        Case::linear("fan-out, nested ranges", |it| {
            put(it, NESTED_RANGES, FAN_OUT_PUTS, it.size)
        }),
        Case::constant("progress requests", request_progress),
        Case::linear("delete range, own ranges", delete_watched_keys),
    ],
};

/// A fixed number of watchers resume from before `size` rows that they do not watch.
pub(super) const WATCHER_LAG: Dimension = Dimension {
    name: "watcher-lag",
    base_size: 10_000,
    fill: |it| fill(it, it.size, it.base_size / 5),
    cases: &[
        RESUME_OWN_KEYS,
        RESUME_OWN_RANGES,
        RESUME_SAME_RANGE,
        Case::linear("one watcher of all rows", |it| replay_lag(it, 1, watcher)),
        Case::linear("5 prev_kv watchers of all rows", |it| {
            replay_lag(it, 5, prev_kv_watcher)
        }),
        Case::linear("20 watchers that filter all rows", resume_filtered),
        Case::constant("resume after a compaction", resume_compacted),
    ],
};

// These cases come first, because they expect one event per key since the old revision.
const RESUME_OWN_KEYS: Case = Case::linear("resume, own keys", |it| resume(it, OWN_KEY));
const RESUME_OWN_RANGES: Case = Case::linear("resume, own ranges", |it| resume(it, OWN_RANGE));
const RESUME_SAME_RANGE: Case = Case::linear("resume, same range", |it| resume(it, SAME_RANGE));

/// Returns the keys that create the lag. Their padding sorts them after the fixture's dataset.
fn lag_dataset(rows: usize) -> Dataset {
    Dataset {
        key_padding: 1,
        ..Dataset::small(rows)
    }
}

/// Writes `lag` rows, starting at the old revision, and then one key for each watcher.
fn fill(fixture: &mut Fixture, lag: usize, watchers: usize) -> Result<(), String> {
    fixture.old_revision = fixture.revision()? + 1;
    fixture.dataset = Dataset::small(watchers);
    let mut connection = fixture.connect()?;
    lag_dataset(lag).write(&mut connection)?;
    fixture.dataset.write(&mut connection)
}

/// Opens a stream with one established watcher per key of the dataset.
fn establish(fixture: &Fixture, target: Target) -> Result<WatchStream, String> {
    let data = &fixture.dataset;
    WatchStream::with_watchers(fixture, data.keys, |index| watcher(target(data, index)))
}

/// Opens a stream, and queues one watcher per key of the dataset that starts at the old revision.
fn queue_lagging(fixture: &Fixture, target: Target) -> Result<WatchStream, String> {
    let (data, mut stream) = (&fixture.dataset, WatchStream::new(fixture.connect()?));
    stream.create(data.keys, |index| {
        watcher(at(fixture.old_revision, target(data, index)))
    });
    Ok(stream)
}

fn resume(fixture: &Fixture, target: Target) -> Result<(), String> {
    let mut stream = queue_lagging(fixture, target)?;
    fixture.measure(|_| stream.expect_events(fixture.dataset.keys))
}

fn resume_compacted(fixture: &mut Fixture) -> Result<(), String> {
    jobs::call_compact(&mut fixture.connect()?, fixture.revision()?)?;
    let mut stream = queue_lagging(fixture, OWN_KEY)?;
    fixture.measure(|_| stream.expect_canceled(fixture.dataset.keys))
}

fn replay_lag(
    fixture: &Fixture,
    watchers: usize,
    watcher: fn(pb::RangeRequest) -> pb::WatchCreateRequest,
) -> Result<(), String> {
    let range = at(fixture.old_revision, lag_dataset(fixture.size).all());
    let mut stream = WatchStream::new(fixture.connect()?);
    stream.create(watchers, |_| watcher(range.clone()));
    fixture.measure(|_| stream.expect_events(watchers * fixture.size))
}

/// Resumes watchers that skip all puts. One final delete shows when they have caught up.
fn resume_filtered(fixture: &mut Fixture) -> Result<(), String> {
    let lag = lag_dataset(fixture.size);
    let request = delete(lag.get(0), false);
    repeat::<pb::DeleteRangeResponse>(&mut fixture.connect()?, "KV/DeleteRange", 1, &request)?;
    let mut stream = WatchStream::new(fixture.connect()?);
    stream.create(FEW, |_| pb::WatchCreateRequest {
        filters: vec![FilterType::Noput.into()],
        ..watcher(at(fixture.old_revision, lag.all()))
    });
    fixture.measure(|_| stream.expect_events(FEW))
}

fn create_and_cancel(fixture: &Fixture, target: Target) -> Result<(), String> {
    fixture.measure(|_| {
        let mut stream = establish(fixture, target)?;
        for watch_id in 0..fixture.size as i64 {
            stream.send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
                watch_id,
            }));
        }
        stream.expect_canceled(fixture.size)
    })
}

fn create_on_own_streams(fixture: &mut Fixture) -> Result<(), String> {
    let open = |first: usize| {
        let indexes = first..fixture.size.min(first + STREAMS_PER_CONNECTION);
        let mut connection = fixture.connect()?;
        let method = connection.method("Watch/Watch", &[]);
        for index in indexes.clone() {
            let stream = connection.open_stream(&method);
            connection.send(
                stream,
                &requests::watch(&fixture.dataset.key(index), "", 0),
                false,
            );
        }
        let is_created = |it: pb::WatchResponse| Ok((it.created && !it.canceled).into());
        receive(&mut connection, indexes.len(), is_created).map(|()| connection)
    };
    fixture.measure(|_| {
        let connections = (0..fixture.size).step_by(STREAMS_PER_CONNECTION).map(open);
        connections.collect::<Result<Vec<_>, _>>().map(drop)
    })
}

/// Writes the first key `puts` times. Each put must reach `receivers` watchers.
fn put(fixture: &Fixture, target: Target, puts: usize, receivers: usize) -> Result<(), String> {
    let (mut stream, request) = (establish(fixture, target)?, fixture.dataset.put(0));
    fixture.measure(|connection| {
        (0..puts).try_for_each(|_| {
            connection.unary::<pb::PutResponse>("KV/Put", &request)?;
            stream.expect_events(receivers)
        })
    })
}

fn request_progress(fixture: &mut Fixture) -> Result<(), String> {
    let mut stream = establish(fixture, OWN_KEY)?;
    // A progress request is ignored until the store has reached every watcher's start revision.
    let put = requests::put("other", "");
    repeat::<pb::PutResponse>(&mut fixture.connect()?, "KV/Put", 1, &put)?;
    fixture.measure(|_| {
        (0..MANY).try_for_each(|_| {
            stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            stream.expect_progress()
        })
    })
}

/// Deletes all keys in one revision, which has one event for each watcher.
fn delete_watched_keys(fixture: &mut Fixture) -> Result<(), String> {
    let mut stream = establish(fixture, OWN_RANGE)?;
    let request = delete(fixture.dataset.all(), false);
    fixture.measure(|connection| {
        connection.unary::<pb::DeleteRangeResponse>("KV/DeleteRange", &request)?;
        stream.expect_events(fixture.size)
    })
}

fn gateway_many_watchers(fixture: &mut Fixture) -> Result<(), String> {
    // Any eight digits are valid base64.
    let keys: Vec<_> = (0..fixture.size).map(|it| format!("{it:08}")).collect();
    gateway_watch(fixture, &keys)
}

pub(super) fn gateway_long_key(fixture: &mut Fixture) -> Result<(), String> {
    // Four base64 characters encode three bytes.
    gateway_watch(fixture, &["AAAA".repeat(100 * fixture.size / 3)])
}

/// Sends one JSON gateway request that creates a watcher for each base64-encoded key.
fn gateway_watch(fixture: &Fixture, keys: &[String]) -> Result<(), String> {
    let create = |key| serde_json::json!({"create_request": {"key": key}}).to_string() + "\n";
    let body: String = keys.iter().map(create).collect();
    let request = http::request("POST /v3/watch", &["host: localhost"], &body);
    let socket = TcpStream::connect(&fixture.server.address).context("gateway")?;
    let timeout = Some(fixture.time_left());
    socket.set_read_timeout(timeout).context("gateway")?;
    fixture.measure(|_| {
        // The server responds while it reads, so the request is written on another thread.
        let write = || (&socket).write_all(request.as_bytes());
        let (written, created) = concurrently(write, || {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let created = lines.filter(|line| line.contains(r#""created":true"#));
            let created = created.take(keys.len()).count();
            // Unblock the writer if the server has stopped reading.
            let _ = socket.shutdown(Shutdown::Both);
            created
        });
        check("created watchers", created, keys.len())?;
        written.context("gateway")
    })
}
