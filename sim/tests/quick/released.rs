//! API compatibility test: code written against the first release, which must compile and pass with
//! every later version.
//!
//! Public structs are built with all of their fields and public enums are matched exhaustively, so
//! adding a field or variant breaks this test.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::disk::{Disk as _, DiskFile as _};
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::raftpb::Message;
use quorate_sim::check::linearizability::{Read, on_read};
use quorate_sim::check::{Facts, ledger::Ledger};
use quorate_sim::disk::{DiskFaults, SimDisk};
use quorate_sim::embedded::{self, Client, Cluster, Error};
use quorate_sim::history::{self, Found, History, KeyValue, Operation};
use quorate_sim::load::{Group, Load, Target as Asked, Work};
use quorate_sim::model::Model;
use quorate_sim::network::{Network, NetworkOptions};
use quorate_sim::options::{ClockOptions, ComparisonOptions, DiskOptions, Options, StorageOptions};
use quorate_sim::plan::{
    Comparison, Fault, Field, Kind, Predicate, Relation, Subject, Target, Term, Trigger,
};
use quorate_sim::random::{Purpose, Stream};
use quorate_sim::run::{SeedReport, catch_panics, run_options, run_scenario, run_seed};
use quorate_sim::scenario::{Gathered, Scenario};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

const RELIABLE_NETWORK: NetworkOptions = NetworkOptions {
    delay_ns: MILLISECOND,
    loss_ppm: 0,
    repeat_ppm: 0,
    overtake_ppm: 0,
    hold: false,
    bandwidth: 0,
    queue_max: u32::MAX,
};

/// Writes and reads one key repeatedly, and appends each operation with its result and timing to
/// `history`.
async fn run_register_client(client: Client, number: u64, history: Rc<RefCell<History>>) {
    let now_ns = || client.now().as_nanos() as u64;
    for round in 0..10 {
        let value = format!("{number}-{round}");
        let put = Operation::put(number, now_ns(), "k", &value);
        let put = match client.put("k", value).await {
            Ok(revision) => Some(put.answered(now_ns(), revision, vec![Found::Put])),
            Err(Error::Unknown) => Some(put),
            Err(Error::NotSent | Error::Refused(_)) => None,
        };
        history.borrow_mut().0.extend(put);

        let get = Operation::get(number, now_ns(), "k");
        let range = RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        };
        let Ok(response) = client.range(range).await else {
            continue;
        };
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let found = response.kvs.iter().map(|kv| KeyValue {
            key: text(&kv.key),
            value: text(&kv.value),
            mod_revision: kv.mod_revision,
        });
        let found = vec![Found::Got(found.collect())];
        let revision = response.header.unwrap().revision;
        let get = get.answered(now_ns(), revision, found);
        history.borrow_mut().0.push(get);
    }
}

#[test]
fn embedded_cluster_is_linearizable() {
    let options = embedded::Options {
        members: 3,
        heartbeat: Duration::from_millis(100),
        delay: (Duration::from_micros(200), Duration::from_millis(5)),
        sync: Duration::from_millis(1),
        call_timeout: Duration::from_secs(5),
    };
    let mut cluster = Cluster::new(3, options);
    assert!(cluster.run_until(Duration::from_secs(30), |it| it.leader().is_some()));
    cluster.crash_now_and_then(Duration::from_secs(1));
    let recorded = Rc::new(RefCell::new(History::default()));
    for number in 0..3 {
        let task = run_register_client(cluster.client(), number, Rc::clone(&recorded));
        cluster.spawn(task);
    }
    assert!(cluster.run_until_idle(Duration::from_secs(300)));

    let mut recorded = recorded.take();
    let stats = recorded.judge().unwrap();
    assert!(stats.writes > 0 && stats.reads > 0, "{stats:?}");

    let lines: Vec<_> = recorded.0.iter().map(history::write_line).collect();
    let (read, _) = history::read_lines(lines.join("\n").as_bytes()).unwrap();
    assert_eq!(read, recorded);

    // Append a stale read, which starts after all writes but returns revision 1 and no key. The
    // linearizability checker must reject it.
    let last_ns = cluster.now().as_nanos() as u64;
    let stale = Operation::get(9, last_ns, "k").answered(last_ns + 1, 1, vec![Found::Got(vec![])]);
    recorded.0.push(stale);
    assert!(matches!(
        recorded.judge(),
        Err(history::Fault::Violation { .. })
    ));
}

/// Returns options for three members and five clients. The leader crashes once its log has over 20
/// entries, and later another member loses power.
fn options() -> Options {
    let group = |work, clients| Group {
        work,
        clients,
        keys: 4,
        value_bytes_max: 100,
        think_ns: 20 * MILLISECOND,
        target: Asked::Any,
    };
    let term = |term, plus| Term { shown: term, plus };
    let has_entries = Predicate {
        text: "leader.last > 20".to_owned(),
        comparisons: vec![Comparison {
            left: term(Some((Subject::Leader, Field::Last)), 0),
            relation: Relation::More,
            right: term(None, 20),
        }],
    };
    let crash = Fault {
        name: "crash".to_owned(),
        kind: Kind::Crash,
        target: Target::Leader,
        from: Trigger::When {
            predicate: has_entries,
            at_most_ns: 3 * SECOND,
        },
        until: Trigger::At(SECOND / 2),
    };
    let power_loss = Fault {
        name: "power-loss".to_owned(),
        kind: Kind::PowerLoss,
        target: Target::NotSameAs(0),
        from: Trigger::At(4 * SECOND),
        until: Trigger::At(SECOND / 2),
    };
    Options {
        members: 3,
        tick: Duration::from_millis(50),
        election_ticks: 10,
        pre_vote: true,
        request_timeout: Duration::from_secs(3),
        safety_ns: 6 * SECOND,
        final_power_loss: true,
        load: Load {
            groups: vec![group(Work::Put, 3), group(Work::Get { is_local: false }, 2)],
            watch_response_bytes_max: 2 << 20,
        },
        storage: StorageOptions {
            checkpoint_bytes_min: 2_000,
            log_bytes_in_memory_max: 10_000,
            append_bytes_max: 300,
            segment_bytes: 8_192,
            prepares_segments: true,
            turn_ns: 50_000,
        },
        disk: DiskOptions {
            write_ns: 10_000,
            sync_ns: MILLISECOND,
            stall_ppm: 0,
            torn_ppm: 0,
        },
        network: RELIABLE_NETWORK,
        clocks: ClockOptions {
            rate_ppm: 200,
            forget: false,
        },
        plan: vec![crash, power_loss],
        restart_ns: SECOND / 2,
        quota_room_bytes: None,
        comparisons: ComparisonOptions {
            at_start: false,
            everything: Duration::ZERO,
            compactions: None,
        },
        core_first: false,
        crash_point: None,
    }
}

#[test]
fn seed_runs_with_explicit_options() {
    catch_panics();
    let SeedReport {
        seed,
        hash,
        events,
        simulated_ns,
        facts,
        counts,
        failure,
    } = run_options(5, options(), false);
    assert_eq!((seed, failure.map(|it| it.to_string())), (5, None));
    assert!(events > 100 && simulated_ns > 6 * SECOND);
    assert!(
        facts
            .iter()
            .any(|(name, count)| name == "linearizable.read" && count > 0)
    );
    assert!(counts.values().any(|count| *count > 0));
    assert_eq!(run_options(5, options(), false).hash, hash);
    assert!(run_seed(1, false).failure.is_none());
}

#[test]
fn scenario_parses_and_passes() {
    let text = "# A leader that crashes under load.\n\
        format = 1\nname = \"crash\"\n\
        [cluster]\nmembers = 3\n[time]\nsafety = \"5s\"\n\
        [[load]]\nkind = \"put\"\nclients = 4\nrate = 50\n\
        [[fault]]\ndo = \"crash\"\nnode = \"leader\"\nfrom = \"2s\"\nrestart_after = \"500ms\"\n\
        [expect]\npass = [\"raft.*\"]\nsometimes = [\"member.restarted\"]\n";
    let scenario = Scenario::parse("crash.toml", text).unwrap();
    assert_eq!(
        (scenario.name.as_str(), scenario.options(0).members),
        ("crash", 3)
    );
    let (mut facts, mut counts) = (Facts::new(), BTreeMap::new());
    for seed in 0..2 {
        let report = run_scenario(&scenario, seed, false);
        assert!(report.failure.is_none(), "{:?}", report.failure);
        facts.add(&report.facts);
        for (kind, count) in report.counts {
            *counts.entry(kind).or_insert(0) += count;
        }
    }
    let coverage = Gathered {
        facts: &facts,
        counts: &counts,
    };
    assert_eq!(scenario.expectations.unmet(&coverage), [""; 0]);
    let error = Scenario::parse("x.toml", "format = 2\n").unwrap_err();
    assert!(error.to_string().starts_with("x.toml:1:"), "{error}");
}

#[test]
fn every_workload_kind_has_a_name() {
    let all: [(&'static str, Work); 18] = Work::all();
    for (name, work) in all {
        assert_eq!(Work::named(name), Some(work));
    }
}

#[test]
fn reads_are_checked_against_the_log() {
    let (ledger, mut facts) = (Ledger::new(Model::new(1)), Facts::new());
    let request = RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    };
    let result = ledger.model().range(&request, 1, -1);
    let mut check = |floor_revision| {
        let read = Read {
            request: &request,
            result: &result,
            revision: 1,
            compacted: -1,
        };
        on_read(
            &mut facts,
            "linearizable.read",
            &ledger,
            &read,
            floor_revision,
        )
    };
    assert!(check(1).is_ok());
    assert_eq!(check(2).unwrap_err().property, "linearizable.read");
}

#[test]
fn disk_and_network_work_standalone() {
    let faults = DiskFaults {
        torn_ppm: 0,
        capacity_bytes: Some(1 << 20),
    };
    let mut disk = SimDisk::new(Stream::new(1, Purpose::Disk, 1), faults);
    let mut file = disk.create("kept", 4).unwrap();
    file.write_at(0, b"text").unwrap();
    file.sync().unwrap();
    disk.sync_directory("").unwrap();
    let disk = disk.lose_power();
    assert_eq!(disk.read_file("kept").as_deref(), Some(&b"text"[..]));

    let mut network = Network::new(1, RELIABLE_NETWORK);
    let message = Message {
        term: 7,
        ..Message::default()
    };
    let sent = network.send(0, MemberId(1), MemberId(2), &message);
    let delivery = sent.first.unwrap();
    assert!(delivery.at_ns > 0 && sent.again.is_none() && !sent.is_refused);
    assert_eq!(network.arrive(delivery), Some(message));
}

#[test]
#[expect(deprecated, reason = "tests a released name")]
fn uncounted_range_returns_the_keys() {
    let mut store = quorate_core::mvcc::Store::new();
    let mut txn = store.begin();
    txn.put(b"key", b"value", quorate_core::types::LeaseId(0));
    txn.end();
    let request = RangeRequest {
        key: "key".into(),
        ..RangeRequest::default()
    };
    let response = store.view().range_uncounted(&request).unwrap();
    assert_eq!(response.kvs[0].value, "value");
}
