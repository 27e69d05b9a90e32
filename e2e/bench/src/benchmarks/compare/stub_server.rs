//! A gRPC server that responds to the Go client's workloads with constants. It has no consensus,
//! store or disk, so it shows the throughput that the client itself allows.

use std::net::TcpListener;
use std::thread;

use bytes::{BufMut as _, Bytes};
use h2::RecvStream;
use h2::server::SendResponse;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use prost::Message;
use quorate_proto::{etcdserverpb as pb, mvccpb};
use tokio::net::TcpStream;
use tokio::runtime::Builder;

use crate::error::Context as _;

/// The TTL that the Go client requests and expects.
const LEASE_TTL: i64 = 600;

/// The stubs of all members, each with one thread. They run until the process exits.
pub(super) struct StubServer {
    pub(super) endpoints: Vec<String>,
}

impl StubServer {
    pub(super) fn start(members: usize) -> Result<Self, String> {
        let endpoints = (0..members).map(|_| start_member().context("the stub server"));
        let endpoints = endpoints.collect::<Result<_, _>>()?;
        Ok(Self { endpoints })
    }
}

/// Returns the stub's URL.
fn start_member() -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let url = format!("http://{}", listener.local_addr()?);
    let runtime = Builder::new_current_thread().enable_io().build()?;
    thread::spawn(move || runtime.block_on(accept(listener)));
    Ok(url)
}

async fn accept(listener: TcpListener) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(serve(stream));
    }
}

async fn serve(stream: TcpStream) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some(call) = connection.accept().await {
        let (request, respond) = call?;
        tokio::spawn(serve_call(request, respond));
    }
    Ok(())
}

/// Responds once to each DATA frame, because the Go client sends one small message in each.
async fn serve_call(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let message = response_to(request.uri().path());
    let mut head = Response::new(());
    let content_type = HeaderValue::from_static("application/grpc");
    head.headers_mut().insert(CONTENT_TYPE, content_type);
    let mut responses = respond.send_response(head, false)?;
    let mut requests = request.into_body();
    while let Some(frame) = requests.data().await {
        let length = frame?.len();
        requests.flow_control().release_capacity(length)?;
        if length > 0 {
            responses.send_data(message.clone(), false)?;
        }
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    responses.send_trailers(trailers)
}

fn response_to(path: &str) -> Bytes {
    match path {
        "/etcdserverpb.KV/Range" => framed(&pb::RangeResponse {
            kvs: vec![mvccpb::KeyValue {
                value: Bytes::from_static(&[b'v'; 256]),
                ..Default::default()
            }],
            ..Default::default()
        }),
        "/etcdserverpb.KV/Txn" => framed(&pb::TxnResponse {
            succeeded: true,
            ..Default::default()
        }),
        "/etcdserverpb.Lease/LeaseKeepAlive" => framed(&pb::LeaseKeepAliveResponse {
            ttl: LEASE_TTL,
            ..Default::default()
        }),
        // An empty message is a valid response of any type.
        _ => framed(&()),
    }
}

fn framed(message: &impl Message) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.encoded_len() as u32);
    frame.extend(message.encode_to_vec());
    frame.into()
}
