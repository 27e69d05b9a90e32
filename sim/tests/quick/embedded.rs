//! Records the history of an embedded cluster's clients, and checks it for linearizability.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_sim::embedded::{Client, Cluster, Error, Options};
use quorate_sim::oracle::history::{self, History, HistoryError, KeyValue, Operation, StepResult};

/// Writes and reads one key repeatedly, and appends each operation with its result and timing to
/// `history`.
async fn run_register_client(client: Client, number: u64, history: Rc<RefCell<History>>) {
    let now_ns = || client.now().as_nanos() as u64;
    for round in 0..10 {
        let value = format!("{number}-{round}");
        let put = Operation::put(number, now_ns(), "k", &value);
        let put = match client.put("k", value).await {
            Ok(revision) => Some(put.with_response(now_ns(), revision, vec![StepResult::Put])),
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
        let found = vec![StepResult::Got(found.collect())];
        let revision = response.header.unwrap().revision;
        let get = get.with_response(now_ns(), revision, found);
        history.borrow_mut().0.push(get);
    }
}

#[test]
fn embedded_cluster_is_linearizable() {
    let mut cluster = Cluster::new(3, Options::default());
    assert!(cluster.run_until(Duration::from_secs(30), |it| it.leader().is_some()));
    cluster.inject_crashes(Duration::from_secs(1));
    let recorded = Rc::new(RefCell::new(History::default()));
    for number in 0..3 {
        let task = run_register_client(cluster.client(), number, Rc::clone(&recorded));
        cluster.spawn(task);
    }
    assert!(cluster.run_until_idle(Duration::from_secs(300)));

    let mut recorded = recorded.take();
    let stats = recorded.check().unwrap();
    assert!(stats.writes > 0 && stats.reads > 0, "{stats:?}");

    let lines: Vec<_> = recorded.0.iter().map(history::write_line).collect();
    let (read, _) = history::read_lines(lines.join("\n").as_bytes()).unwrap();
    assert_eq!(read, recorded);

    // Append a stale read, which starts after all writes but returns revision 1 and no key. The
    // linearizability checker must reject it.
    let last_ns = cluster.now().as_nanos() as u64;
    let stale = Operation::get(9, last_ns, "k").with_response(
        last_ns + 1,
        1,
        vec![StepResult::Got(vec![])],
    );
    recorded.0.push(stale);
    assert!(matches!(
        recorded.check(),
        Err(HistoryError::Violation { .. })
    ));
}
