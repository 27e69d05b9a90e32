//! Tests the black-box linearizability checker on a history recorded during the run. The history
//! holds the client operations on *registers*, a set of keys reserved for one workload.
//!
//! The black-box checker ([`crate::oracle::history`]) sees only requests and responses, never the Raft log.
//! At the end of a run, it checks two histories: the real one, and a copy in which one response is
//! falsified. This module also compares both histories with the committed Raft log. If a history
//! matches the log, the black-box checker must not reject that history.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response as Part;

use quorate_core::protocol::interface::Response;

use super::ledger::Ledger;
use super::outcome::Checked;
use super::symptoms::Symptom;
use super::{Facts, show};
use crate::oracle::history::{
    CheckStats, Compare, CompareCondition, History, HistoryError, KeyValue, Keys, Operation,
    OperationResponse, Step, StepResult,
};
use crate::runtime::random::Stream;

/// The result of a self-test of the black-box linearizability checker. The test copies the client
/// history, falsifies one response in the copy, and runs the checker on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TamperVerdict {
    /// The falsified history contradicts the committed Raft log, and the black-box checker rejects
    /// it.
    Seen,
    /// The falsified history contradicts the committed Raft log, but is still linearizable. The
    /// black-box linearizability checker does not see the Raft log, so the checker accepts the
    /// history.
    Explained,
    /// The change to the response was harmless: the history is still consistent with the committed
    /// Raft log.
    Harmless,
    /// The history contains no response that could be altered, so the checker was not tested.
    Nothing,
}

/// Checks `history` in two ways: against the committed Raft log, and with the black-box
/// linearizability checker.
///
/// Then tests whether these two checks can detect an error, by falsifying one response in a copy of
/// the history. The returned verdict tells which checks rejected the copy.
pub(crate) fn check(
    facts: &mut Facts,
    ledger: &Ledger,
    history: &History,
    stream: &mut Stream,
) -> Checked<TamperVerdict> {
    let (white_box, _) = cross_check(facts, ledger, history)?;
    facts.check(Symptom::HistoryContradictsLog, white_box.is_ok(), || {
        let reason = white_box.as_ref().err().map_or("", String::as_str);
        format!("the history that clients observed contradicts the committed log: {reason}")
    })?;
    let mut copy = history.clone();
    if !tamper(&mut copy, ledger, stream) {
        return Ok(TamperVerdict::Nothing);
    }
    let (white_box, black_box) = cross_check(facts, ledger, &copy)?;
    Ok(match (white_box, black_box) {
        (Ok(()), _) => TamperVerdict::Harmless,
        (Err(_), true) => TamperVerdict::Explained,
        (Err(_), false) => TamperVerdict::Seen,
    })
}

/// Checks `history` in two ways, and returns both verdicts. The white-box check compares the
/// history with the committed Raft log. The black-box check tests linearizability from the history
/// alone.
///
/// Fails if the black-box check reaches no verdict, or if it rejects a history that the white-box
/// check accepts.
fn cross_check(
    facts: &mut Facts,
    ledger: &Ledger,
    history: &History,
) -> Checked<(Result<(), String>, bool)> {
    let (white_box, black_box) = (check_against_log(ledger, history), history.check());
    let operations = history.0.len();
    compare_verdicts(facts, operations, &white_box, &black_box)?;
    Ok((white_box, black_box.is_ok()))
}

fn compare_verdicts(
    facts: &mut Facts,
    operations: usize,
    white_box: &Result<(), String>,
    black_box: &Result<CheckStats, HistoryError>,
) -> Checked {
    let is_decided = !matches!(
        &black_box,
        Err(HistoryError::GaveUp { .. } | HistoryError::Malformed { .. })
    );
    let agrees = is_decided && (black_box.is_ok() || white_box.is_err());
    let symptom = match is_decided {
        true => Symptom::CheckersDisagree,
        false => "linearizable.history".into(),
    };
    facts.check(symptom, agrees, || {
        let error = black_box.as_ref().err().map(ToString::to_string);
        let error = error.unwrap_or_default();
        match is_decided {
            true => format!(
                "the linearizability checker rejected a history of {operations} operations that \
                 matches the committed log: {error}"
            ),
            false => format!(
                "the linearizability checker could not decide a history of {operations} \
                 operations: {error}"
            ),
        }
    })
}

/// Checks the client history against the committed Raft log:
///
/// - Each response matches the reference model at the response's revision.
/// - Revisions respect real-time order.
/// - Only the history's own operations changed the keys that appear in the history.
fn check_against_log(ledger: &Ledger, history: &History) -> Result<(), String> {
    check_changes_have_writers(ledger, history, &revision_floors(history)?)?;
    for (number, operation) in history.0.iter().enumerate() {
        check_response(ledger, operation)
            .map_err(|reason| format!("operation {number}: {reason}"))?;
    }
    Ok(())
}

/// Returns a lower bound on the revision of each operation. An operation's bound is the highest
/// revision among the operations that finished before it started. Fails if an operation's revision
/// is below its bound. Also fails if a write's revision equals its bound, because a write must
/// create a new revision.
fn revision_floors(history: &History) -> Result<Vec<i64>, String> {
    let mut times = Vec::new();
    for (number, operation) in history.0.iter().enumerate() {
        times.push((operation.began_ns, true, number));
        if let Some(response) = &operation.answer {
            times.push((response.ended_ns, false, number));
        }
    }
    // On equal timestamps, sort starts before ends, so that the operations count as concurrent.
    times.sort_by_key(|(at_ns, is_start, _)| (*at_ns, !is_start));
    let mut floors = vec![0; history.0.len()];
    let mut highest = 0;
    for (_, is_start, number) in times {
        let response = history.0[number].answer.as_ref();
        if is_start {
            floors[number] = highest;
        }
        let Some(response) = response else { continue };
        let (revision, wrote) = (response.revision, response.is_write());
        if !is_start {
            highest = highest.max(revision);
        } else if revision < highest || (wrote && revision == highest) {
            return Err(format!(
                "operation {number} returned revision {revision}, but an operation that finished \
                 before it started had already returned revision {highest}"
            ));
        }
    }
    Ok(floors)
}

/// Checks that no key changed without a client writing it. For each key that `history` mentions,
/// every committed change must come from an operation in `history`. That operation must be one of
/// the following:
///
/// - A completed write that returned the change's revision.
/// - A write that got no response, but that would make the same change. The change's revision must
///   then exceed the write's entry in `floors`, which is the highest revision that any operation
///   had returned when the write started.
fn check_changes_have_writers(
    ledger: &Ledger,
    history: &History,
    floors: &[i64],
) -> Result<(), String> {
    let (mut keys, mut completed) = (BTreeSet::new(), BTreeSet::new());
    let mut values: BTreeMap<_, i64> = BTreeMap::new();
    let mut deletions: BTreeMap<_, Vec<i64>> = BTreeMap::new();
    for (operation, floor) in history.0.iter().zip(floors) {
        for step in operation.steps() {
            keys.insert(step.key().as_bytes());
            if let Step::Put { key, value } = step {
                let lowest = values.entry((key.as_bytes(), value.as_bytes()));
                let lowest = lowest.or_insert(*floor);
                *lowest = (*lowest).min(*floor);
            }
            if let (Step::Delete(target), None) = (step, &operation.answer) {
                let floors = deletions.entry(target.key.as_bytes()).or_default();
                floors.push(*floor);
            }
        }
        if let Some(response) = &operation.answer
            && response.is_write()
        {
            completed.insert(response.revision);
        }
    }
    for change in ledger.model().changes_from(1) {
        let (key, revision) = (&change.kv.key[..], change.kv.mod_revision);
        if !keys.contains(key) || completed.contains(&revision) {
            continue;
        }
        let is_known = if change.deleted {
            // Match this deletion with a delete request that received no response. Each request can
            // explain only one deletion, so remove the matched request from the list.
            //
            // The request must have started before the deletion's revision. If several requests
            // qualify, the choice does not matter: this loop visits changes in revision order, so
            // all of them also qualify for every later deletion.
            let floors = deletions.entry(key).or_default();
            let fits = floors.iter().position(|floor| *floor < revision);
            fits.map(|index| floors.swap_remove(index)).is_some()
        } else {
            let floor = values.get(&(key, &change.kv.value[..]));
            floor.is_some_and(|floor| *floor < revision)
        };
        if !is_known {
            return Err(format!("no client operation accounts for {change}"));
        }
    }
    Ok(())
}

fn check_response(ledger: &Ledger, operation: &Operation) -> Result<(), String> {
    let Some(response) = &operation.answer else {
        return Ok(());
    };
    let (model, revision) = (ledger.model(), response.revision);
    if revision > model.revision() {
        return Err(format!(
            "it returned revision {revision}, which was never committed"
        ));
    }
    let wrote = response.is_write();
    let before = revision - i64::from(wrote);
    let mod_revision = |key: &str| {
        let kv = model.get(key.as_bytes(), before);
        kv.map_or(0, |kv| kv.mod_revision)
    };
    let holds = |compare: &Compare| match &compare.is {
        CompareCondition::ModRevision(revision) => mod_revision(&compare.key) == *revision,
        CompareCondition::Value(value) => {
            let kv = model.get(compare.key.as_bytes(), before);
            kv.is_some_and(|kv| kv.value == value.as_bytes())
        }
    };
    if operation.compares.iter().all(holds) != response.succeeded {
        return Err(format!(
            "it took the wrong transaction branch at revision {revision}"
        ));
    }
    let chosen = operation.branch(response.succeeded);
    for (step, found) in chosen.iter().zip(&response.results) {
        let fits = match (step, found) {
            (Step::Put { key, value }, StepResult::Put) => {
                let kv = model.get(key.as_bytes(), revision);
                kv.is_some_and(|kv| kv.mod_revision == revision && kv.value == value.as_bytes())
            }
            (Step::Get(keys), StepResult::Got(found)) => {
                let kv = model.get(keys.key.as_bytes(), revision);
                let expected = kv.map(|kv| KeyValue {
                    key: keys.key.clone(),
                    value: text(&kv.value),
                    mod_revision: kv.mod_revision,
                });
                found.iter().eq(expected.iter())
            }
            (Step::Delete(keys), StepResult::Deleted(count)) => {
                let existed = mod_revision(&keys.key) > 0;
                let is_gone = model.get(keys.key.as_bytes(), revision).is_none();
                is_gone && *count == i64::from(existed)
            }
            _ => false,
        };
        if !fits {
            return Err(format!(
                "{}, which does not match the log at revision {revision}",
                show_step(step, found)
            ));
        }
    }
    Ok(())
}

fn show_step(step: &Step, found: &StepResult) -> String {
    let step = match step {
        Step::Put { key, value } => format!("its put of key {key:?} = {value:?}"),
        Step::Get(keys) => format!("its get of key {:?}", keys.key),
        Step::Delete(keys) => format!("its delete of key {:?}", keys.key),
    };
    match found {
        StepResult::Put => format!("{step} succeeded"),
        StepResult::Deleted(count) => format!("{step} deleted {}", show::count(count, "key")),
        StepResult::Got(kvs) => {
            let values = kvs
                .iter()
                .map(|kv| format!("{:?} (mod revision {})", kv.value, kv.mod_revision));
            format!("{step} returned {}", show::list(values))
        }
    }
}

/// Falsifies one random response with a stale value, a missing key, a value that was never written,
/// or a wrong revision. Returns whether `history` was changed.
fn tamper(history: &mut History, ledger: &Ledger, stream: &mut Stream) -> bool {
    let responses = history.0.iter_mut().filter_map(|it| it.answer.as_mut());
    let mut completed: Vec<_> = responses.collect();
    if completed.is_empty() {
        return false;
    }
    let index = stream.below(completed.len() as u64) as usize;
    let response = completed.swap_remove(index);
    let shift = if stream.chance(500_000) { 1 } else { -1 };
    match &mut response.results[..] {
        [StepResult::Got(kvs)] => match (stream.below(4), kvs.first_mut()) {
            (0, Some(_)) => kvs.clear(),
            (1, Some(kv)) => kv.value.push('?'),
            (2, Some(kv)) => {
                let earlier = ledger.model().get(kv.key.as_bytes(), kv.mod_revision - 1);
                let Some(earlier) = earlier else { return false };
                kv.value = text(&earlier.value);
                kv.mod_revision = earlier.mod_revision;
            }
            _ => response.revision += shift,
        },
        _ => response.revision += shift,
    }
    true
}

/// Converts a request to a history operation. Returns `None` if the history format cannot express
/// the request.
pub fn operation(
    client: u64,
    start_ns: u64,
    request: &pb::InternalRaftRequest,
) -> Option<Operation> {
    if let Some(put) = &request.put {
        return Some(Operation::of(client, start_ns, put_step(put)));
    }
    if let Some(delete) = &request.delete_range {
        let keys = keys(&delete.key, &delete.range_end);
        return Some(Operation::of(client, start_ns, Step::Delete(keys)));
    }
    let txn = request.txn.as_ref()?;
    let compares = txn.compare.iter().map(|it| match it.target_union {
        Some(TargetUnion::ModRevision(revision)) => Some(Compare {
            key: text(&it.key),
            is: CompareCondition::ModRevision(revision),
        }),
        _ => None,
    });
    let step = |operation: &pb::RequestOp| match operation.request.as_ref()? {
        Request::RequestPut(put) => Some(put_step(put)),
        Request::RequestRange(range) => Some(Step::Get(keys(&range.key, &range.range_end))),
        Request::RequestDeleteRange(it) => Some(Step::Delete(keys(&it.key, &it.range_end))),
        Request::RequestTxn(_) => None,
    };
    Some(Operation {
        client,
        began_ns: start_ns,
        compares: compares.collect::<Option<_>>()?,
        success: txn.success.iter().map(step).collect::<Option<_>>()?,
        failure: txn.failure.iter().map(step).collect::<Option<_>>()?,
        answer: None,
    })
}

/// Converts a linearizable read to a history operation.
pub fn read(client: u64, start_ns: u64, range: &pb::RangeRequest) -> Operation {
    let step = Step::Get(keys(&range.key, &range.range_end));
    Operation::of(client, start_ns, step)
}

/// Completes `operation` with the response to a put, delete or transaction.
pub fn with_response(mut operation: Operation, ended_ns: u64, response: &Response) -> Operation {
    let result = |part: &pb::ResponseOp| match part.response.as_ref()? {
        Part::ResponsePut(_) => Some(StepResult::Put),
        Part::ResponseRange(range) => Some(range_result(range)),
        Part::ResponseDeleteRange(delete) => Some(StepResult::Deleted(delete.deleted)),
        Part::ResponseTxn(_) => None,
    };
    let (header, succeeded, results) = match response {
        Response::Put(put) => (put.header, true, vec![StepResult::Put]),
        Response::DeleteRange(it) => (it.header, true, vec![StepResult::Deleted(it.deleted)]),
        Response::Txn(txn) => {
            let results = txn.responses.iter().filter_map(result);
            (txn.header, txn.succeeded, results.collect())
        }
        _ => return operation,
    };
    operation.answer = Some(OperationResponse {
        ended_ns,
        revision: header.map_or(0, |header| header.revision),
        succeeded,
        results,
    });
    operation
}

/// Completes `operation` with the response to a range request.
pub fn with_read_response(
    operation: Operation,
    ended_ns: u64,
    range: &pb::RangeResponse,
) -> Operation {
    let revision = range.header.as_ref().map_or(0, |header| header.revision);
    operation.with_response(ended_ns, revision, vec![range_result(range)])
}

fn range_result(range: &pb::RangeResponse) -> StepResult {
    let kvs = range.kvs.iter().map(|kv| KeyValue {
        key: text(&kv.key),
        value: text(&kv.value),
        mod_revision: kv.mod_revision,
    });
    StepResult::Got(kvs.collect())
}

fn put_step(put: &pb::PutRequest) -> Step {
    Step::Put {
        key: text(&put.key),
        value: text(&put.value),
    }
}

fn keys(key: &[u8], range_end: &[u8]) -> Keys {
    Keys {
        key: text(key),
        range_end: (!range_end.is_empty()).then(|| text(range_end)),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Records the requests and responses of simulated clients during a run, as a [`History`] for the
/// linearizability checker.
#[derive(Debug, Default)]
pub struct Recorder {
    history: History,
    pending: BTreeMap<u64, Operation>,
}

impl Recorder {
    /// Records that a client has sent a request.
    pub(crate) fn on_invoke(&mut self, operation: Operation) {
        let client = operation.client;
        let before = self.pending.insert(client, operation);
        assert!(before.is_none(), "one pending operation per client");
    }

    /// Records that the client's pending operation has returned or timed out. `attach_response`
    /// must return the operation with the client's response added, or unchanged if there was no
    /// response.
    pub(crate) fn on_return(
        &mut self,
        client: u64,
        attach_response: impl FnOnce(Operation) -> Operation,
    ) {
        if let Some(operation) = self.pending.remove(&client) {
            self.history.0.push(attach_response(operation));
        }
    }

    /// Removes and returns the history. Operations that are still pending are included without a
    /// response.
    pub fn take(&mut self) -> History {
        let pending = std::mem::take(&mut self.pending);
        self.history.0.extend(pending.into_values());
        std::mem::take(&mut self.history)
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::{self, ledger_of, violated};
    use crate::oracle::history::fixtures::{put, read, read_absent};
    use crate::runtime::random::Purpose;

    fn ledger() -> Ledger {
        ledger_of([fixtures::put("k", "a"), fixtures::put("k", "b")])
    }

    /// Returns two verdicts on `operations`: whether they match the committed Raft log, and whether
    /// the black-box linearizability checker accepts them.
    fn verdicts(operations: &[Operation]) -> (bool, bool) {
        let history = History(operations.to_vec());
        let (white_box, black_box) = cross_check(&mut Facts::new(), &ledger(), &history).unwrap();
        (white_box.is_ok(), black_box)
    }

    /// Returns a history of two puts of `k` (`a` at revision 2, then `b` at revision 3), followed
    /// by `last`.
    fn after_puts(last: Operation) -> [Operation; 3] {
        [put(0, "k", "a", 2), put(10, "k", "b", 3), last]
    }

    #[test]
    fn both_checkers_accept_history_that_matches_the_log() {
        let history = after_puts(read(20, "k", ("b", 3), 3));
        assert_eq!(verdicts(&history), (true, true));
    }

    #[test]
    fn both_checkers_reject_history_that_contradicts_the_log() {
        for wrong in [
            read(20, "k", ("a", 2), 2),
            read(20, "k", ("a", 2), 3),
            read(20, "k", ("c", 3), 3),
            put(20, "k", "b", 3),
        ] {
            let history = after_puts(wrong);
            assert_eq!(verdicts(&history), (false, false), "{history:?}");
        }
    }

    #[test]
    fn indeterminate_write_is_ordered_after_completed_operations() {
        let verdicts_with = |earlier| {
            let (late, last) = (Operation::put(0, 30, "k", "b"), read(40, "k", ("b", 3), 3));
            verdicts(&[put(0, "k", "a", 2), earlier, late, last])
        };
        assert_eq!(verdicts_with(read(20, "k", ("a", 2), 2)), (true, true));
        // Both checkers must reject this history: a read of another key returned revision 3 at time
        // 20, but the put that created revision 3 started only at time 30.
        assert_eq!(verdicts_with(read_absent(20, "other", 3)), (false, false));
    }

    #[test]
    fn detects_false_rejection_by_black_box_checker() {
        let rejected = HistoryError::Violation {
            operation: 0,
            other: None,
            reason: String::new(),
        };
        let mut facts = Facts::new();
        let mut verdict =
            |white_box, black_box| compare_verdicts(&mut facts, 1, &white_box, &black_box);
        let wrong = verdict(Ok(()), Err(rejected.clone()));
        assert_eq!(violated(wrong), "linearizable.history");
        let gave_up = verdict(Ok(()), Err(HistoryError::GaveUp { operation: 0 }));
        assert_eq!(violated(gave_up), "linearizable.history");
        let one_sided = "contradicts the log".to_owned();
        verdict(Err(one_sided.clone()), Ok(CheckStats::default())).unwrap();
        verdict(Err(one_sided), Err(rejected)).unwrap();
    }

    #[test]
    fn both_checkers_reject_write_that_no_client_made() {
        let history = [put(0, "k", "a", 2), read(20, "k", ("b", 3), 3)];
        assert_eq!(verdicts(&history), (false, false));
    }

    #[test]
    fn most_tampered_responses_are_rejected() {
        let history = History(after_puts(read(20, "k", ("b", 3), 3)).into());
        let seen = (0..100).filter(|seed| {
            let stream = &mut Stream::new(*seed, Purpose::Audit, 1);
            let tampered = check(&mut Facts::new(), &ledger(), &history, stream);
            tampered.unwrap() == TamperVerdict::Seen
        });
        assert!(seen.count() > 60);
    }
}
