//! The dimensions that grow the history: versions per key, and the age of the revision being read.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::SortTarget;

use super::dataset::{at, delete};
use super::kv::{self, LATEST};
use super::{Case, Dataset, Dimension, jobs, store};
use crate::benchmarks::scaling::calls::{FEW, check, pipelined};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, prev_kv_watcher};

/// One hot key. Its first version is at the old revision.
pub(super) const VERSIONS: Dimension = Dimension {
    name: "versions",
    base_size: 10_000,
    fill: |it| {
        store::fill(it, Dataset::small(1))?;
        pipelined(&mut it.connect()?, "KV/Put", it.size - 1, |_| {
            it.dataset.put(0)
        })
    },
    cases: &[
        Case::linear("prev_kv watch of all versions", |it| {
            watch_last_versions(it, it.size - 1)
        }),
        Case::constant("prev_kv watch of recent versions", |it| {
            watch_last_versions(it, it.base_size / 10)
        }),
        Case::constant("get", |it| kv::get(it, LATEST)),
        Case::constant("get the oldest version", |it| kv::get(it, it.old_revision)),
        Case::constant("get the middle version", |it| {
            kv::get(it, it.old_revision + it.size as i64 / 2)
        }),
        Case::constant("count_only, old revision", |it| {
            kv::count_only(it, it.old_revision)
        }),
        Case::constant("put", kv::put),
        store::RESTART,
        store::HASH_KV,
        store::SNAPSHOT,
        Case::constant("small compactions", |it| {
            jobs::compact_in_small_steps(it, it.old_revision)
        }),
        Case::constant("delete and create again", delete_and_create),
        Case::linear("compact", jobs::compact),
    ],
};

/// A fixed set of keys, read at a revision after which `size` more versions were written.
pub(super) const REVISION_AGE: Dimension = Dimension {
    name: "revision-age",
    base_size: 20_000,
    fill: |it| {
        store::fill(it, Dataset::small(it.base_size / 4))?;
        let mut connection = it.connect()?;
        (0..it.size / it.dataset.keys).try_for_each(|_| it.dataset.write(&mut connection))
    },
    cases: &[
        Case::constant("get", |it| kv::get(it, it.old_revision)),
        Case::constant("list", |it| kv::list(it, it.old_revision)),
        Case::constant("RangeStream", |it| kv::stream(it, it.old_revision)),
        Case::constant("count_only", |it| kv::count_only(it, it.old_revision)),
        Case::constant("paginated list with writes", |it| {
            kv::paginate(it, it.dataset.keys.div_ceil(FEW))
        }),
        Case::constant("last by creation, limit 1", |it| {
            kv::last_by(it, SortTarget::Create, it.old_revision)
        }),
        Case::constant("range in a write txn", |it| {
            kv::range_in_write_txn(it, it.old_revision)
        }),
        Case::constant("HashKV", |it| jobs::hash_kv(it, it.old_revision)),
        Case::linear("compact", jobs::compact),
    ],
};

/// Watches the last `count` versions of the hot key. No earlier case may write to that key.
fn watch_last_versions(fixture: &Fixture, count: usize) -> Result<(), String> {
    let start = fixture.old_revision + (fixture.size - count) as i64;
    let mut stream = WatchStream::new(fixture.connect()?);
    stream.create(1, |_| prev_kv_watcher(at(start, fixture.dataset.get(0))));
    fixture.measure(|_| stream.expect_prev_kvs(count, count))
}

fn delete_and_create(fixture: &mut Fixture) -> Result<(), String> {
    let (delete, put) = (delete(fixture.dataset.get(0), true), fixture.dataset.put(0));
    fixture.measure(|connection| {
        for _ in 0..FEW {
            let response: pb::DeleteRangeResponse = connection.unary("KV/DeleteRange", &delete)?;
            check("deleted keys", response.deleted, 1)?;
            connection.unary::<pb::PutResponse>("KV/Put", &put)?;
        }
        Ok(())
    })
}
