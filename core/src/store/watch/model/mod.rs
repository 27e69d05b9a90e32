//! Model-based property test of the watch server: for random writes, watches and read patterns, the
//! delivered events must equal the matching events in the history.
//!
//! The model records every event. Each response is checked for the same properties as in the
//! simulator's watch checker:
//!
//! - Events match the watch's keys and filters, and have the correct previous values.
//! - Events meet etcd's watch guarantees: ordered, unique, atomic, reliable and bookmarkable.
//! - The created response precedes all events, and only a compaction cancels a watch.
//! - A compaction takes no event and no `prev_kv` from an up-to-date watch whose client reads.
//!
//! At the end, every event must have been delivered.

mod checks;
mod world;

use proptest::prelude::*;

use self::world::{Client, World};
use super::*;

/// One write in a transaction, as (key, value). Key 0 stands for `a`, key 1 for `b`, and so on.
/// `Some(byte)` puts a value that is generated from `byte`, and `None` deletes the key.
type Write = (u8, Option<u8>);

/// An operation that the test applies to the store, in place of a committed Raft entry.
#[derive(Clone, Debug)]
enum Entry {
    Txn(Vec<Write>),
    /// Compacts at this percentage of the current revision.
    Compact(u8),
}

#[derive(Clone, Debug)]
struct Create {
    stream: u8,
    key: u8,
    /// The width of the key range: 0 for a single key, and 6 or more for an unbounded range.
    width: u8,
    /// The watch's start revision, as an offset from the store's current revision. With `None`, the
    /// watch starts at the next revision.
    start: Option<i8>,
    /// Bit flags, lowest first: `prev_kv`, `fragment`, `progress_notify`, `NOPUT`, `NODELETE`.
    options: u8,
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Entry),
    /// Replaces the store, as a snapshot from the leader does. The new store is the result of
    /// applying all earlier entries and then the given entries.
    Snapshot(Vec<Entry>),
    /// Applies many entries at once, so that watchers have a long history to scan.
    Burst(Vec<Entry>),
    RemoveCompacted(u8),
    Create(Create),
    Cancel(u8),
    RequestProgress(u8),
    Advance,
    Pull {
        stream: u8,
        responses: u8,
    },
    /// Pulls a response for which there is no memory.
    Deny(u8),
    AdvanceClock,
    /// Lets this many retention checks pass.
    Wait(u8),
    Reopen(u8),
}

fn entry() -> impl Strategy<Value = Entry> {
    let write = || (0..5u8, prop::option::weighted(0.7, any::<u8>()));
    prop_oneof![
        6 => write().prop_map(|write| Entry::Txn(vec![write])),
        2 => prop::collection::vec(write(), 1..8).prop_map(Entry::Txn),
        // A revision that takes several calls to dispatch or scan.
        1 => prop::collection::vec((0..26u8, Just(Some(0))), 8..30).prop_map(Entry::Txn),
        1 => (0..=100u8).prop_map(Entry::Compact),
        1 => Just(Entry::Compact(100)),
    ]
}

fn create() -> impl Strategy<Value = Create> {
    (
        0..2u8,
        0..5u8,
        0..8u8,
        prop::option::weighted(0.6, -30..8i8),
        0..32u8,
    )
        .prop_map(|(stream, key, keys, start, options)| Create {
            stream,
            key,
            width: keys,
            start,
            options,
        })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => entry().prop_map(Step::Apply),
        1 => prop::collection::vec(entry(), 0..12).prop_map(Step::Snapshot),
        1 => prop::collection::vec(entry(), 5..30).prop_map(|mut entries| {
            entries.retain(|entry| matches!(entry, Entry::Txn(_)));
            Step::Burst(entries)
        }),
        2 => any::<u8>().prop_map(Step::RemoveCompacted),
        4 => create().prop_map(Step::Create),
        1 => any::<u8>().prop_map(Step::Cancel),
        2 => (0..2u8).prop_map(Step::RequestProgress),
        6 => Just(Step::Advance),
        6 => (0..2u8, 1..12u8).prop_map(|(stream, responses)| Step::Pull { stream, responses }),
        2 => (0..2u8).prop_map(Step::Deny),
        1 => Just(Step::AdvanceClock),
        2 => prop_oneof![3 => 1..20u8, 1 => 220..=255u8].prop_map(Step::Wait),
        1 => (0..2u8).prop_map(Step::Reopen),
    ]
}

fn run(steps: Vec<Vec<Step>>) {
    let mut world = World::new();
    for part in steps {
        for step in part {
            world.step(step);
        }
        world.drain();
        for stream in world.streams {
            world.send(
                stream,
                RequestUnion::ProgressRequest(pb::WatchProgressRequest {}),
            );
            let on_stream = |((id, _), _): &(&(StreamId, i64), &Client)| *id == stream;
            let future = |client: &Client| client.request.start_revision > world.revision();
            let clients: Vec<_> = world
                .clients
                .iter()
                .filter(on_stream)
                .map(|(_, client)| client)
                .collect();
            let expected = !clients.is_empty()
                && clients
                    .iter()
                    .all(|client| !client.canceled && !future(client));
            assert_eq!(
                world.pull(stream),
                expected,
                "a progress request gets a response exactly if the stream is synced"
            );
        }
    }
    world.now = Time(u64::MAX / 2);
    world.drain();
}

proptest! {
    #[test]
    fn delivered_events_equal_the_filtered_history(
        steps in prop::collection::vec(prop::collection::vec(step(), 1..80), 1..4),
    ) {
        run(steps);
    }
}
