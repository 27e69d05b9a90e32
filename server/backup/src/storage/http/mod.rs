//! A minimal HTTP/1.1 client for S3 and credential services. It makes one attempt; callers retry.
//!
//! Each request opens its own connection. Pooling would gain little, because requests are either
//! seconds apart or large.

mod failure;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Response, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_net::forward_proxy::ForwardProxy;
use quorate_net::tls::ClientTls;
use quorate_net::upload::Upload;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use url::{Position, Url};

pub(super) use self::failure::{Failure, xml_text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest time without progress until the response headers arrive. Sending a chunk of the
/// request body counts as progress, so a slow upload can take any time.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of request body chunks and of hyper's buffers. It is small because the progress of
/// buffered bytes cannot be observed.
const CHUNK_BYTES: usize = 64 << 10;

/// The longest wait for the next bytes of a response body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The size limit for an error response body. S3 errors are a few hundred bytes, but a proxy's
/// error page may be larger.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// An HTTP/1.1 client for one endpoint.
#[derive(Debug)]
pub(super) struct HttpClient {
    tls: ClientTls,
    proxy: Option<ForwardProxy>,
}

pub(super) struct Request {
    pub(super) method: Method,
    pub(super) url: Url,
    pub(super) headers: Vec<(HeaderName, String)>,
    pub(super) body: Bytes,
}

/// A TCP or TLS connection, either direct or through a proxy's tunnel.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl HttpClient {
    pub(super) fn new(tls: ClientTls, proxy: Option<ForwardProxy>) -> Self {
        let tls = tls.with_alpn_protocols(&["http/1.1"]);
        Self { tls, proxy }
    }

    /// Sends a request, and returns the headers and body text of a successful response.
    pub(super) async fn call(&self, request: Request) -> Result<(HeaderMap, String), Failure> {
        let (head, mut body) = self.send(request).await?.into_parts();
        let mut whole = Vec::new();
        while let Some(chunk) = next_chunk(&mut body).await? {
            whole.extend_from_slice(&chunk);
        }
        Ok((head.headers, String::from_utf8_lossy(&whole).into_owned()))
    }

    /// Sends a request. Returns the response if its HTTP status indicates success, and an error
    /// otherwise. Read the response body with [`next_chunk`].
    pub(super) async fn send(&self, request: Request) -> Result<Response<Incoming>, Failure> {
        let server = host_and_port(&request.url);
        let started = Instant::now();
        let body = Upload::new([request.body.clone()], CHUNK_BYTES);
        let progress = body.progress();
        let response = progress.unless_stalled(STALL_TIMEOUT, self.exchange(request, body));
        let result = match response.await {
            Some(Ok(response)) => check_status(response).await,
            Some(Err(failure)) => Err(failure),
            None => Err(Failure::transient(format!(
                "{server}: timed out waiting for a response"
            ))),
        };
        result.map_err(|failure| Failure {
            upload_time: started.elapsed().saturating_sub(progress.idle_time()),
            ..failure
        })
    }

    async fn exchange(
        &self,
        request: Request,
        body: Upload,
    ) -> Result<Response<Incoming>, Failure> {
        let url = &request.url;
        let mut head = http::Request::builder()
            .method(request.method)
            .uri(&url[Position::BeforePath..Position::AfterQuery])
            .header(
                header::HOST,
                &url[Position::BeforeHost..Position::AfterPort],
            )
            .header(header::CONTENT_LENGTH, request.body.len());
        for (name, value) in request.headers {
            head = head.header(name, value);
        }
        let stream = match &self.proxy {
            None => self.connect(url).await?,
            Some(proxy) => {
                let name = format!("proxy {}", host_and_port(&proxy.url));
                let stream = self.connect(&proxy.url).await;
                let stream = stream.map_err(|failure| failure.context("proxy"))?;
                if url.scheme() == "https" {
                    let tunnel = open_tunnel(stream, proxy, url).await;
                    let tunnel = tunnel.map_err(|failure| failure.context(name))?;
                    self.start_tls(url, tunnel).await?
                } else {
                    head = authorize(head, proxy).uri(url.as_str());
                    stream
                }
            }
        };
        round_trip(stream, head, body).await
    }

    async fn connect(&self, url: &Url) -> Result<Box<dyn Stream>, Failure> {
        let server = host_and_port(url);
        let connecting = async {
            let stream = quorate_net::rt::dial(&server).await?;
            // Requests are written whole, so Nagle's algorithm is not needed.
            stream.set_nodelay(true)?;
            Ok(stream)
        };
        let stream = timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = stream.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut)));
        let stream = stream.map_err(|error| Failure::transient(error).context(&server))?;
        quorate_net::rt::limit_unsent_bytes(&stream);
        match url.scheme() {
            "https" => self.start_tls(url, Box::new(stream)).await,
            _ => Ok(Box::new(stream)),
        }
    }

    async fn start_tls(
        &self,
        url: &Url,
        stream: Box<dyn Stream>,
    ) -> Result<Box<dyn Stream>, Failure> {
        let host = url.host_str().unwrap_or_default();
        let stream = self.tls.connect(host, stream).await.map_err(|error| {
            // These error kinds indicate a rejected certificate or a server without TLS, which a
            // retry cannot fix.
            let failure = match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                    Failure::permanent(error)
                }
                _ => Failure::transient(error),
            };
            failure.context(format!("TLS handshake with {}", host_and_port(url)))
        })?;
        Ok(Box::new(stream))
    }
}

/// Returns the next chunk of a response body, or `None` at its end.
pub(super) async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, Failure> {
    loop {
        let frame = timeout(IDLE_TIMEOUT, body.frame()).await;
        let frame = frame.map_err(|_| Failure::transient("timed out reading the response"))?;
        let Some(frame) = frame else {
            return Ok(None);
        };
        if let Ok(chunk) = frame.map_err(Failure::transient)?.into_data() {
            return Ok(Some(chunk));
        }
    }
}

async fn open_tunnel(
    stream: Box<dyn Stream>,
    proxy: &ForwardProxy,
    url: &Url,
) -> Result<Box<dyn Stream>, Failure> {
    let server = host_and_port(url);
    let response = proxy.request_tunnel(stream, &server).await;
    let response = response.map_err(Failure::transient)?;
    let tunnel = hyper::upgrade::on(check_status(response).await?).await;
    Ok(Box::new(TokioIo::new(tunnel.map_err(Failure::transient)?)))
}

fn authorize(head: http::request::Builder, proxy: &ForwardProxy) -> http::request::Builder {
    match &proxy.authorization {
        Some(credentials) => head.header(header::PROXY_AUTHORIZATION, credentials),
        None => head,
    }
}

async fn round_trip(
    stream: Box<dyn Stream>,
    head: http::request::Builder,
    body: Upload,
) -> Result<Response<Incoming>, Failure> {
    let request = head.body(body).map_err(Failure::permanent)?;
    let handshake = http1::Builder::new()
        .max_buf_size(CHUNK_BYTES)
        .handshake(TokioIo::new(stream))
        .await;
    let (mut sender, connection) = handshake.map_err(Failure::transient)?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await;
    response.map_err(Failure::transient)
}

async fn check_status(response: Response<Incoming>) -> Result<Response<Incoming>, Failure> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = Limited::new(response.into_body(), ERROR_BYTES_MAX);
    let body = timeout(IDLE_TIMEOUT, body.collect()).await;
    let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes());
    let body = body.unwrap_or_default();
    let body = String::from_utf8_lossy(&body);
    Err(Failure::from_response(status, &body))
}

fn host_and_port(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    format!("{host}:{}", url.port_or_known_default().unwrap_or_default())
}
