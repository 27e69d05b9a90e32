//! Compares the gateway's transcoding with the JSON that etcd 3.7.4 accepts and returns.

use std::collections::BTreeSet;

use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost_reflect::DynamicMessage;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::allocation::peak_bytes;
use tokio_stream::StreamExt as _;

use super::json_stream::JsonStream;
use super::requests::{next_request, read_all};
use super::responses::write_json;
use super::*;

fn transcoder(path: &str) -> Transcoder {
    let gateway = Gateway::new();
    gateway.find(path).unwrap().clone()
}

/// Transcodes `json` for the route at `path` and decodes the message that the gRPC service would
/// receive.
fn request<M: prost::Message + Default>(path: &str, json: &str) -> M {
    let (frame, used) = next_request(&transcoder(path).request, json.as_bytes())
        .unwrap()
        .unwrap();
    assert_eq!(used, json.len());
    let length = u32::from_be_bytes(frame[1..5].try_into().unwrap());
    assert_eq!(length as usize, frame.len() - FRAME_HEADER_BYTES);
    M::decode(&frame[FRAME_HEADER_BYTES..]).unwrap()
}

fn response(path: &str, message: &impl prost::Message) -> String {
    let bytes = message.encode_to_vec();
    let message = DynamicMessage::decode(transcoder(path).response, bytes.as_slice()).unwrap();
    let mut text = Vec::new();
    write_json(&message, &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

#[test]
fn every_route_resolves_to_a_method() {
    assert_eq!(Gateway::new().routes.len(), ROUTES.len());
    assert!(Gateway::new().find("/v3beta/kv/put").is_some());
    assert!(Gateway::new().find("/v3/kv/rangestream").is_none());
    let (requests, responses) = (
        |path| transcoder(path).streams_requests,
        |path| transcoder(path).streams_responses,
    );
    assert!(requests("/v3/watch") && responses("/v3/watch"));
    assert!(!requests("/v3/maintenance/snapshot") && responses("/v3/maintenance/snapshot"));
}

#[test]
fn numbers_bytes_and_enums_are_parsed_as_in_etcd() {
    let range: pb::RangeRequest = request(
        "/v3/kv/range",
        r#"{"nokey":1,"key":"Zm9v","rangeEnd":"Zm9-","limit":"7","revision":3,"sort_order":"DESCEND","sort_target":1}"#,
    );
    let expected = pb::RangeRequest {
        key: "foo".into(),
        range_end: Bytes::from_static(b"fo~"),
        limit: 7,
        revision: 3,
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: pb::range_request::SortTarget::Version.into(),
        ..pb::RangeRequest::default()
    };
    assert_eq!(range, expected);
    let alternative: pb::RangeRequest = request(
        "/v3/kv/range",
        r#"{"key":"Zm9\nv","range_end":"Zm9-","limit":"70e-1","revision":3.0,"sort_order":2.0,"sort_target":1e0}"#,
    );
    assert_eq!(alternative, expected);
    let nested: pb::TxnRequest = request(
        "/v3/kv/txn",
        r#"{"success":[{"request_put":{"key":"YQ==\r\n\r\n","lease":"1e3"}}]}"#,
    );
    let Some(pb::request_op::Request::RequestPut(put)) = &nested.success[0].request else {
        panic!("{nested:?}")
    };
    assert_eq!((&put.key[..], put.lease), (&b"a"[..], 1_000));
    let unknown: pb::RangeRequest = request("/v3/kv/range", r#"{"sort_order":"NOPE"}"#);
    assert_eq!(unknown, pb::RangeRequest::default());
}

#[test]
fn oneof_fields_are_parsed_by_name() {
    let txn: pb::TxnRequest = request(
        "/v3/kv/txn",
        r#"{"compare":[{"key":"Zm9v","result":"EQUAL","target":"VERSION","version":"1"}],"success":[{"request_put":{"key":"YQ==","lease":"5"}}]}"#,
    );
    let compare = &txn.compare[0];
    assert_eq!(
        compare.target_union,
        Some(pb::compare::TargetUnion::Version(1))
    );
    let put = pb::PutRequest {
        key: "a".into(),
        lease: 5,
        ..pb::PutRequest::default()
    };
    assert_eq!(
        txn.success[0].request,
        Some(pb::request_op::Request::RequestPut(put))
    );
    let watch: pb::WatchRequest = request("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
    assert!(matches!(
        watch.request_union,
        Some(pb::watch_request::RequestUnion::CreateRequest(_))
    ));
}

#[test]
fn malformed_json_is_an_invalid_argument() {
    let descriptor = transcoder("/v3/kv/range").request;
    for json in [
        r#"{"key":"@@@"}"#,
        r#"{"limit":"x"}"#,
        r#"{"key":["a"]}"#,
        r#"{"key":{}}"#,
        r#"{"key":7}"#,
        r#"{"limit":1.5}"#,
        r#"{"limit":true}"#,
        r#"{"limit":9223372036854775808}"#,
        r#"{"sort_order":2147483648}"#,
        r#"{"keys_only":"true"}"#,
        r#"{"keys_only":1}"#,
        "null",
        "[]",
        "7",
        "}",
    ] {
        let error = next_request(&descriptor, json.as_bytes()).unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument, "{json}");
    }
}

#[test]
fn incomplete_request_is_not_an_error() {
    let descriptor = transcoder("/v3/lease/keepalive").request;
    let json = br#"{"ID":77} {"ID":"78"}"#;
    for end in 1..9 {
        assert!(next_request(&descriptor, &json[..end]).unwrap().is_none());
    }
    let (_, used) = next_request(&descriptor, json).unwrap().unwrap();
    assert_eq!(used, 9);
}

#[test]
fn a_request_can_be_cut_at_any_byte() {
    let descriptor = transcoder("/v3/lease/keepalive").request;
    let json = r#"{"x":[-1.5E+3,true,null,"\u00ee\"é"],"ID":-1.5e1}"#;
    for end in 0..json.len() {
        let result = next_request(&descriptor, &json.as_bytes()[..end]);
        assert!(matches!(result, Ok(None)), "{end}: {result:?}");
    }
    let renewal: pb::LeaseKeepAliveRequest = request("/v3/lease/keepalive", json);
    assert_eq!(renewal.id, -15);
}

#[test]
fn lists_and_oneofs_reject_values_of_the_wrong_shape() {
    let descriptor = transcoder("/v3/kv/txn").request;
    for json in [
        r#"{"success":{}}"#,
        r#"{"success":[null]}"#,
        r#"{"success":[[]]}"#,
        r#"{"success":[{"request_put":{},"request_range":{}}]}"#,
        r#"{"compare":[{"version":0,"value":""}]}"#,
    ] {
        let error = next_request(&descriptor, json.as_bytes()).unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument, "{json}");
    }
}

#[test]
fn the_last_value_of_a_repeated_name_wins_and_null_is_no_value() {
    let json = r#"{"success":[{},{}],"compare":[{"value":null,"version":0}],"failure":[{}],
        "success":[{"request_put":{"lease":1},"request_put":{"key":"YQ=="}}],"failure":null}"#;
    let put = pb::request_op::Request::RequestPut(quorate_testkit::requests::put("a", ""));
    let compare = pb::Compare {
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..pb::Compare::default()
    };
    let expected = pb::TxnRequest {
        compare: vec![compare],
        ..quorate_testkit::requests::txn([put])
    };
    assert_eq!(request::<pb::TxnRequest>("/v3/kv/txn", json), expected);
}

/// Returns a message in which every field is set, except for the later fields of a `oneof`.
fn filled(descriptor: &MessageDescriptor, is_default: bool) -> DynamicMessage {
    use prost_reflect::{Kind, Value};
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().collect::<Vec<_>>().into_iter().rev() {
        let value = match field.kind() {
            Kind::Message(nested) if nested.name() == "TxnRequest" => continue,
            Kind::Message(nested) => Value::Message(filled(&nested, is_default)),
            kind if is_default => Value::default_value(&kind),
            Kind::Bool => Value::Bool(true),
            Kind::Int64 => Value::I64(i64::MIN),
            Kind::Uint64 => Value::U64(u64::MAX),
            Kind::Enum(_) => Value::EnumNumber(1),
            Kind::String => Value::String("é\n".to_owned()),
            Kind::Bytes => Value::Bytes(vec![0xff; 200].into()),
            kind => panic!("check that the gateway encodes {kind:?}"),
        };
        match field.is_list() {
            true => message.set_field(&field, Value::List(vec![value; 2])),
            false => message.set_field(&field, value),
        }
    }
    message
}

#[test]
fn every_field_of_every_request_is_encoded_as_prost_encodes_it() {
    for (path, transcoder) in Gateway::new().routes.iter() {
        for is_default in [false, true] {
            let message = filled(&transcoder.request, is_default);
            let options = prost_reflect::SerializeOptions::new().skip_default_fields(false);
            let mut json = serde_json::Serializer::new(Vec::new());
            message.serialize_with_options(&mut json, &options).unwrap();
            let transcoded = next_request(&transcoder.request, &json.into_inner());
            let encoded = transcoded.unwrap().unwrap().0.slice(FRAME_HEADER_BYTES..);
            let expected = prost::Message::encode_to_vec(&message);
            assert_eq!(encoded.len(), expected.len(), "{path}");
            let decoded = DynamicMessage::decode(transcoder.request.clone(), encoded).unwrap();
            assert_eq!(prost::Message::encode_to_vec(&decoded), expected, "{path}");
        }
    }
}

#[test]
fn memory_is_a_small_multiple_of_the_request() {
    use futures_util::FutureExt as _;
    let many = |element: &str| vec![element; 20_000].join(",");
    let (puts, zeros) = (many(r#"{"request_put":{"key":"YQ=="}}"#), many("0"));
    let deep = "[".repeat(20_000) + &"]".repeat(20_000);
    let nested = format!(r#"[{{"request_txn":{{"compare":[{}]}}}}]"#, many("{}"));
    let filters = format!(r#"{{"filters":[{zeros}]}}"#);
    let unprintable = format!("\"{}\"", "\x7f".repeat(40_000));
    for (path, name, value, is_valid) in [
        ("kv/txn", "success", format!("[{puts}]"), true),
        ("kv/txn", "failure", nested, true),
        ("kv/txn", "success", unprintable, false),
        ("kv/range", "unknown", format!("[{zeros}]"), true),
        ("kv/range", "unknown", format!("[{puts}]"), true),
        ("kv/range", "unknown", deep, true),
        (
            "cluster/member/add",
            "peerURLs",
            format!("[{}]", many("\"\"")),
            true,
        ),
        ("watch", "create_request", filters, true),
    ] {
        let json = Bytes::from(format!(r#"{{"{name}":{value}}}"#));
        let transcoder = transcoder(&format!("/v3/{path}"));
        let (descriptor, body) = (transcoder.request, Body::new(Full::new(json.clone())));
        let transcode = async {
            let mut requests = match transcoder.streams_requests {
                true => RequestBody::streaming(descriptor, body, usize::MAX),
                false => RequestBody::unary(descriptor, body, usize::MAX)
                    .await
                    .ok()?,
            };
            requests.frame().await
        };
        let (frame, peak) = peak_bytes(|| transcode.now_or_never().unwrap());
        assert_eq!(frame.is_some(), is_valid, "{path} {name}");
        assert!(peak < 4 * json.len(), "{path} {name}: {peak} bytes");
    }
}

#[test]
fn responses_omit_defaults_and_quote_64_bit_integers() {
    let range = pb::RangeResponse {
        header: Some(pb::ResponseHeader {
            cluster_id: 16_128_400_632_968_936_350,
            revision: 2,
            ..pb::ResponseHeader::default()
        }),
        kvs: vec![quorate_proto::mvccpb::KeyValue {
            key: "foo".into(),
            create_revision: 2,
            value: Bytes::from_static(&[0xff, 0xfe]),
            ..quorate_proto::mvccpb::KeyValue::default()
        }],
        count: 1,
        more: false,
    };
    assert_eq!(
        response("/v3/kv/range", &range),
        r#"{"header":{"cluster_id":"16128400632968936350","revision":"2"},"kvs":[{"key":"Zm9v","create_revision":"2","value":"//4="}],"count":"1"}"#
    );
    let hash = pb::HashKvResponse {
        hash: 7,
        ..pb::HashKvResponse::default()
    };
    assert_eq!(response("/v3/maintenance/hashkv", &hash), r#"{"hash":7}"#);
    let members = pb::MemberListResponse {
        header: None,
        members: vec![pb::Member {
            id: 1,
            peer_urls: vec!["http://a:1".to_owned()],
            ..pb::Member::default()
        }],
    };
    assert_eq!(
        response("/v3/cluster/member/list", &members),
        r#"{"members":[{"ID":"1","peerURLs":["http://a:1"]}]}"#
    );
}

#[test]
fn json_in_steps_equals_the_whole_for_any_step_and_chunk_size() {
    use pb::response_op::Response::{ResponsePut, ResponseRange, ResponseTxn};
    let header = Some(pb::ResponseHeader {
        revision: 2,
        leader_id: 7,
        ..Default::default()
    });
    let pair = |length: usize| quorate_proto::mvccpb::KeyValue {
        key: "k".repeat(length % 3).into(),
        value: vec![0xff; length].into(),
        ..Default::default()
    };
    let range = pb::RangeResponse {
        header,
        kvs: [0, 1, 200, 2, 3, 4, 5, 50].map(pair).into(),
        more: true,
        count: 300,
    };
    let txn = |responses: Vec<_>| pb::TxnResponse {
        header,
        succeeded: true,
        responses: (responses.into_iter())
            .map(|it| pb::ResponseOp { response: Some(it) })
            .collect(),
    };
    let empty = ResponsePut(pb::PutResponse::default());
    let nested = txn(vec![ResponseRange(range.clone()), empty.clone()]);
    let message = txn(vec![empty, ResponseTxn(nested), ResponseRange(range)]);
    let (expected, encoded) = (
        response("/v3/kv/txn", &message),
        prost::Message::encode_to_vec(&message),
    );
    for step_bytes in [0, 1, 5, 20, 100, 300, 10_000] {
        for chunk_bytes in [1, 7, 10_000] {
            let (mut input, mut text) = (bytes::BytesMut::new(), Vec::new());
            let descriptor = transcoder("/v3/kv/txn").response;
            let mut json = JsonStream::new(descriptor, encoded.len(), step_bytes, &mut text);
            for chunk in encoded.chunks(chunk_bytes) {
                input.extend_from_slice(chunk);
                while json.step(&mut input, &mut text).unwrap() {}
            }
            assert!(json.is_finished());
            assert_eq!(String::from_utf8(text).unwrap(), expected, "{step_bytes}");
        }
    }
}

#[tokio::test]
async fn a_large_response_is_sent_before_all_of_it_exists_and_an_error_truncates_it() {
    let pair = quorate_proto::mvccpb::KeyValue {
        value: vec![7; 1_000].into(),
        ..Default::default()
    };
    let range = pb::RangeResponse {
        kvs: vec![pair; 1_000],
        ..Default::default()
    };
    let encoded = prost::Message::encode_to_vec(&range);
    let length = (encoded.len() as u32).to_be_bytes();
    let half = Bytes::from([&[0][..], &length, &encoded[..500_000]].concat());
    let mut trailers = HeaderMap::new();
    Status::unavailable("down")
        .add_header(&mut trailers)
        .unwrap();
    let frames = [Frame::data(half), Frame::trailers(trailers)];
    let body = StreamBody::new(tokio_stream::iter(frames).map(Ok::<_, Status>));
    let lines = JsonLines::new(transcoder("/v3/kv/range").response, Body::new(body));
    let (mut json, mut text) = (lines.into_unary().await.unwrap(), Vec::new());
    let error = loop {
        match json
            .frame()
            .await
            .unwrap()
            .map(|it| it.into_data().unwrap())
        {
            Ok(chunk) if chunk.len() < 50_000 => text.extend(chunk),
            Ok(chunk) => panic!("a chunk has {} bytes", chunk.len()),
            Err(error) => break error,
        }
    };
    assert_eq!(error.message(), "down");
    assert!(
        text.len() > 600_000
            && response("/v3/kv/range", &range)
                .as_bytes()
                .starts_with(&text)
    );
}

#[test]
fn errors_have_a_code_and_a_message() {
    let status = Status::not_found("Not Found");
    assert_eq!(
        error_object(&status).to_string(),
        r#"{"code":5,"message":"Not Found"}"#
    );
    assert_eq!(
        error_line(&status),
        "{\"error\":{\"code\":5,\"message\":\"Not Found\"}}\n"
    );
    assert_eq!(http_code(status.code()), StatusCode::NOT_FOUND);
}

/// Posts `json` to a service that sends its headers, then `messages` empty messages, then `status`.
async fn post(path: &str, json: &'static str, messages: usize, status: Status) -> (u16, Bytes) {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).unwrap();
    let services = Services::new(move |_| {
        let data = Bytes::from(vec![0; messages * FRAME_HEADER_BYTES]);
        let frames = [Frame::data(data), Frame::trailers(trailers.clone())];
        let body = StreamBody::new(tokio_stream::iter(frames).map(Ok::<_, Status>));
        std::future::ready(Response::new(Body::new(body)))
    });
    let request = Request::post(path).body(Body::new(Full::from(json)));
    let gateway = Gateway::new();
    let response = gateway.handle(&services, request.unwrap(), 1_000).await;
    let status = response.status().as_u16();
    (status, response.collect().await.unwrap().to_bytes())
}

#[tokio::test]
async fn stream_has_an_http_error_status_if_it_fails_before_its_first_message() {
    let result = "{\"result\":{}}\n";
    let error = "{\"error\":{\"code\":14,\"message\":\"down\"}}\n";
    for path in [
        "/v3/lease/keepalive",
        "/v3/watch",
        "/v3/election/observe",
        "/v3/maintenance/snapshot",
    ] {
        for (messages, status, expected) in [
            (0, Status::unavailable("down"), (503, error.to_owned())),
            (
                2,
                Status::unavailable("down"),
                (200, result.repeat(2) + error),
            ),
            (0, Status::ok(""), (200, String::new())),
            (1, Status::ok(""), (200, result.to_owned())),
        ] {
            let response = post(path, "{}", messages, status).await;
            assert_eq!(response, (expected.0, expected.1.into()), "{path}");
        }
    }
}

#[tokio::test]
async fn malformed_request_for_a_stream_gets_a_plain_error_object() {
    let error = r#"{"code":3,"message":"unexpected EOF"}"#;
    for path in ["/v3/election/observe", "/v3/maintenance/snapshot"] {
        let response = post(path, "{", 1, Status::ok("")).await;
        assert_eq!(response, (400, error.into()), "{path}");
    }
}

#[test]
fn only_prefixed_and_authorization_headers_become_metadata() {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-metadata-hasleader", HeaderValue::from_static("true"));
    headers.insert("authorization", HeaderValue::from_static("token"));
    headers.insert("cookie", HeaderValue::from_static("no"));
    let metadata = metadata(&headers);
    assert_eq!(metadata["hasleader"], "true");
    assert_eq!(metadata["authorization"], "token");
    assert!(metadata.contains_key(GATEWAY_ACCEPT));
    assert!(!metadata.contains_key("cookie"));
}

/// A body chunk that holds an `Arc`, so the reference count shows how many chunks are alive.
struct CountedChunk {
    _held: Arc<()>,
}

impl AsRef<[u8]> for CountedChunk {
    fn as_ref(&self) -> &[u8] {
        b" "
    }
}

#[tokio::test]
async fn body_chunks_are_not_retained() {
    let held = Arc::new(());
    let chunks = tokio_stream::iter(0..1_000).map({
        let held = Arc::clone(&held);
        move |number| {
            assert!(
                Arc::strong_count(&held) <= 3,
                "earlier chunks are still alive when chunk {number} is requested"
            );
            let chunk = Bytes::from_owner(CountedChunk {
                _held: Arc::clone(&held),
            });
            Ok::<_, std::convert::Infallible>(Frame::data(chunk))
        }
    });
    let body = StreamBody::new(chunks);
    let read = read_all(body, 1_000).await.unwrap();
    assert_eq!(read.len(), 1_000);
}

#[tokio::test]
async fn oversized_body_is_rejected_before_it_ends() {
    let endless = tokio_stream::iter(std::iter::repeat(Bytes::from_static(b"12345678")));
    let body =
        StreamBody::new(endless.map(|chunk| Ok::<_, std::convert::Infallible>(Frame::data(chunk))));
    let error = read_all(body, 1_000).await.unwrap_err();
    assert_eq!(
        error.message(),
        "quorate: the JSON request is larger than 1000 bytes"
    );
}

/// Returns a keep-alive request stream that receives `json` one byte at a time and then stalls.
fn trickle(json: String) -> RequestBody {
    let chunks = tokio_stream::iter(json.into_bytes())
        .chain(tokio_stream::pending::<u8>())
        .map(|byte| Ok::<_, Status>(Frame::data(Bytes::from(vec![byte]))));
    let body = Body::new(StreamBody::new(chunks));
    RequestBody::streaming(transcoder("/v3/lease/keepalive").request, body, 1 << 20)
}

#[tokio::test]
async fn streamed_request_is_not_parsed_again_for_every_chunk() {
    let (spaces, text) = (" ".repeat(5_000), r#"}]\"{\\"#.repeat(5_000));
    let json = format!(r#"{spaces}{{"unknown":[{{"text":"{text}"}}],"ID":7}}"#);
    let mut body = trickle(json.repeat(2));
    for _ in 0..2 {
        let frame = body.frame().await;
        let frame = frame.unwrap().unwrap().into_data().unwrap();
        assert_eq!(frame[FRAME_HEADER_BYTES..], [8, 7]);
    }
    assert!(body.parsed_bytes < 2 << 20, "{} bytes", body.parsed_bytes);
}

#[tokio::test]
async fn syntax_error_ends_a_stream_before_the_request_is_complete() {
    let spaces = " ".repeat(5_000);
    for json in ["{x".to_owned(), format!("{{{spaces}x{spaces}")] {
        let mut body = trickle(json);
        assert!(body.frame().await.is_none());
    }
}

#[test]
fn routes_match_etcd() {
    let etcd_paths: BTreeSet<_> = include_str!("etcd-3.7.4.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect();
    let our_paths: BTreeSet<_> = ROUTES
        .iter()
        .map(|(path, ..)| format!("/v3/{path}"))
        .collect();
    assert_eq!(our_paths, etcd_paths);
    assert!(etcd_paths.iter().all(|path| Gateway::owns(path)));
}

#[test]
fn fields_added_after_etcd_3_7_are_omitted() {
    let header = pb::ResponseHeader {
        revision: 2,
        leader_id: 7,
        ..pb::ResponseHeader::default()
    };
    let put = pb::PutResponse {
        header: Some(header),
        prev_kv: None,
    };
    assert_eq!(
        response("/v3/kv/put", &put),
        r#"{"header":{"revision":"2"}}"#
    );
    let chunk = pb::SnapshotResponse {
        header: Some(header),
        remaining_bytes: 1,
        ..pb::SnapshotResponse::default()
    };
    assert_eq!(
        response("/v3/maintenance/snapshot", &chunk),
        r#"{"remaining_bytes":"1"}"#
    );
}
