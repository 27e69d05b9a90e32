//! Tests of the pprof CPU profile endpoint.

use std::io::Read as _;

use prost::Message as _;
use quorate_testkit::{Member, assert_contains, http, requests};

/// The fields of pprof's `Profile` message that this test checks.
#[derive(Clone, PartialEq, prost::Message)]
struct Profile {
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
}

#[tokio::test]
async fn cpu_profile_has_symbolized_stacks() {
    let mut member = Member::single().with_args(&["--enable-pprof"]).started();
    member.wait_for_log("pprof is enabled");
    let request_profile = |seconds: u32| {
        let address = member.client_address();
        let path = format!("/debug/pprof/profile?seconds={seconds}");
        tokio::task::spawn_blocking(move || http::get(&address, &path))
    };
    let mut profile = request_profile(1);
    let mut kv = member.kv();
    let response = loop {
        tokio::select! {
            response = &mut profile => break response.unwrap(),
            put = kv.put(requests::put("k", "")) => {
                put.unwrap();
            }
        }
    };
    assert_eq!(response.status, 200);
    assert_contains(&response.head, "content-type: application/octet-stream");
    let mut message = Vec::new();
    flate2::read::GzDecoder::new(&response.bytes[..])
        .read_to_end(&mut message)
        .unwrap();
    let profile = Profile::decode(&message[..]).unwrap();
    assert_eq!(profile.period, 10_000_000);
    assert!(profile.duration_nanos >= 1_000_000_000);
    assert!(!profile.samples.is_empty());
    for sample in &profile.samples {
        assert_eq!(sample.values[1], sample.values[0] * profile.period);
    }
    let is_deep = |sample: &Sample| sample.locations.len() > 3;
    assert!(profile.samples.iter().any(is_deep), "no deep stack");
    let names = profile
        .strings
        .iter()
        .filter(|text| text.starts_with("quorate_"));
    assert!(names.count() > 0, "{:?}", profile.strings);

    // Profiling can be repeated, but only one profile runs at a time.
    let (first, second) = (request_profile(2), request_profile(2));
    let mut codes = [first.await.unwrap().status, second.await.unwrap().status];
    codes.sort_unstable();
    assert_eq!(codes, [200, 500]);
    member.terminate();
}

#[test]
fn pprof_is_disabled_by_default() {
    let member = Member::single().started();
    for path in [
        "/debug/pprof/",
        "/debug/pprof/profile?seconds=1",
        "/debug/requests",
    ] {
        let response = http::get(&member.client_address(), path);
        assert_eq!(response.status, 404, "{path}");
        assert_eq!(response.text, "404 page not found\n");
    }
}
