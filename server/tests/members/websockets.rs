//! Tests of the JSON gateway over WebSocket, using an independent client library.

use futures_util::{SinkExt as _, StreamExt as _};
use quorate_testkit::requests::enable_auth;
use quorate_testkit::{CertificateAuthority, Member, TIMEOUT, tls_connect};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::{auth, client_security};

/// Performs the WebSocket handshake for `path`. The optional `header` can carry an auth token.
async fn open<S>(stream: S, path: &str, header: Option<(&'static str, &str)>) -> WebSocketStream<S>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut request = format!("ws://localhost{path}")
        .into_client_request()
        .unwrap();
    if let Some((name, value)) = header {
        let value = value.parse().unwrap();
        request.headers_mut().insert(name, value);
    }
    let handshake = client_async(request, stream).await;
    handshake.unwrap().0
}

async fn dial(member: &Member, path: &str) -> WebSocketStream<TcpStream> {
    open(tcp(member).await, path, None).await
}

async fn tcp(member: &Member) -> TcpStream {
    let connected = TcpStream::connect(member.client_address()).await;
    connected.unwrap()
}

async fn send_json<S>(socket: &mut WebSocketStream<S>, message: Value)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let message = Message::text(message.to_string());
    socket.send(message).await.unwrap();
}

/// Returns the next text message as JSON, or `None` once the member has closed the WebSocket.
async fn receive_json<S>(socket: &mut WebSocketStream<S>) -> Option<Value>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        let received = tokio::time::timeout(TIMEOUT, socket.next());
        match received.await.unwrap()? {
            Ok(Message::Text(text)) => {
                return Some(serde_json::from_str(&text).unwrap());
            }
            Ok(Message::Close(_)) | Err(Error::ConnectionClosed) => return None,
            other => assert!(other.is_ok(), "{other:?}"),
        }
    }
}

fn put(key: &str) -> Value {
    json!({"key": key, "value": "dg=="})
}

#[tokio::test]
async fn watch_sends_one_message_per_change() {
    let member = Member::single().started();
    let mut watch = dial(&member, "/v3/watch").await;
    send_json(&mut watch, json!({"create_request": {"key": "a2V5"}})).await;
    let created = receive_json(&mut watch).await.unwrap();
    assert_eq!(created["result"]["created"], true, "{created}");
    for number in 1..=3 {
        let mut writer = dial(&member, "/v3/kv/put").await;
        send_json(&mut writer, put("a2V5")).await;
        let written = receive_json(&mut writer).await.unwrap();
        let revision = &written["header"]["revision"];
        let notification = receive_json(&mut watch).await.unwrap();
        let event = &notification["result"]["events"][0]["kv"];
        assert_eq!(&event["mod_revision"], revision, "{notification}");
        assert_eq!(event["version"], number.to_string(), "{notification}");
        assert_eq!(
            receive_json(&mut writer).await,
            None,
            "a unary call has exactly one response"
        );
    }
    // The watch's WebSocket accepts further requests, and responds to them on the same connection.
    send_json(&mut watch, json!({"progress_request": {}})).await;
    let progress = receive_json(&mut watch).await.unwrap();
    assert_eq!(progress["result"]["watch_id"], "-1", "{progress}");
    watch.close(None).await.unwrap();
    assert_eq!(receive_json(&mut watch).await, None);
}

#[tokio::test]
async fn lease_renewals_share_one_stream() {
    let member = Member::single().started();
    let mut grant = dial(&member, "/v3/lease/grant").await;
    send_json(&mut grant, json!({"TTL": 600, "ID": 7})).await;
    receive_json(&mut grant).await.unwrap();
    let mut renewals = dial(&member, "/v3beta/lease/keepalive").await;
    for (id, ttl) in [("7", Some("600")), ("8", None), ("7", Some("600"))] {
        send_json(&mut renewals, json!({"ID": id})).await;
        let renewed = receive_json(&mut renewals).await.unwrap();
        assert_eq!(renewed["result"]["ID"], id);
        let actual_ttl = renewed["result"].get("TTL").and_then(Value::as_str);
        assert_eq!(actual_ttl, ttl, "{renewed}");
    }
}

#[tokio::test]
async fn token_is_accepted_as_a_subprotocol_or_a_cookie() {
    let member = Member::single().started();
    enable_auth(member.channel()).await;
    let alice = auth::login(&member, "alice").await;
    let range_with_header = async |header: Option<(&'static str, &str)>| {
        let mut socket = open(tcp(&member).await, "/v3/kv/range", header).await;
        send_json(&mut socket, json!({"key": "aw=="})).await;
        receive_json(&mut socket).await.unwrap()
    };
    let protocol = "sec-websocket-protocol";
    let rejected = range_with_header(None).await;
    assert_eq!(rejected["message"], "etcdserver: user name is empty");
    let cookie = format!("a=b; token={alice}");
    let allowed = range_with_header(Some(("cookie", &cookie))).await;
    assert!(allowed.get("header").is_some(), "{allowed}");
    let invented = range_with_header(Some(("cookie", "token=invented.1"))).await;
    assert_eq!(invented["message"], "etcdserver: invalid auth token");

    // Send the token as a WebSocket subprotocol. The server must select one of the offered
    // subprotocols, or the client library fails the handshake.
    let bearer = format!("Bearer, {alice}");
    let allowed = range_with_header(Some((protocol, &bearer))).await;
    assert!(allowed.get("header").is_some(), "{allowed}");
}

#[tokio::test]
async fn invalid_request_gets_an_error_before_the_close() {
    let member = Member::single().started();
    let mut unknown = dial(&member, "/v3/nothing").await;
    let rejected = receive_json(&mut unknown).await.unwrap();
    assert_eq!(rejected["message"], "Not Found");
    assert_eq!(receive_json(&mut unknown).await, None);
    let mut malformed = dial(&member, "/v3/kv/range").await;
    malformed.send(Message::text("nonsense")).await.unwrap();
    let rejected = receive_json(&mut malformed).await.unwrap();
    assert_eq!(rejected["code"], 3, "{rejected}");
    assert_eq!(receive_json(&mut malformed).await, None);
}

#[tokio::test]
async fn websocket_works_over_tls_and_does_not_block_shutdown() {
    let ca = CertificateAuthority::new();
    let mut member = client_security::tls_member(&ca).started();
    let stream = tls_connect(&member.client_address(), &ca.trust()).await;
    let stream = stream.unwrap();
    let mut watch = open(stream, "/v3/watch", None).await;
    send_json(&mut watch, json!({"create_request": {"key": "a2V5"}})).await;
    let created = receive_json(&mut watch).await.unwrap();
    assert_eq!(created["result"]["created"], true, "{created}");
    member.terminate();
}
