//! The dimensions that grow the current contents of the store: keys, key size and value size.

use quorate_proto::etcdserverpb::range_request::SortTarget;

use super::dataset::at;
use super::kv::{self, LATEST};
use super::{Case, Dataset, Dimension, jobs, locks, watchers};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, watcher};

pub(super) const KEYS: Dimension = Dimension {
    name: "keys",
    base_size: 50_000,
    fill: |it| fill(it, Dataset::small(it.size)),
    cases: &[
        Case::constant("get", |it| kv::get(it, LATEST)),
        Case::constant("put", kv::put),
        Case::constant("Status, MemberList, Alarm and others", jobs::status),
        Case::constant("lock and unlock", locks::lock),
        Case::constant("campaign, proclaim, observe, resign", locks::elect),
        Case::linear("leader among all keys", locks::leader_of_dataset),
        LIST,
        RANGE_STREAM,
        Case::linear("keys_only", |it| kv::keys_only(it, LATEST)),
        Case::linear("count_only", |it| kv::count_only(it, LATEST)),
        Case::linear("count_only, old revision", |it| {
            kv::count_only(it, it.old_revision)
        }),
        Case::linear("paginated list with writes", |it| {
            kv::paginate(it, it.base_size / 5)
        }),
        Case::linear("last by key, limit 1", |it| {
            kv::last_by(it, SortTarget::Key, LATEST)
        }),
        Case::linear("last by creation, limit 1", last_created),
        Case::linear("filter by mod revision", kv::filter),
        Case::linear("range in a write txn", |it| {
            kv::range_in_write_txn(it, LATEST)
        }),
        Case::linear("range compare in a write txn", kv::compare_in_write_txn),
        RESTART,
        HASH_KV,
        Case::linear("Hash", jobs::hash),
        SNAPSHOT,
        DEFRAGMENT,
        ADD_LEARNER,
        Case::constant("small compactions", jobs::compact_few_versions),
        Case::linear("delete range", kv::delete_range),
        DELETE_WITH_PREV_KV,
        Case::linear("delete range, watched", kv::delete_watched_range),
        DELETE_WATCHED_WITH_PREV_KV,
        Case::linear("range and delete over tombstones", kv::scan_tombstones),
        COMPACT,
    ],
};

pub(super) const KEY_SIZE: Dimension = Dimension {
    name: "key-size",
    base_size: 1_000,
    fill: |it| {
        let mut dataset = Dataset::small(1_000);
        dataset.key_padding = it.size;
        fill(it, dataset)
    },
    cases: &[
        REPLAY,
        Case::linear("get", |it| kv::get(it, LATEST)),
        Case::linear("put", kv::put),
        LIST,
        Case::linear("count_only", |it| kv::count_only(it, LATEST)),
        Case::linear("last by creation, limit 1", last_created),
        Case::linear(
            "gateway watch, 100 times the key size",
            watchers::gateway_long_key,
        ),
        RESTART,
        HASH_KV,
        SNAPSHOT,
        Case::linear("delete range, watched", kv::delete_watched_range),
        COMPACT,
    ],
};

pub(super) const VALUE_SIZE: Dimension = Dimension {
    name: "value-size",
    base_size: 10_000,
    fill: |it| {
        let mut dataset = Dataset::small(500);
        dataset.value_bytes = it.size;
        fill(it, dataset)
    },
    cases: &[
        REPLAY,
        Case::linear("get", |it| kv::get(it, LATEST)),
        Case::linear("put", kv::put),
        Case::linear("put with ignore_value", kv::put_ignoring_value),
        LIST,
        RANGE_STREAM,
        Case::constant("keys_only", |it| kv::keys_only(it, LATEST)),
        Case::constant("last by creation, limit 1", last_created),
        Case::linear("last by value, limit 1", |it| {
            kv::last_by(it, SortTarget::Value, LATEST)
        }),
        Case::constant("range compare in a write txn", kv::compare_in_write_txn),
        RESTART,
        HASH_KV,
        Case::linear("Hash", jobs::hash),
        SNAPSHOT,
        DEFRAGMENT,
        ADD_LEARNER,
        Case::constant("delete range", kv::delete_range),
        DELETE_WITH_PREV_KV,
        DELETE_WATCHED_WITH_PREV_KV,
        COMPACT,
    ],
};

const REPLAY: Case = Case::linear("watch from the first revision", replay);
const LIST: Case = Case::linear("list", |it| kv::list(it, LATEST));
const RANGE_STREAM: Case = Case::linear("RangeStream", |it| kv::stream(it, LATEST));
pub(super) const RESTART: Case = Case::linear("restart", jobs::restart);
pub(super) const HASH_KV: Case = Case::linear("HashKV", |it| jobs::hash_kv(it, LATEST));
pub(super) const SNAPSHOT: Case = Case::linear("Snapshot", jobs::snapshot);
const DEFRAGMENT: Case = Case::linear("Defragment", jobs::defragment);
const ADD_LEARNER: Case = Case::linear("snapshot to a learner", jobs::add_learner);
const DELETE_WITH_PREV_KV: Case =
    Case::linear("delete range with prev_kv", kv::delete_range_with_prev_kv);
const DELETE_WATCHED_WITH_PREV_KV: Case = Case::linear(
    "delete range, watched with prev_kv",
    kv::delete_range_watched_with_prev_kv,
);
const COMPACT: Case = Case::linear("compact all keys away", |it| {
    kv::delete_all(it)?;
    jobs::compact(it)
});

/// Writes `dataset`, and makes the resulting revision the fixture's old revision.
pub(super) fn fill(fixture: &mut Fixture, dataset: Dataset) -> Result<(), String> {
    dataset.write(&mut fixture.connect()?)?;
    fixture.dataset = dataset;
    fixture.old_revision = fixture.revision()?;
    Ok(())
}

fn last_created(fixture: &mut Fixture) -> Result<(), String> {
    kv::last_by(fixture, SortTarget::Create, LATEST)
}

/// Receives the events that created the dataset. No earlier case may write to the dataset.
fn replay(fixture: &mut Fixture) -> Result<(), String> {
    let (data, mut stream) = (fixture.dataset, WatchStream::new(fixture.connect()?));
    stream.create(1, |_| watcher(at(1, data.all())));
    fixture.measure(|_| stream.expect_events(data.keys))
}
