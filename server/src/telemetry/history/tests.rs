use std::sync::Arc;

use quorate_net::peer::PeerStatus;
use quorate_proto::etcdserverpb as pb;
use serde_json::{Value, json};

use super::*;
use crate::event_loop::tests::state;
use crate::state::{Limits, ServerState};

fn take(at: u64, state: &ServerState, links: &[PeerStatus]) -> Sample {
    Sample::take(at, &state.metrics, &state.status(), links)
}

fn link(peer: u64, healthy: bool) -> PeerStatus {
    PeerStatus {
        member: MemberId(peer),
        active_since: None,
        streams: [true; 2],
        round_trip: Some(Duration::from_micros(1500)),
        probes: 1,
        healthy,
        sent_bytes: 0,
        received_bytes: 70,
        sent_failures: 0,
        received_failures: 0,
        disconnects: 0,
    }
}

/// Returns a member's state in which each of `members` has raised both kinds of alarm.
fn with_alarms(members: u64) -> Arc<ServerState> {
    let state = state(Limits::default());
    let alarms = (1..=members).flat_map(|member_id| {
        [pb::AlarmType::Nospace, pb::AlarmType::Corrupt].map(|kind| pb::AlarmMember {
            member_id,
            alarm: kind.into(),
        })
    });
    let mut status = (*state.status()).clone();
    status.alarms = Arc::new(alarms.collect());
    (status.leader, status.last.1.0, status.term.0) = (Some(state.member), 7, 9);
    state.publish(status);
    state
}

#[test]
fn an_hour_of_a_huge_cluster_fits_in_a_megabyte() {
    let (history, state) = (History::new(), with_alarms(100));
    let links: Vec<_> = (0..100).map(|peer| link(peer, true)).collect();
    // Polling ten times per second gives the shortest interval between samples.
    for now in (0..3 * 3_600_000).step_by(100) {
        history.record_if_due(now, |at| take(at, &state, &links));
    }
    let samples = lock(&history.samples);
    let span_ms = samples.back().unwrap().at - samples[0].at;
    assert!((3_600_000..3_610_000).contains(&span_ms), "{span_ms}");
    // An allocator's size classes round up to the next power of two at worst.
    let owned = samples.iter().flat_map(Sample::allocations);
    let ring = samples.capacity() * size_of::<Sample>();
    let bytes: usize = owned.chain([ring]).map(usize::next_power_of_two).sum();
    println!("{} samples take at most {bytes} bytes", samples.len());
    assert!(bytes < 1_000_000);
}

/// The endpoint is unauthenticated. Add a field only if `/metrics` reveals it too.
#[test]
fn a_sample_has_exactly_these_fields() {
    let state = with_alarms(2);
    let thread = state.metrics.thread();
    for (path, request_type, code, millis) in [
        ("/etcdserverpb.KV/Put", Some("Put"), 0, 3),
        ("/etcdserverpb.KV/Range", Some("Range"), 14, 9000),
        (
            "/etcdserverpb.Auth/Authenticate",
            Some("Authenticate"),
            0,
            90,
        ),
        ("/etcdserverpb.Maintenance/Alarm", Some("Alarm"), 14, 3000),
        ("/etcdserverpb.Lease/LeaseKeepAlive", None, 1, 60_000),
    ] {
        let latency = Duration::from_millis(millis);
        thread.method_at(path).unwrap().end(code, latency);
        if let Some(request_type) = request_type {
            thread.request_done(request_type, code == 0, latency);
        }
    }
    state.metrics.wal_fsync.observe(Duration::from_secs(2));
    let sample = take(5, &state, &[link(0xa, true), link(u64::MAX, false)]);
    let expected = json!({
        "at": 5,
        "succeeded": 2,
        "failed": 1,
        "latency": [0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1],
        "syncs": 1,
        "syncSeconds": 2.0,
        "pendingSyncSeconds": 0.0,
        "term": 7,
        "hasLeader": true,
        "isLeader": true,
        "condition": "healthy",
        "alarms": ["CORRUPT", "NOSPACE"],
        "links": [
            {"peer": "a", "receivedBytes": 70, "probeMs": 1.5},
            {"peer": "ffffffffffffffff", "receivedBytes": 70, "probeMs": null},
        ],
    });
    assert_eq!(serde_json::to_value(sample).unwrap(), expected);
}

#[test]
fn a_reader_gets_only_the_samples_that_it_lacks() {
    let (history, state) = (History::new(), state(Limits::default()));
    for second in 1..=12 {
        history.record_if_due(1000 * second, |at| take(at, &state, &[]));
    }
    let times = |after| -> Vec<Value> {
        let report: Value = serde_json::from_str(&history.render(state.member, after)).unwrap();
        let samples = report["samples"].as_array().unwrap();
        samples.iter().map(|it| it["at"].clone()).collect()
    };
    assert_eq!(times(0), [1000, 6000, 11_000]);
    assert_eq!(times(6000), [11_000]);
    assert!(times(11_000).is_empty());
    assert_eq!(times(u64::MAX), times(0), "the clock was set back");
}
