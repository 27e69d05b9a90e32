//! Model-based tests that apply random operations to the store and to the reference model.

use std::convert::Infallible;

use proptest::prelude::*;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

use super::history;
use super::model::{Model, ModelRow};
use crate::primitives::types::{Index, LeaseId, Revision};
use crate::store::mvcc::{BackingFile, Listing, Pin, Row, SizeClass, Store};

#[derive(Clone, Debug)]
enum Change {
    Put {
        key: Vec<u8>,
        value: Vec<u8>,
        lease: i64,
    },
    Delete {
        key: Vec<u8>,
        range_end: Vec<u8>,
    },
}

#[derive(Clone, Debug)]
enum Step {
    Txn(Vec<Change>),
    /// Compacts the store at the current revision minus this number.
    Compact(i64),
    RemoveCompacted(usize),
    /// Rebuilds the store from its stored key versions, as a restart does.
    Restore,
    Range(pb::RangeRequest, i64),
    Hash(i64),
    /// Protects the stored key versions from compaction, until the next `Pin` or `Restore` step.
    Pin,
    Evict,
    /// Copies the values of this many chunks to memory, for each size class.
    Admit(usize),
}

/// Generates keys from a small set with long common prefixes.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let prefix = prop_oneof![
        Just("a"),
        Just("registry/pods/"),
        Just("registry/nodes/"),
        Just("z")
    ];
    // One number is frequent, so that some keys get many versions.
    (prefix, prop_oneof![0..24u8, Just(0)])
        .prop_map(|(prefix, number)| format!("{prefix}{:02}", number * 7 % 24).into_bytes())
}

fn range_end() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![4 => Just(vec![]), 1 => Just(vec![0]), 3 => key()]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        6 => proptest::collection::vec(b'a'..b'e', 0..20),
        2 => (b'a'..b'e', 20..400usize).prop_map(|(letter, len)| [letter, b'-', letter + 1].repeat(len)),
        1 => proptest::collection::vec(any::<u8>(), 200..700),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        4 => (key(), value(), 0..3i64).prop_map(|(key, value, lease)| Change::Put { key, value, lease }),
        1 => (key(), range_end()).prop_map(|(key, range_end)| Change::Delete { key, range_end }),
    ]
}

fn request() -> impl Strategy<Value = pb::RangeRequest> {
    let options = (
        0..6i64,
        0..3i32,
        0..5i32,
        any::<bool>(),
        prop::bool::weighted(0.2),
    );
    let bounds = prop::array::uniform4(prop_oneof![4 => Just(0i64), 1 => 0..30i64]);
    (key(), range_end(), options, bounds).prop_map(|(key, range_end, options, bounds)| {
        pb::RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            limit: options.0,
            sort_order: options.1,
            sort_target: options.2,
            keys_only: options.3,
            count_only: options.4,
            min_mod_revision: bounds[0],
            max_mod_revision: bounds[1],
            min_create_revision: bounds[2],
            max_create_revision: bounds[3],
            ..pb::RangeRequest::default()
        }
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => proptest::collection::vec(change(), 1..4).prop_map(Step::Txn),
        2 => (0..12i64).prop_map(Step::Compact),
        6 => (1..30usize).prop_map(Step::RemoveCompacted),
        1 => Just(Step::Restore),
        8 => (request(), -1..20i64).prop_map(|(request, back)| Step::Range(request, back)),
        3 => (0..15i64).prop_map(Step::Hash),
        1 => Just(Step::Pin),
        3 => Just(Step::Evict),
        3 => (1..6usize).prop_map(Step::Admit),
    ]
}

/// Encodes a range response a few rows at a time, as the server does.
fn encode_incrementally(mut listing: Listing) -> Vec<u8> {
    let head = pb::RangeResponse {
        header: Some(listing.header()),
        ..pb::RangeResponse::default()
    };
    let tail = pb::RangeResponse {
        more: listing.more,
        count: listing.count,
        ..pb::RangeResponse::default()
    };
    let mut out = head.encode_to_vec();
    let end = out.len() + listing.encoded_len();
    while !listing.is_empty() {
        let bytes = out.len() + 100;
        listing.encode_into(&mut out, bytes).unwrap();
    }
    assert_eq!(out.len(), end, "the encoded length matches `encoded_len`");
    tail.encode(&mut out).unwrap();
    out
}

struct Harness {
    store: Store,
    model: Model,
    pin: Option<(Pin, Vec<Row>)>,
}

impl Harness {
    fn apply(&mut self, step: &Step) {
        match step {
            Step::Txn(changes) => self.write(changes),
            Step::Compact(back) => {
                let revision = self.model.revision - back;
                let finished = !self.store.is_compacting();
                let outcome = self.store.compact(Revision(revision));
                assert_eq!(outcome, self.model.compact(revision));
                if !finished && outcome.is_ok() {
                    // Like etcd, the store records no hash for a compaction requested while another
                    // is running.
                    self.model.hashes.pop();
                }
            }
            Step::RemoveCompacted(rows) => {
                self.store.compact_step(*rows);
            }
            Step::Restore => self.restore(),
            Step::Range(request, back) => {
                let request = pb::RangeRequest {
                    revision: self.model.revision - back,
                    ..request.clone()
                };
                // The store and the model both sort stably, so even ties have the same order.
                let expected = self.model.range(&request);
                assert_eq!(
                    self.store.view().range(&request),
                    expected.clone(),
                    "{request:?}"
                );
                if let (Ok(listing), Ok(expected)) = (self.store.view().list(&request), expected) {
                    let encoded = encode_incrementally(listing);
                    assert_eq!(encoded, expected.encode_to_vec(), "{request:?}");
                }
            }
            Step::Hash(back) => {
                let revision = self.model.revision - back;
                let pending = self.store.is_compacting();
                let expected = self.model.hash_kv(revision);
                // The model caches a compaction's hash immediately, but the store caches it only
                // when the compaction has finished. So while a compaction is running, do not
                // compare results that the model might have taken from its cache.
                let compacted = self.store.compact_revision();
                if !pending
                    || expected
                        .as_ref()
                        .is_ok_and(|it| it.compact_revision == compacted)
                {
                    let actual = self.store.view().hash_kv(Revision(revision));
                    assert_eq!(actual, expected, "hash at {revision}");
                }
            }
            Step::Evict => crate::testing::evict_all(&self.store.view()),
            Step::Admit(chunks) => {
                for class in SizeClass::ALL.repeat(*chunks) {
                    self.store.view().offload_handle().admit(class, usize::MAX);
                }
            }
            Step::Pin => {
                self.check_pin();
                let pin = self.store.view().pin();
                let rows = all_rows(&pin);
                self.pin = Some((pin, rows));
            }
        }
        self.check();
    }

    fn write(&mut self, changes: &[Change]) {
        let main = self.model.revision + 1;
        let mut sub = 0;
        // In every third transaction, make the store refer to large values in a file instead of
        // copying them. WAL replay uses the store in the same way.
        let values = changes.iter().flat_map(|change| match change {
            Change::Put { value, .. } => value.clone(),
            Change::Delete { .. } => Vec::new(),
        });
        let mut log = bytes::Bytes::from_iter(values);
        if main % 3 == 0 {
            self.store
                .add_replayed_file(BackingFile::new("the log", log.clone().into(), Index(1)));
        }
        let mut txn = self.store.begin();
        for change in changes {
            match change {
                Change::Put { key, value, lease } => {
                    let before = self.model.at(main).get(key).map_or(0, |kv| kv.lease);
                    let old_lease =
                        txn.put_shared(key, &log.split_to(value.len()), LeaseId(*lease));
                    assert_eq!(old_lease, LeaseId(before));
                    self.model.put(main, &mut sub, key, value, *lease);
                }
                Change::Delete { key, range_end } => {
                    let before = self.model.at(main);
                    let mut deleted = Vec::new();
                    let count = txn.delete_range(key, range_end, |key, lease| {
                        deleted.push((key.to_vec(), lease.0))
                    });
                    assert_eq!(
                        count,
                        self.model.delete_range(main, &mut sub, key, range_end)
                    );
                    assert_eq!(deleted.len() as i64, count);
                    for (key, lease) in &deleted {
                        assert_eq!(before[key].lease, *lease);
                    }
                    assert!(deleted.is_sorted());
                }
            }
            let visible = txn.range(&super::range("\0", "\0")).unwrap().kvs;
            assert_eq!(
                visible,
                self.model.at(main).into_values().collect::<Vec<_>>(),
                "a transaction sees its writes"
            );
        }
        self.model.revision += i64::from(sub > 0);
        assert_eq!(txn.end().0, self.model.revision);
    }

    fn restore(&mut self) {
        self.pin = None;
        let pin = self.store.view().pin();
        // Like a `db` file of etcd, these rows can be partly compacted.
        let rows = history(&self.store).into_iter().map(Ok::<_, Infallible>);
        let (store, attached) = Store::restore(rows, pin.scheduled, pin.finished).unwrap();
        drop(pin);
        self.store.replace(store);
        self.model.hashes.clear();
        let live = self.model.at(self.model.revision).into_values();
        let leased = live.filter(|kv| kv.lease != 0);
        let expected: Vec<_> = leased.map(|kv| (LeaseId(kv.lease), kv.key)).collect();
        assert_eq!(attached, expected);
    }

    fn check_pin(&self) {
        if let Some((pin, rows)) = &self.pin {
            assert_eq!(&all_rows(pin), rows, "the pinned history is unchanged");
        }
    }

    fn check(&self) {
        self.store.check();
        self.store.check_derived();
        self.check_pin();
        assert_eq!(self.store.revision().0, self.model.revision);
        assert_eq!(self.store.compact_revision().0, self.model.compacted);
        let rows: Vec<Row> = self.model.rows.iter().map(ModelRow::to_row).collect();
        if !self.store.is_compacting() {
            assert_eq!(history(&self.store), rows);
            assert_eq!(
                self.store.scheduled_compaction(),
                self.store.finished_compaction()
            );
        }
        let pinned = all_rows(&self.store.view().pin());
        assert_eq!(
            pinned, rows,
            "a pin omits the rows that are being compacted"
        );
        let first = self.model.compacted + 1;
        let above = self.store.view().history((first, 0), usize::MAX).unwrap();
        let expected: Vec<_> = rows.into_iter().filter(|row| row.main >= first).collect();
        assert_eq!(above, expected, "all rows above the compact revision exist");
    }
}

fn all_rows(pin: &Pin) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    loop {
        let from = rows.last().map_or((0, 0), |row| (row.main, row.sub + 1));
        let more = pin.history(from, 7).unwrap().unwrap();
        if more.is_empty() {
            return rows;
        }
        rows.extend(more);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn store_equals_the_model(steps in proptest::collection::vec(step(), 1..120)) {
        let store = Store::new();
        let mut harness = Harness { store, model: Model::new(), pin: None };
        for step in &steps {
            harness.apply(step);
        }
        harness.pin = None;
        while !harness.store.compact_step(3) {}
        harness.check();
        for revision in 1..=harness.model.revision {
            let request = pb::RangeRequest { revision, ..super::range("\0", "\0") };
            prop_assert_eq!(harness.store.view().range(&request), harness.model.range(&request));
        }
    }
}
