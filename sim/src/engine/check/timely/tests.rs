//! Each checker must accept punctual behavior, and reject the same behavior when early or late.

use std::time::Duration;

use quorate_core::decisions::policy::{Policies, Step};
use quorate_core::primitives::types::{Index, Term, Time};
use quorate_core::protocol::interface::{GatheredHashes, Input, Output, SnapshotRecord, Write};
use quorate_proto::etcdserverpb as pb;

use super::NodeStep;
use super::checkpoints::CheckpointSchedule;
use super::hash_checks::HashCheckSchedule;
use super::health::Health;
use super::leases::{LeaseClock, LeaseTimers};
use super::policies::{Liveness, PolicyTimers};
use super::purges::Retention;
use super::watches::OwedResponses;
use crate::case::options::ComparisonOptions;
use crate::engine::check::Facts;
use crate::engine::check::fixtures::*;
use crate::engine::check::members::Members;
use crate::engine::check::outcome::Checked;
use crate::engine::check::raft::Position;

const MS: u64 = 1_000_000;
const TICK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster that has been healthy since time zero.
fn healthy() -> Health {
    let mut health = Health::new(TICK, SECOND);
    health.begin_if(0, || true);
    health
}

fn step(at_ms: u64, leads: bool, outputs: &[Output]) -> NodeStep<'_> {
    let position = Position {
        term: 1,
        committed: 1,
        applied: 1,
        leads,
    };
    NodeStep {
        member: A,
        now_ns: at_ms * MS,
        now: Time(at_ms * MS),
        previous: Time(at_ms * MS),
        before: position,
        after: position,
        outputs,
        checkpoint: None,
    }
}

#[test]
fn an_election_needs_a_recent_disturbance_or_a_long_delay() {
    let campaign = |mut health: Health| {
        health.check_leadership(&mut Facts::new(), 900 * MS, B, Some("started an election"))
    };
    assert_eq!(violated(campaign(healthy())), "timely.leader");

    let mut disturbed = healthy();
    disturbed.on_disturbance(100 * MS);
    disturbed.begin_if(800 * MS, || true);
    campaign(disturbed).unwrap();

    let mut slow = healthy();
    slow.on_delay(800 * MS, 500 * MS);
    campaign(slow).unwrap();
}

#[test]
fn deadlines_scale_with_the_delays_during_the_operation() {
    let facts = &mut Facts::new();
    let mut health = healthy();
    health.on_delay(50 * MS, 10 * MS);
    health
        .check_apply(facts, 140 * MS, B, (1, 40 * MS))
        .unwrap();
    health
        .check_request(facts, B, &"put", 40 * MS, TICK)
        .unwrap();

    let late = health.check_apply(facts, 160 * MS, B, (1, 60 * MS));
    assert_eq!(violated(late), "timely.apply");
    let late = health.check_request(facts, B, &"put", 60 * MS, TICK);
    assert_eq!(violated(late), "timely.request");
}

#[test]
fn a_checkpoint_is_due_after_thirty_seconds() {
    let (ledger, facts) = (ledger_of([grant(7, 5)]), &mut Facts::new());
    let mut unsaved = || {
        let mut schedule = CheckpointSchedule::new(1 << 20, 0, 100);
        let applied = step(0, false, &[]);
        schedule.on_step(facts, &ledger, &applied, Some).unwrap();
        schedule
    };
    let (mut early, mut punctual, mut idle) = (unsaved(), unsaved(), unsaved());
    let started = early.on_started(facts, &ledger, &step(29_000, false, &[]), 1);
    assert_eq!(violated(started), "timely.checkpoint");
    let started = punctual.on_started(facts, &ledger, &step(30_000, false, &[]), 1);
    started.unwrap();

    let mut poll = |at_ms| idle.poll(facts, &healthy(), &step(at_ms, false, &[]));
    poll(0).unwrap();
    poll(30_000).unwrap();
    assert_eq!(violated(poll(35_000)), "timely.checkpoint");
}

#[test]
fn a_leader_checkpoints_early_only_for_a_follower() {
    let ledger = ledger_of([grant(7, 5)]);
    let start = |prepare: fn(&mut CheckpointSchedule)| {
        let mut schedule = CheckpointSchedule::new(1 << 20, 0, 100);
        prepare(&mut schedule);
        schedule.on_started(&mut Facts::new(), &ledger, &step(0, true, &[]), 1)
    };
    assert_eq!(violated(start(|_| {})), "timely.checkpoint");
    start(|it| it.is_wanted = true).unwrap();
    start(CheckpointSchedule::on_follower_shortage).unwrap();
}

/// Reports a checkpoint at index 10, whose snapshot record releases the entries up to `before`.
fn record_checkpoint(retention: &mut Retention, before: u64) -> Checked {
    let index = Index(10);
    retention.on_input(&Input::Checkpointed { index, done: true });
    let write = Write {
        snapshot: Some(SnapshotRecord {
            index,
            term: Term(1),
            conf_state: Default::default(),
        }),
        purge_before: Some(Index(before)),
        ..Write::default()
    };
    retention.on_step(&mut Facts::new(), &step(0, true, &[Output::Write(write)]))
}

#[test]
fn a_checkpoint_releases_exactly_the_entries_that_it_covers() {
    let release = |before| record_checkpoint(&mut Retention::default(), before);
    release(11).unwrap();
    assert_eq!([10, 12].map(release).map(violated), ["timely.purge"; 2]);
}

#[test]
fn a_delayed_purge_is_neither_immediate_nor_late() {
    let immediate = record_checkpoint(&mut Retention::new(SECOND), 11);
    assert_eq!(violated(immediate), "timely.purge");
    let mut retention = Retention::new(SECOND);
    record_checkpoint(&mut retention, 0).unwrap();
    let mut idle = |at_ms| retention.on_step(&mut Facts::new(), &step(at_ms, true, &[]));
    idle(999).unwrap();
    assert_eq!(violated(idle(1000)), "timely.purge");
}

#[test]
fn a_corruption_check_starts_once_per_interval() {
    let options = ComparisonOptions {
        at_start: false,
        everything: SECOND,
        compactions: None,
    };
    let gather = [Output::GatherHashes {
        number: 1,
        revision: None,
        peers: vec![B],
    }];
    let (facts, new) = (&mut Facts::new(), || {
        HashCheckSchedule::new(options, Time(0))
    });
    let early = new().on_step(facts, &step(900, true, &gather), Vec::new);
    assert_eq!(violated(early), "timely.hash-check");

    let mut schedule = new();
    let punctual = schedule.on_step(facts, &step(1_000, true, &gather), Vec::new);
    punctual.unwrap();
    schedule.on_input(&Input::HashesGathered(GatheredHashes {
        number: 1,
        own: None,
        peers: Vec::new(),
    }));
    let mut poll = |at_ms| schedule.poll(facts, &healthy(), &step(at_ms, true, &[]), Vec::new);
    poll(2_000).unwrap();
    assert_eq!(violated(poll(2_500)), "timely.hash-check");
}

#[test]
fn a_lease_counts_down_and_is_revoked_on_time() {
    let clock = |at_ms| LeaseClock {
        now_ns: at_ms * MS,
        leader_rate: 1_000_000,
        rate_max: 1_000_000,
    };
    let (ledger, facts, health) = (ledger_of([grant(7, 5)]), &mut Facts::new(), &healthy());
    let mut timers = LeaseTimers::new(false);
    let granted = timers.on_committed(facts, health, clock(0), ledger.at(1));
    granted.unwrap();
    timers.on_renewed(1_000 * MS, 7);

    let mut report = |ttl| {
        let response = pb::LeaseTimeToLiveResponse {
            id: 7,
            ttl,
            granted_ttl: 5,
            ..Default::default()
        };
        timers.check_remaining(facts, health, clock(2_500), &response)
    };
    report(3).unwrap();
    assert_eq!([2, 4].map(report).map(violated), ["lease.known"; 2]);

    timers.poll(facts, health, clock(6_000)).unwrap();
    let late = timers.poll(facts, health, clock(6_010));
    assert_eq!(violated(late), "timely.lease");
}

#[test]
fn a_learner_is_promoted_after_the_configured_time() {
    let policies = Policies {
        promote_learners_after: 5 * SECOND,
        ..Policies::default()
    };
    let (members, facts) = (&Members::new([A].into(), [B].into()), &mut Facts::new());
    let mut elected = || {
        let mut timers = PolicyTimers::new(policies, TICK, SECOND);
        let first = step(0, true, &[]);
        timers.on_step(facts, &first, members, true).unwrap();
        timers
    };
    let (mut acting, mut idle) = (elected(), elected());
    let mut act = |at_ms, action| acting.on_action(facts, &step(at_ms, true, &[]), members, action);
    assert_eq!(violated(act(4_000, Step::Promote(B))), "timely.policy");
    assert_eq!(violated(act(60_000, Step::HandOver(B))), "timely.policy");
    act(5_000, Step::Promote(B)).unwrap();

    let mut poll = |at_ms| {
        let now = step(at_ms, true, &[]);
        idle.poll(facts, &healthy(), &now, members, |_| Liveness::Up)
    };
    poll(0).unwrap();
    poll(7_000).unwrap();
    assert_eq!(violated(poll(9_000)), "timely.policy");
}

#[test]
fn a_watch_is_owed_requested_and_periodic_progress() {
    let (ledger, facts, health) = (ledger_of([]), &mut Facts::new(), &healthy());
    let progress = |watch_id| pb::WatchResponse {
        watch_id,
        header: Some(pb::ResponseHeader {
            revision: 1,
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut owed = OwedResponses::new(Time(0), Some(SECOND), 1);
    owed.on_progress_request();
    let unanswered = owed.check_drained(facts, &ledger, &[], 1);
    assert_eq!(violated(unanswered), "timely.progress");
    owed.on_response(facts, Time(0), &progress(-1)).unwrap();
    owed.check_drained(facts, &ledger, &[], 1).unwrap();

    let mut notify = |at_ms| owed.on_response(facts, Time(at_ms * MS), &progress(1));
    notify(1_000).unwrap();
    assert_eq!(violated(notify(1_500)), "timely.progress");

    let mut poll = |at_ms| owed.check_periodic(facts, health, at_ms * MS, &[0]);
    poll(2_000).unwrap();
    poll(4_000).unwrap();
    assert_eq!(violated(poll(5_000)), "timely.progress");
}
