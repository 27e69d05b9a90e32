//! Minimal HTTP/1.1 client for a server's non-gRPC endpoints, such as `/metrics`.

use std::error::Error;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends `GET path` over a new connection and returns the complete response. Uses HTTP/1.1, because
/// etcd accepts plaintext HTTP/2 only for gRPC.
///
/// # Errors
/// If the connection closes before the response is complete. An HTTP error status such as 404 is
/// returned as a normal response.
pub async fn fetch<S>(
    stream: S,
    host: &str,
    path: &str,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::get(path)
        .header(header::HOST, host)
        .body(Full::<Bytes>::default())?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(Response::from_parts(head, body))
}
