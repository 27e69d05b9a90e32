//! Tests of the pprof CPU profile endpoint.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

use crate::support::Member;

/// Sends a GET request and returns the response head and the binary body.
fn get(address: &str, path: &str) -> (String, Vec<u8>) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let end = response
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .unwrap();
    let head = String::from_utf8(response[..end].to_vec()).unwrap();
    (head, response.split_off(end + 4))
}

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
    let mut member = Member::cluster(1).remove(0).with(&["--enable-pprof"]);
    member.start();
    member.wait_for_log("pprof is enabled");
    let address = member.client_address();
    let profile_address = address.clone();
    let mut profile = tokio::task::spawn_blocking(move || {
        get(&profile_address, "/debug/pprof/profile?seconds=1")
    });
    let mut kv = member.kv().await;
    let (head, body) = loop {
        tokio::select! {
            response = &mut profile => break response.unwrap(),
            put = kv.put(pb::PutRequest { key: Bytes::from_static(b"k"), ..Default::default() }) => {
                put.unwrap();
            }
        }
    };
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(
        head.contains("content-type: application/octet-stream"),
        "{head}"
    );
    let mut message = Vec::new();
    flate2::read::GzDecoder::new(&body[..])
        .read_to_end(&mut message)
        .unwrap();
    let profile = Profile::decode(&message[..]).unwrap();
    assert_eq!(profile.period, 10_000_000);
    assert!(profile.duration_nanos >= 1_000_000_000);
    assert!(!profile.samples.is_empty());
    for sample in &profile.samples {
        assert_eq!(sample.values[1], sample.values[0] * profile.period);
    }
    assert!(
        profile
            .samples
            .iter()
            .any(|sample| sample.locations.len() > 3),
        "no stack is deeper than three calls"
    );
    let names = profile
        .strings
        .iter()
        .filter(|text| text.starts_with("quorate_"));
    assert!(names.count() > 0, "{:?}", profile.strings);

    // Profiling can be repeated, but only one profile runs at a time.
    let first = tokio::task::spawn_blocking({
        let address = address.clone();
        move || get(&address, "/debug/pprof/profile?seconds=2").0
    });
    let second =
        tokio::task::spawn_blocking(move || get(&address, "/debug/pprof/profile?seconds=2"));
    let (first, second) = (first.await.unwrap(), second.await.unwrap().0);
    let mut codes = [&first[9..12], &second[9..12]];
    codes.sort_unstable();
    assert_eq!(codes, ["200", "500"]);
    assert!(member.terminate().success());
}

#[test]
fn pprof_is_disabled_by_default() {
    let member = Member::alone();
    for path in [
        "/debug/pprof/",
        "/debug/pprof/profile?seconds=1",
        "/debug/requests",
    ] {
        let (head, body) = get(&member.client_address(), path);
        assert!(head.starts_with("HTTP/1.1 404 "), "{path}: {head}");
        assert_eq!(body, b"404 page not found\n");
    }
}
