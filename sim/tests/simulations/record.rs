//! Tests that recording a simulated run's events does not change the run, and that the recording is
//! internally consistent.

use quorate_sim::case::options::Options;
use quorate_sim::engine::run::{run_options, run_seed};
use quorate_sim::runtime::record::path::PathSubject;
use quorate_sim::runtime::record::{DeliveryStatus, EventKind, EventLocation, Record, record};

fn recorded(seed: u64) -> Record {
    let (report, record) = record(|| run_options(seed, Options::sample_standard(seed), false));
    assert_eq!(report.failure, None);
    record
}

#[test]
fn recording_does_not_change_the_run() {
    for seed in 30..34 {
        let plain = run_seed(seed, false);
        let (report, record) = record(|| run_seed(seed, false));
        assert_eq!(report.hash, plain.hash);
        let last = record.events.last().unwrap();
        assert!(last.number <= report.events);
        assert!(record.line(report.events).is_some());
    }
}

#[test]
fn messages_are_matched_to_their_arrivals() {
    let record = recorded(3);
    let statuses = record.messages.iter().map(|it| record.delivery_status(it));
    let statuses: Vec<_> = statuses.collect();
    let count = |status| statuses.iter().filter(|it| **it == status).count();
    assert!(count(DeliveryStatus::Delivered) > 1000 && count(DeliveryStatus::Lost) > 0);
    // Only messages sent at the very end of the run are still in flight.
    assert!(
        count(DeliveryStatus::UnderWay) < 50,
        "{}",
        count(DeliveryStatus::UnderWay)
    );
    for message in &record.messages {
        let sent = &record.events[message.sent];
        assert_eq!(sent.place, EventLocation::Member(message.from));
        for arrived in &message.arrived {
            assert_eq!(
                record.events[*arrived].place,
                EventLocation::Member(message.to)
            );
            assert!(record.events[*arrived].at_ns > sent.at_ns);
        }
    }
}

#[test]
fn path_of_a_put_includes_quorum_writes_before_the_response() {
    let record = recorded(3);
    let put = |it: &(usize, &quorate_sim::runtime::record::Operation)| {
        it.1.text.starts_with("put") && it.1.answer.is_some()
    };
    let (index, operation) = (record.operations.iter().enumerate().find(put)).unwrap();
    let path = record.path(&PathSubject::Operation(index));
    assert_eq!(path.first(), Some(&operation.began));
    let ended = operation.ended.unwrap();
    let before: Vec<_> = path
        .into_iter()
        .filter(|event_index| *event_index < ended)
        .collect();
    let at = |is_match: fn(&EventKind) -> bool| {
        let events = before
            .iter()
            .map(|event_index| &record.events[*event_index]);
        events.filter(|event| is_match(&event.what)).count()
    };
    assert!(
        at(|kind| matches!(kind, EventKind::Wants(_))) >= 2,
        "the leader and at least one follower write the entry"
    );
    assert!(at(|kind| matches!(kind, EventKind::Written(_))) >= 2);
    assert_eq!(at(|kind| matches!(kind, EventKind::Answers(_))), 1);
    let key = &operation.keys[0].first;
    let changes = record
        .members
        .iter()
        .map(|(id, _)| record.changes_of_key(*id, key).count());
    assert!(
        changes.min() > Some(0),
        "every member eventually applies the put"
    );
}
