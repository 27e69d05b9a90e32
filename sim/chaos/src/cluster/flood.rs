//! Overloads a member with requests that stay pending, until it rejects further ones.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

/// A member accepts 20,000 pending requests, and at most 16,384 on one connection.
const CONNECTIONS_MAX: usize = 12;
const REQUESTS_PER_CONNECTION: usize = 2100;
/// `LeaseLeases` changes nothing, and needs a quorum. Its request is an empty message.
const METHOD: &str = "http://member/etcdserverpb.Lease/LeaseLeases";
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// Floods the member at `socket`, which must be cut off from its peers. The overload lasts until
/// the returned tasks are dropped.
pub(crate) async fn flood(socket: &Path) -> Result<JoinSet<bool>, String> {
    let mut tasks = JoinSet::new();
    for _ in 0..CONNECTIONS_MAX {
        let stream = UnixStream::connect(socket).await;
        let stream = TokioIo::new(stream.map_err(|error| error.to_string())?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let builder = builder.initial_max_send_streams(REQUESTS_PER_CONNECTION);
        let handshake = builder.handshake(stream).await;
        let (mut sender, connection) = handshake.map_err(|error| error.to_string())?;
        tasks.spawn(async { connection.await.is_ok() && false });
        for _ in 0..REQUESTS_PER_CONNECTION {
            let request = http::Request::post(METHOD).header("content-type", "application/grpc");
            let request = request.body(Full::new(Bytes::from_static(EMPTY_MESSAGE)));
            let response = sender.send_request(request.expect("the request is valid"));
            tasks.spawn(async { response.await.is_ok_and(|it| is_rejection(it.headers())) });
        }
        tokio::task::yield_now().await;
    }
    let rejected = async {
        while let Some(result) = tasks.join_next().await {
            if result.unwrap_or(false) {
                return true;
            }
        }
        false
    };
    match tokio::time::timeout(Duration::from_secs(5), rejected).await {
        Ok(true) => Ok(tasks),
        _ => Err("the member did not reject any request".to_owned()),
    }
}

fn is_rejection(headers: &http::HeaderMap) -> bool {
    let status = tonic::Status::from_header_map(headers);
    status.is_some_and(|status| status.message().contains("too many requests"))
}
