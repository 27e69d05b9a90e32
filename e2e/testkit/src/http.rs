//! A minimal HTTP/1.1 client that sends one request per connection and keeps the response verbatim.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use quorate_net::tls::TlsInfo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::retry::TIMEOUT;
use crate::tls::tls_connect;

/// An HTTP response.
#[derive(Debug)]
#[non_exhaustive]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body as text. A chunked body is not decoded.
    pub text: String,
    /// The body as it was received.
    pub bytes: Vec<u8>,
}

impl Response {
    fn parse(response: &[u8]) -> io::Result<Self> {
        let head_length = response.windows(4).position(|it| it == b"\r\n\r\n");
        let head_length = head_length.ok_or(io::ErrorKind::UnexpectedEof)?;
        let head = String::from_utf8_lossy(&response[..head_length]).into_owned();
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        let body = &response[head_length + 4..];
        Ok(Self {
            status: status.ok_or(io::ErrorKind::InvalidData)?,
            head,
            text: String::from_utf8_lossy(body).into_owned(),
            bytes: body.to_vec(),
        })
    }
}

/// Formats a request. `target` is a method and a path, and each of `headers` is `name: value`.
pub fn request(target: &str, headers: &[&str], body: &str) -> String {
    let length = format!("content-length: {}", body.len());
    let headers = [headers, &["connection: close", &length]].concat();
    format!(
        "{target} HTTP/1.1\r\n{}\r\n\r\n{body}",
        headers.join("\r\n")
    )
}

/// Formats a GET request.
pub fn get_request(path: &str) -> String {
    request(&format!("GET {path}"), &["host: localhost"], "")
}

/// Sends a GET request to `host:port`. Blocks the thread, and panics if there is no response.
pub fn get(address: &str, path: &str) -> Response {
    send(address, &get_request(path)).unwrap()
}

/// Sends `request` to `host:port`. Blocks the thread.
pub fn send(address: &str, request: &str) -> io::Result<Response> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Response::parse(&response)
}

/// Sends `request` over TLS. Fails if the server closes the connection without `close_notify`.
pub async fn send_tls(address: &str, tls: &TlsInfo, request: &str) -> io::Result<Response> {
    let mut stream = tls_connect(address, tls).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Response::parse(&response)
}
