//! Tests for the black-box linearizability checker and its file formats.

use super::fixtures::*;
use super::*;

fn swap(start_ns: u64, key: &str, expected: i64, value: &str) -> Operation {
    Operation {
        compares: vec![Compare {
            key: key.to_owned(),
            is: CompareCondition::ModRevision(expected),
        }],
        failure: vec![Step::Get(Keys::one(key))],
        ..Operation::put(0, start_ns, key, value)
    }
}

/// Returns a failed compare-and-swap of key `k`. If `found` is set, the transaction's failure
/// branch reads the key, and `found` is the `(value, mod revision)` that the read returns.
fn failed_swap(
    start_ns: u64,
    expected: i64,
    value: &str,
    found: Option<(&str, i64)>,
    revision: i64,
) -> Operation {
    let mut swap = swap(start_ns, "k", expected, value);
    let results = Vec::from_iter(found.map(|(value, at)| got(&[("k", value, at)])));
    swap.failure.truncate(results.len());
    swap = swap.with_response(start_ns + 5, revision, results);
    swap.answer.as_mut().unwrap().succeeded = false;
    swap
}

fn check(operations: &[Operation]) -> Result<CheckStats, HistoryError> {
    let history = History(operations.to_vec());
    // Every test history must also round-trip through the JSON Lines format.
    let lines = operations.iter().map(|it| write_line(it) + "\n\n");
    let text: String = lines.collect();
    let (again, lines) = read_lines(text.as_bytes()).unwrap();
    assert_eq!(again, history);
    assert_eq!(lines.last().copied(), Some(operations.len() * 2 - 1));
    history.check()
}

fn violation(operations: &[Operation]) -> (usize, String) {
    match check(operations).unwrap_err() {
        HistoryError::Violation {
            operation, reason, ..
        } => (operation, reason),
        other => panic!("{other}"),
    }
}

#[test]
fn accepts_linearizable_history() {
    let stats = check(&[
        put(0, "k", "a", 2),
        read(10, "k", ("a", 2), 2),
        Operation::put(0, 11, "k", "lost"),
        Operation::put(0, 12, "k", "b"),
        read(20, "k", ("b", 3), 3),
        swap(30, "k", 3, "c").with_response(35, 4, vec![StepResult::Put]),
        failed_swap(40, 3, "d", Some(("c", 4)), 4),
        Operation::delete(0, 50, "k").with_response(55, 5, vec![StepResult::Deleted(1)]),
        Operation::delete(0, 60, "k").with_response(65, 5, vec![StepResult::Deleted(0)]),
        read_absent(70, "k", 5),
    ]);
    let stats = stats.unwrap();
    assert_eq!((stats.writes, stats.reads), (3, 5));
    assert_eq!((stats.unknown, stats.unknown_seen), (2, 1));
}

#[test]
fn assumes_put_when_swap_started_too_late() {
    let stats = check(&[
        Operation::put(0, 10, "k", "lost"),
        put(20, "other", "a", 3),
        // Neither the first put nor this compare-and-swap gets a response. The delete below finds
        // `k` at revision 4, so one of the two created `k` earlier. The compare-and-swap cannot
        // have done so: it started after revision 3 was returned, and the delete has revision 4.
        // The first put must therefore have taken effect, at revision 2.
        swap(30, "k", 0, "late"),
        Operation::delete(0, 40, "k").with_response(45, 4, vec![StepResult::Deleted(1)]),
    ]);
    assert_eq!(stats.unwrap().unknown_seen, 1);
}

#[test]
fn comparison_need_not_see_a_version_between_two_lost_writes() {
    let history = |revision| {
        [
            put(0, "k", "a", 2),
            Operation::delete(0, 10, "k"),
            swap(11, "k", 0, "b"),
            failed_swap(20, 0, "c", None, revision),
            read(30, "k", ("b", 4), 4),
        ]
    };
    assert_eq!(check(&history(4)).unwrap().unknown_seen, 2);
    // At revision 3, the key must have been absent.
    assert_eq!(violation(&history(3)).0, 4);
}

fn keys(key: &str, range_end: &str) -> Keys {
    Keys {
        key: key.to_owned(),
        range_end: Some(range_end.to_owned()),
    }
}

#[test]
fn lost_range_delete_need_not_have_the_first_free_revision() {
    let history = |revision| {
        [
            put(0, "a", "1", 2),
            put(0, "b", "2", 3),
            Operation::of(0, 10, Step::Delete(keys("a", "c"))),
            // Writes to other keys have revisions 4 and 5.
            read(20, "b", ("2", 3), revision),
            read_absent(30, "a", 6),
        ]
    };
    assert_eq!(check(&history(5)).unwrap().unknown_seen, 1);
    assert_eq!(violation(&history(6)).0, 4);
}

#[test]
fn one_read_can_reveal_many_lost_writes() {
    let names: Vec<_> = (10..40).map(|it| format!("k{it}")).collect();
    let puts = names.iter().map(|key| Operation::put(0, 0, key, "v"));
    let kvs: Vec<_> = (2..)
        .zip(&names)
        .map(|(at, key)| (&key[..], "v", at))
        .collect();
    let read = Operation::of(0, 10, Step::Get(keys("k", "l")));
    let read = read.with_response(15, 31, vec![got(&kvs)]);
    let history: Vec<_> = puts.chain([read]).collect();
    assert_eq!(check(&history).unwrap().unknown_seen, 30);
}

/// Each delete could have one of ten revisions, and the search must not try their combinations.
#[test]
fn detects_one_vanished_key_more_than_there_are_lost_deletes() {
    let mut history = vec![Operation::delete(0, 0, "k"); 30];
    for round in 0..31 {
        let at = 2 + round as i64 * 11;
        history.push(put(100 * round, "k", "v", at));
        history.push(read_absent(100 * round + 50, "k", at + 10));
    }
    assert_eq!(violation(&history).0, history.len() - 1);
}

#[test]
fn each_of_two_equal_lost_deletes_must_have_started_in_time() {
    let history = |revision| {
        [
            Operation::delete(0, 0, "k"),
            put(0, "k", "a", 2),
            read_absent(10, "k", 3),
            put(20, "k", "b", 4),
            read_absent(30, "other", 5),
            Operation::delete(0, 40, "k"),
            read_absent(50, "k", revision),
        ]
    };
    assert_eq!(check(&history(6)).unwrap().unknown_seen, 2);
    assert_eq!(violation(&history(5)).0, 6);
}

#[test]
fn each_lost_write_needs_its_own_revision() {
    let history = |revision| {
        let mut history = vec![
            put(0, "a", "1", 2),
            put(0, "b", "2", 3),
            put(0, "c", "3", 4),
        ];
        history.extend(["a", "b", "c"].map(|key| Operation::delete(0, 10, key)));
        history.extend(["a", "b", "c"].map(|key| read_absent(20, key, revision)));
        let read = Operation::of(0, 30, Step::Get(keys("a", "d")));
        history.push(read.with_response(35, 10, vec![got(&[])]));
        history
    };
    assert_eq!(check(&history(7)).unwrap().unknown_seen, 3);
    assert_eq!(violation(&history(6)).0, 8);
}

#[test]
fn one_lost_delete_can_explain_a_read_and_an_earlier_comparison() {
    // The last read shows that the swap ran at revision 5, so the delete must have revision 4.
    let stats = check(&[
        put(0, "a", "1", 2),
        put(0, "b", "2", 3),
        Operation::of(0, 10, Step::Delete(keys("a", "c"))),
        Operation {
            success: Operation::put(0, 10, "c", "3").success,
            ..swap(10, "b", 0, "unused")
        },
        read_absent(20, "a", 6),
        read(30, "c", ("3", 5), 6),
    ]);
    assert_eq!(stats.unwrap().unknown_seen, 2);
}

#[test]
fn detects_deletion_from_an_empty_range() {
    let delete = Operation::of(0, 0, Step::Delete(keys("b", "a")));
    violation(&[delete.with_response(5, 2, vec![StepResult::Deleted(1)])]);
}

#[test]
fn detects_stale_read() {
    let after_puts = |last| [put(0, "k", "a", 2), put(10, "k", "b", 3), last];
    let stale = after_puts(read(20, "k", ("a", 2), 2));
    assert_eq!(violation(&stale).0, 2);
    // The read is also stale if its header claims the current revision.
    let lying = after_puts(read(20, "k", ("a", 2), 3));
    assert_eq!(violation(&lying).0, 2);
}

#[test]
fn detects_lost_write() {
    let lost = [
        put(0, "k", "a", 2),
        put(10, "k", "b", 3),
        put(20, "j", "c", 4),
        read(30, "k", ("a", 2), 4),
    ];
    let (operation, reason) = violation(&lost);
    assert_eq!(operation, 3);
    assert!(reason.contains("\"b\" (mod revision 3)"), "{reason}");
    let gone = [put(0, "k", "a", 2), read_absent(10, "k", 2)];
    assert_eq!(violation(&gone).0, 1);
}

#[test]
fn detects_duplicate_write() {
    let twice = [
        Operation::put(0, 0, "k", "a"),
        read(10, "k", ("a", 2), 2),
        put(20, "k", "b", 3),
        read(30, "k", ("a", 4), 4),
    ];
    assert_eq!(violation(&twice).0, 3);
    let known = [
        put(0, "k", "a", 2),
        put(10, "k", "b", 3),
        read(20, "k", ("a", 4), 4),
    ];
    assert_eq!(violation(&known).0, 2);
}

#[test]
fn detects_value_that_was_never_written() {
    let ghost = [put(0, "k", "a", 2), read(10, "k", ("ghost", 3), 3)];
    assert_eq!(violation(&ghost).0, 1);
    let failed_but_applied = [
        put(0, "k", "a", 2),
        failed_swap(10, 1, "b", Some(("a", 2)), 2),
        read(20, "k", ("b", 3), 3),
    ];
    assert_eq!(violation(&failed_but_applied).0, 2);
}

#[test]
fn detects_real_time_order_violation() {
    let reordered = [put(0, "k", "a", 3), put(10, "j", "b", 2)];
    assert_eq!(violation(&reordered).0, 1);
    let one_revision = [put(0, "k", "a", 2), put(1, "j", "b", 2)];
    violation(&one_revision);
    // The first read returns revision 3 before the put of `k` starts, so that put must have a
    // higher revision. The last read contradicts this by finding `k` with mod revision 3.
    let early = [
        put(0, "j", "x", 4),
        read_absent(0, "j", 3),
        Operation::put(0, 10, "k", "a"),
        read(20, "k", ("a", 3), 4),
    ];
    violation(&early);
}

#[test]
fn detects_wrong_compare_and_swap_outcome() {
    let wrong = [
        put(0, "k", "a", 2),
        put(10, "k", "b", 3),
        swap(20, "k", 2, "c").with_response(25, 4, vec![StepResult::Put]),
    ];
    assert_eq!(violation(&wrong).0, 2);
    let spurious_failure = [
        put(0, "k", "a", 2),
        failed_swap(10, 2, "c", Some(("a", 2)), 2),
    ];
    assert_eq!(violation(&spurious_failure).0, 1);
}

#[test]
fn indeterminate_write_may_depend_on_another() {
    // The put of `b` and the compare-and-swap both lack a response. The read finds `c`, so the swap
    // succeeded. The swap expects mod revision 3, so the put of `b` must have committed at
    // revision 3. The checker must therefore assume that both writes took effect.
    let chain = [
        put(0, "k", "a", 2),
        Operation::put(0, 10, "k", "b"),
        swap(11, "k", 3, "c"),
        read(20, "k", ("c", 4), 4),
    ];
    assert_eq!(check(&chain).unwrap().unknown_seen, 2);
    // Now add a put of `j` at revision 3. The put of `b` can no longer have revision 3, which the
    // compare-and-swap expects, so the history is not linearizable.
    let no_free_revision = [
        put(0, "k", "a", 2),
        put(0, "j", "x", 3),
        Operation::put(0, 10, "k", "b"),
        swap(11, "k", 3, "c"),
        read(20, "k", ("c", 4), 4),
    ];
    assert_eq!(violation(&no_free_revision).0, 4);
}

#[test]
fn failed_comparison_reveals_indeterminate_write() {
    let mut history = vec![
        put(0, "k", "a", 2),
        Operation::put(0, 10, "k", "b"),
        Operation::put(0, 10, "k", "c"),
        failed_swap(20, 2, "d", None, 3),
    ];
    check(&history).unwrap();
    history.push(read(30, "k", ("b", 3), 3));
    check(&history).unwrap();
    history[4] = read(30, "k", ("a", 2), 3);
    assert_eq!(violation(&history).0, 4);
    // The put of `b` gets no response, so its outcome is unknown. The compare-and-swap reveals
    // nothing about the put: it expects mod revision 7, so it fails either way. Only the final read
    // shows that the put took effect, at revision 3. The checker must accept this history by
    // ordering the put before the compare-and-swap.
    let later = [
        put(0, "k", "a", 2),
        Operation::put(0, 1, "k", "b"),
        failed_swap(20, 7, "d", None, 4),
        read(30, "k", ("b", 3), 4),
    ];
    check(&later).unwrap();
}

#[test]
fn indeterminate_delete_takes_effect_at_most_once() {
    let history = |times: u64| {
        let mut history = vec![Operation::delete(0, 0, "k"); 2];
        for time in 0..times {
            let at = time as i64 * 2;
            history.push(put(100 * time, "k", &format!("{time}"), 2 + at));
            history.push(read_absent(100 * time + 50, "k", 3 + at));
        }
        history
    };
    assert_eq!(check(&history(2)).unwrap().unknown_seen, 2);
    assert_eq!(violation(&history(3)).0, 7);
}

#[test]
fn range_reads_are_atomic() {
    let range = |start_ns, found: &[(&str, &str, i64)], revision| {
        let operation = Operation::of(0, start_ns, Step::Get(keys("a", "c")));
        operation.with_response(start_ns + 5, revision, vec![got(found)])
    };
    let both = [
        put(0, "a", "1", 2),
        Operation::put(0, 1, "b", "2"),
        put(2, "c", "3", 4),
        range(10, &[("a", "1", 2), ("b", "2", 3)], 4),
    ];
    assert_eq!(check(&both).unwrap().groups, 2);
    let torn = [
        put(0, "a", "1", 2),
        put(0, "b", "2", 3),
        range(0, &[("b", "2", 3)], 3),
    ];
    assert_eq!(violation(&torn).0, 2);
}

#[test]
fn indeterminate_transaction_is_atomic() {
    let mut both = Operation::put(0, 0, "a", "1");
    both.success.extend(Operation::put(0, 0, "b", "1").success);
    let first = read(10, "a", ("1", 2), 2);
    check(&[both.clone(), first.clone(), read(20, "b", ("1", 2), 2)]).unwrap();
    let torn = [both, first, read_absent(20, "b", 2)];
    assert_eq!(violation(&torn).0, 2);
}

/// A lost put would explain the comparison, and a lost delete would explain the read.
#[test]
fn rejects_a_swap_that_finds_its_key_both_present_and_absent() {
    let mut history = Vec::new();
    for number in 0..15 {
        history.push(Operation::put(0, 0, "k", &number.to_string()));
        history.push(Operation::delete(0, 0, "k"));
    }
    let mut contradictory = swap(10, "k", 0, "a").with_response(15, 60, vec![got(&[])]);
    contradictory.answer.as_mut().unwrap().succeeded = false;
    history.push(contradictory);
    assert_eq!(violation(&history).0, 30);
}

fn delete_all(start_ns: u64) -> Operation {
    let keys = Keys {
        key: "k".to_owned(),
        range_end: Some("l".to_owned()),
    };
    Operation::of(0, start_ns, Step::Delete(keys))
}

#[test]
fn unused_revisions_are_not_tried_one_by_one() {
    let high = 1_000_000_000;
    // The lost put explains the delete only if its comparison held, which it never did.
    let mut lost = Operation::put(0, 0, "k", "a");
    lost.compares.push(Compare {
        key: "j".to_owned(),
        is: CompareCondition::Value("never written".to_owned()),
    });
    let delete = delete_all(10).with_response(15, high, vec![StepResult::Deleted(1)]);
    let history = [lost, delete];
    let verdict = History(history.to_vec()).check_with_limit(100);
    assert!(
        matches!(verdict, Err(HistoryError::Violation { .. })),
        "{verdict:?}"
    );
}

#[test]
fn lost_write_can_have_a_revision_that_only_another_lost_write_compares() {
    let lost = [Operation::put(0, 0, "k", "a"), swap(1, "k", 700, "b")];
    check(&[&lost[..], &[read(10, "k", ("b", 900), 900)]].concat()).unwrap();
}

#[test]
fn rejects_a_delete_of_more_keys_than_there_were_revisions() {
    let puts = (0..50).map(|it| Operation::put(0, 0, &format!("k{it}"), "a"));
    let mut history: Vec<_> = puts.collect();
    history.push(delete_all(10).with_response(15, 51, vec![StepResult::Deleted(50)]));
    check(&history).unwrap();
    history[50] = delete_all(10).with_response(15, 50, vec![StepResult::Deleted(50)]);
    assert_eq!(violation(&history).0, 50);
}

#[test]
fn search_gives_up_at_step_limit() {
    let mut history = vec![put(0, "k", "a", 2)];
    history.extend((0..50).map(|it| Operation::put(0, 1, "k", &format!("b{it}"))));
    history.push(read(10, "k", ("b49", 3), 3));
    let verdict = History(history).check_with_limit(1);
    assert!(
        matches!(verdict, Err(HistoryError::GaveUp { .. })),
        "{verdict:?}"
    );
}

#[test]
fn rejects_malformed_responses() {
    let malformed = [
        put(5, "k", "a", 2).with_response(1, 2, vec![StepResult::Put]),
        put(5, "k", "a", 2).with_response(9, 2, Vec::new()),
        put(5, "k", "a", 2).with_response(9, 2, vec![got(&[])]),
        Operation::get(1, 5, "k").with_response(10, 2, vec![got(&[("j", "a", 2)])]),
    ];
    for operation in malformed {
        let verdict = History(vec![operation]).check();
        assert!(
            matches!(verdict, Err(HistoryError::Malformed { .. })),
            "{verdict:?}"
        );
    }
}

#[test]
fn parse_errors_report_line_and_reason() {
    let good = r#"{"began_ns": 1, "put": {"key": "k", "value": "v"}}"#;
    for (line, reason) in [
        ("{", "EOF"),
        ("[]", "the line must be an object"),
        (r#"{"began_ns": 1}"#, "one of put, get, delete and txn"),
        (
            r#"{"put": {"key": "k", "value": "v"}}"#,
            "is missing the field \"began_ns\"",
        ),
        (
            r#"{"began_ns": -1, "get": {"key": "k"}}"#,
            "must be a number of nanoseconds",
        ),
        (
            r#"{"began_ns": 1, "get": {"key": "k"}, "extra": 1}"#,
            "unknown field \"extra\"",
        ),
        (
            r#"{"began_ns": 1, "get": {"key": "k"}, "ended_ns": 2, "revision": 2}"#,
            "is missing the field \"kvs\"",
        ),
        (
            r#"{"began_ns": 1, "get": {"key": "k"}, "put": {"key": "k", "value": "v"}}"#,
            "one of put, get and delete",
        ),
    ] {
        let text = format!("{good}\n{line}\n");
        let error = read_lines(text.as_bytes()).unwrap_err();
        assert_eq!(error.line, 2);
        assert!(error.to_string().contains(reason), "{error}");
    }
}

/// A sample history: two puts (one without a response), reads, a successful and a failed
/// compare-and-swap, and a delete.
const SAMPLE_HISTORY: &str = r#"{"client":1,"began_ns":10,"ended_ns":20,"put":{"key":"a","value":"1"},"revision":2}
{"client":2,"began_ns":12,"put":{"key":"a","value":"\"2"}}
{"client":1,"began_ns":30,"ended_ns":40,"get":{"key":"a"},"revision":3,"kvs":[{"key":"a","value":"\"2","mod_revision":3}]}
{"client":2,"began_ns":50,"ended_ns":60,"txn":{"compare":[{"key":"a","mod_revision":3}],"success":[{"put":{"key":"a","value":"4"}}],"failure":[]},"revision":4,"succeeded":true,"results":[{}]}
{"client":1,"began_ns":61,"ended_ns":62,"get":{"key":"b"},"revision":4,"kvs":[]}
{"client":1,"began_ns":70,"ended_ns":80,"delete":{"key":"a"},"revision":5,"deleted":1}
{"client":1,"began_ns":90,"ended_ns":95,"txn":{"compare":[{"key":"a","mod_revision":3}],"success":[{"put":{"key":"a","value":"5"}}],"failure":[]},"revision":5,"succeeded":false,"results":[]}
"#;

#[test]
fn exports_history_to_elle() {
    let (history, _) = read_lines(SAMPLE_HISTORY.as_bytes()).unwrap();
    expect_test::expect![[r#"
        [{:index 0 :time 10 :process 1 :type :invoke :f :txn :value [[:w "a" "1"]]}
         {:index 1 :time 12 :process 2 :type :invoke :f :txn :value [[:w "a" "\"2"]]}
         {:index 2 :time 20 :process 1 :type :ok :f :txn :value [[:w "a" "1"]]}
         {:index 3 :time 30 :process 1 :type :invoke :f :txn :value [[:r "a" nil]]}
         {:index 4 :time 40 :process 1 :type :ok :f :txn :value [[:r "a" "\"2"]]}
         {:index 5 :time 50 :process 100002 :type :invoke :f :txn :value [[:r "a" nil] [:w "a" "4"]]}
         {:index 6 :time 60 :process 100002 :type :ok :f :txn :value [[:r "a" "\"2"] [:w "a" "4"]]}
         {:index 7 :time 61 :process 1 :type :invoke :f :txn :value [[:r "b" nil]]}
         {:index 8 :time 62 :process 1 :type :ok :f :txn :value [[:r "b" nil]]}
         {:index 9 :time 70 :process 1 :type :invoke :f :txn :value [[:w "a" "deleted by 5.0"]]}
         {:index 10 :time 80 :process 1 :type :ok :f :txn :value [[:w "a" "deleted by 5.0"]]}
         {:index 11 :time 90 :process 1 :type :invoke :f :txn :value [[:r "a" nil] [:w "a" "5"]]}
         {:index 12 :time 95 :process 1 :type :fail :f :txn :value [[:r "a" nil] [:w "a" "5"]]}
         {:index 13 :time 95 :process 2 :type :info :f :txn :value [[:w "a" "\"2"]]}]
    "#]]
    .assert_eq(&write_elle(&history));
}

#[test]
fn exports_history_to_porcupine() {
    let (history, _) = read_lines(SAMPLE_HISTORY.as_bytes()).unwrap();
    let text = write_porcupine(&history).unwrap();
    let exported: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(exported.as_array().unwrap().len(), 7);
    let expected = serde_json::json!({
        "ClientId": 2, "Call": 12, "Return": 96, "Metadata": 0,
        "Input": {"compare": [], "success": [{"put": {"key": "a", "value": "\"2"}}], "failure": []},
        "Output": null,
    });
    assert_eq!(exported[1], expected);
    assert_eq!(exported[4]["Metadata"], 1, "no operation connects the keys");
    let response =
        serde_json::json!({"revision": 5, "succeeded": true, "results": [{"deleted": 1}]});
    assert_eq!(exported[5]["Output"], response);
}
