//! Tests that the server cancels a call at its `grpc-timeout`, even if the client keeps waiting.
//!
//! These tests use HTTP directly, because tonic's client would enforce the timeout itself.

use bytes::Bytes;
use h2::client::ResponseFuture;
use prost::Message;
use quorate_net::grpc::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb;
use quorate_testkit::http::{Response, request, send};
use quorate_testkit::{Member, TIMEOUT, assert_contains, requests};
use tokio::net::TcpStream;

use crate::proxy::Proxy;

const PUT: &str = "/etcdserverpb.KV/Put";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Starts a gRPC call with an HTTP/2 flow control window of `window` bytes for the response.
async fn start_call(
    address: &str,
    path: &str,
    timeout: &str,
    message: &impl Message,
    window: u32,
) -> ResponseFuture {
    let socket = TcpStream::connect(address).await.unwrap();
    let mut builder = h2::client::Builder::new();
    let handshake = builder.initial_window_size(window).handshake(socket);
    let (client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", timeout);
    let mut client = client.ready().await.unwrap();
    let (response, mut body) = client
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    let framed = [&[0][..], &length, &message.encode_to_vec()].concat();
    body.send_data(Bytes::from(framed), path != WATCH).unwrap();
    response
}

/// Makes a gRPC call and returns its HTTP status and gRPC status code.
async fn call(address: &str, path: &str, timeout: &str, message: &impl Message) -> (u16, i32) {
    let response = start_call(address, path, timeout, message, 1 << 16).await;
    let finished = async {
        let (head, mut body) = response.await.unwrap().into_parts();
        let mut headers = head.headers;
        if !headers.contains_key("grpc-status") {
            while body.data().await.is_some() {}
            headers = body.trailers().await.unwrap().unwrap();
        }
        let code = headers["grpc-status"].to_str().unwrap().parse().unwrap();
        (head.status.as_u16(), code)
    };
    let finished = tokio::time::timeout(TIMEOUT, finished).await;
    finished.unwrap()
}

/// Sends a POST request to `/v3/<path>` on the JSON gateway, with `timeout` as its `grpc-timeout`.
fn post(member: &Member, path: &str, timeout: &str, json: &str) -> Response {
    let headers = ["host: localhost", &format!("grpc-timeout: {timeout}")];
    let request = request(&format!("POST /v3/{path}"), &headers, json);
    send(&member.client_address(), &request).unwrap()
}

pub(crate) fn lock(lease: i64) -> v3lockpb::LockRequest {
    let name = "l".into();
    v3lockpb::LockRequest { name, lease }
}

#[tokio::test]
async fn waiting_calls_and_streams_end_at_their_deadline() {
    let member = Member::single().started();
    let mut locks = LockClient::new(member.channel());
    locks.lock(lock(0)).await.unwrap();
    let watch = requests::watch("k", "", 0);
    let flags = ["--endpoints", &member.client_address()];
    let proxy = Proxy::start("grpc-proxy", &flags);
    for address in [member.client_address(), proxy.address.clone()] {
        let locked = call(&address, "/v3lockpb.Lock/Lock", "50m", &lock(0)).await;
        assert_eq!(locked, (200, 4));
        assert_eq!(call(&address, WATCH, "50m", &watch).await, (200, 4));
    }

    let exceeded = r#"{"code":4,"message":"context deadline exceeded"}"#;
    let locked = post(&member, "lock/lock", "50m", r#"{"name":"bA=="}"#);
    assert_eq!((locked.status, locked.text.as_str()), (504, exceeded));
    let create = r#"{"create_request":{"key":"aw=="}}"#;
    let watched = post(&member, "watch", "50m", create);
    assert_contains(&watched.text, &format!(r#"{{"error":{exceeded}}}"#));
    let observed = post(&member, "election/observe", "50m", r#"{"name":"ZQ=="}"#);
    assert_eq!(observed.status, 504);
}

#[tokio::test]
async fn unread_stream_is_canceled_at_its_deadline() {
    let member = Member::single().started();
    let watch = requests::watch("k", "", 0);
    let response = start_call(&member.client_address(), WATCH, "50m", &watch, 0).await;
    let outcome = async { response.await?.into_body().data().await.transpose() };
    let outcome = tokio::time::timeout(TIMEOUT, outcome).await;
    // The flow control window is zero, so the server cannot send its response. The server therefore
    // resets the stream at the deadline. On a slow machine, the deadline might pass before the
    // response is ready, and the stream then ends without data.
    match outcome.unwrap() {
        Err(reset) => assert_eq!(reset.reason(), Some(h2::Reason::CANCEL)),
        Ok(data) => assert_eq!(data, None),
    }
}

#[tokio::test]
async fn a_write_with_an_expired_or_malformed_timeout_is_not_applied() {
    let member = Member::single().started();
    let (address, put) = (member.client_address(), requests::put("k", ""));
    assert_eq!(call(&address, PUT, "0S", &put).await, (200, 4));
    assert_eq!(call(&address, PUT, "5s", &put).await, (400, 13));
    assert_eq!(call(&address, PUT, "99999999H", &put).await, (200, 0));
    for (timeout, expected) in [
        ("-1S", "context deadline exceeded"),
        ("5s", r#"{"code":3,"message":"invalid grpc-timeout: 5s"}"#),
        ("0S", r#""revision":"3""#),
        ("+123456789S", r#""revision":"4""#),
    ] {
        let response = post(&member, "kv/put", timeout, r#"{"key":"aw=="}"#);
        assert_contains(&response.text, expected);
    }
}
