//! Pages that a server serves to anyone beside its calls, such as `/metrics`.

use std::error::Error;

pub use crate::compat::http_get::*;
use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Reads a page of the server at the other end of a new connection. HTTP/1.1, since etcd takes HTTP/2 without TLS for
/// calls only.
///
/// # Errors
/// When the connection ends before the page does. A page that says that there is none is a page.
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
