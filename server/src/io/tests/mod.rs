//! Tests the IO threads against a fake Raft node that replies to proposals and ignores other
//! requests.

mod compression;
mod http2;
mod large_ranges;
mod overload;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::protocol::interface::{Input, Request, RequestIds, Response};
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::rt::{Detached, Remote};
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{IoThread, Traffic, assign};
use crate::driver::tickets::slot_of;
use crate::event_loop::LoopParts;
use crate::event_loop::mailbox::{Mailbox, Reply};
use crate::event_loop::tests::{MEMBER, state};
use crate::host::Runtime;
use crate::host::clock::Clock;
use crate::host::priority::ThreadPriority;
use crate::host::queue::Queue;
use crate::state::{Limits, ServerState};

/// A generous timeout for events that normally take less than a second.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

struct EchoServer {
    address: SocketAddr,
    inbox: Arc<Queue<Input>>,
    threads: Vec<IoThread>,
}

/// Replies to each proposal with a put response. The revision in the response is set to the size of
/// the proposed Raft entry, so that tests can match responses to requests.
fn run_fake_node(inbox: &Queue<Input>, mailboxes: &[Arc<Mailbox>]) {
    let mut inputs = Vec::new();
    let mut replies: Vec<Vec<Reply>> = mailboxes.iter().map(|_| Vec::new()).collect();
    while inbox.take(&mut inputs, None) {
        for input in inputs.drain(..) {
            let Input::Request { ticket, request } = input else {
                panic!("IO threads send only requests")
            };
            let Request::Propose(entry) = request else {
                continue;
            };
            let header = pb::ResponseHeader {
                revision: entry.len() as i64,
                ..Default::default()
            };
            let put = pb::PutResponse {
                header: Some(header),
                prev_kv: None,
            };
            replies[slot_of(ticket, mailboxes.len())].push(Reply {
                ticket,
                result: Ok(Response::Put(put)),
            });
        }
        for (mailbox, replies) in mailboxes.iter().zip(&mut replies) {
            mailbox.post(replies, false);
        }
    }
    for mailbox in mailboxes {
        mailbox.stopped();
    }
}

impl EchoServer {
    fn start(threads: usize) -> Self {
        Self::with_limits(threads, Limits::default())
    }

    fn with_limits(threads: usize, limits: Limits) -> Self {
        Self::with_state(threads, state(limits))
    }

    fn with_state(threads: usize, state: Arc<ServerState>) -> Self {
        assert!(
            threads.is_power_of_two(),
            "the number of ticket slots must be a power of two"
        );
        let inbox = Arc::new(Queue::default());
        let mailboxes: Vec<_> = (0..threads).map(|_| Arc::new(Mailbox::default())).collect();
        std::thread::spawn({
            let (inbox, mailboxes) = (Arc::clone(&inbox), mailboxes.clone());
            move || run_fake_node(&inbox, &mailboxes)
        });
        let threads: Vec<_> = mailboxes
            .into_iter()
            .enumerate()
            .map(|(number, mailbox)| {
                let ids = RequestIds::new(MEMBER, 0, number as u64, threads as u64);
                let parts = LoopParts {
                    inbox: Arc::clone(&inbox),
                    mailbox,
                    state: Arc::clone(&state),
                    ids,
                    clock: Clock::start(),
                    seed: 1,
                    peers: None,
                };
                IoThread::spawn(number, parts).unwrap()
            })
            .collect();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        Self {
            address,
            inbox,
            threads,
        }
        .start_accepting(listener)
    }

    /// Spawns a task that accepts connections and assigns them to the IO threads.
    fn start_accepting(self, listener: std::net::TcpListener) -> Self {
        let senders: Vec<_> = self.threads.iter().map(IoThread::entry).collect();
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        tokio::spawn(async move {
            while let Ok((stream, remote)) = listener.accept().await {
                let stream = Detached::Tcp(stream.into_std().unwrap());
                let remote = Remote::Network(remote);
                assign(&senders, stream, remote, Traffic::GrpcAndHttp).await;
            }
        });
        self
    }

    async fn client(&self) -> KvClient<tonic::transport::Channel> {
        KvClient::connect(format!("http://{}", self.address))
            .await
            .unwrap()
    }
}

fn put(bytes: usize) -> pb::PutRequest {
    requests::put("k", vec![7; bytes])
}

#[tokio::test]
async fn concurrent_calls_get_their_own_responses() {
    let echo = EchoServer::start(2);
    let mut clients = Vec::new();
    for connection in 0..4 {
        let client = echo.client().await;
        clients.push(tokio::spawn(async move {
            let calls = (0..50).map(|call| {
                let mut client = client.clone();
                // The fake Raft node returns the size of the request as the revision. Every value
                // has a different size, so the revision identifies the request.
                let bytes = 1_000 * (connection + 1) + call;
                async move {
                    let response = client.put(put(bytes)).await.unwrap().into_inner();
                    (bytes, response.header.unwrap())
                }
            });
            futures_util::future::join_all(calls).await
        }));
    }
    for client in clients {
        for (bytes, header) in client.await.unwrap() {
            let overhead = header.revision - bytes as i64;
            assert!(
                (10..60).contains(&overhead),
                "{overhead} bytes of overhead for a value of {bytes} bytes"
            );
            assert_eq!(
                (header.cluster_id, header.member_id, header.raft_term),
                (0x88, 0x77, 3)
            );
        }
    }
}

#[tokio::test]
async fn a_draining_thread_does_not_delay_the_closing_of_the_next() {
    let mut echo = EchoServer::start(2);
    let mut next = echo.threads[1].closing.subscribe();
    let (sender, has_closed) = tokio::sync::oneshot::channel();
    // This replaces the first thread, and runs until the second one is told to close.
    let drain = async move || {
        let closed = timeout(TEST_TIMEOUT, next.wait_for(|it| *it)).await;
        sender.send(closed.is_ok()).unwrap();
    };
    let runtime = Runtime::new().unwrap();
    let draining = runtime.start("drain", ThreadPriority::Normal, drain);
    let first = std::mem::replace(&mut echo.threads[0].thread, draining.unwrap());
    IoThread::close_all(echo.threads).await;
    first.join().await;
    assert!(has_closed.await.unwrap());
}

#[tokio::test]
async fn invalid_input_closes_only_its_own_connection() {
    let echo = EchoServer::start(1);
    let mut client = echo.client().await;
    for garbage in [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nxxxxxxxxxxxxxxxxxxxxx"[..],
        b"\0\0\0\0",
        b"GET",
    ] {
        let mut stream = tokio::net::TcpStream::connect(echo.address).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut rest = Vec::new();
        // The server may respond or reset the connection. Either way, the read must end.
        let _ = stream.read_to_end(&mut rest).await;
    }
    client.put(put(10)).await.unwrap();
}

/// Returns the value of an HTTP/2 setting (RFC 9113, section 6.5.2) that the server advertises.
async fn setting(echo: &EchoServer, wanted: u16) -> Option<u32> {
    let mut stream = tokio::net::TcpStream::connect(echo.address).await.unwrap();
    let settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(settings).await.unwrap();
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(head[3], 4, "the first frame must be SETTINGS");
    let mut payload = vec![0; usize::from(head[2])];
    stream.read_exact(&mut payload).await.unwrap();
    payload.chunks(6).find_map(|setting| {
        let (name, value) = setting.split_at(2);
        let value = value.try_into().unwrap();
        (name == wanted.to_be_bytes()).then(|| u32::from_be_bytes(value))
    })
}

#[tokio::test]
async fn the_streams_of_a_connection_are_unlimited_without_a_flag() {
    let max_concurrent_streams = setting(&EchoServer::start(1), 3).await;
    assert_eq!(max_concurrent_streams, None);
}

#[tokio::test]
async fn http1_is_detected_from_a_split_request() {
    let echo = EchoServer::start(1);
    let mut stream = tokio::net::TcpStream::connect(echo.address).await.unwrap();
    let request = b"GET /nowhere HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    // Send the request in two writes, so that the server's protocol detection can receive the first
    // byte without the rest.
    stream.write_all(&request[..1]).await.unwrap();
    stream.write_all(&request[1..]).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
}

#[tokio::test]
async fn date_header_is_set_for_http_endpoints_but_not_grpc() {
    let echo = EchoServer::start(1);
    let put_response = echo.client().await.put(put(1)).await.unwrap();
    assert!(!put_response.metadata().contains_key("date"));
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", echo.address));
    let channel = endpoint.unwrap().connect_lazy();
    let request = http::Request::get("/version").body(tonic::body::Body::empty());
    let response = tower::ServiceExt::oneshot(channel, request.unwrap()).await;
    let response = response.unwrap();
    let date = response.headers()["date"].to_str().unwrap();
    assert!(httpdate::parse_http_date(date).is_ok(), "{date}");
    let length = response.headers()["content-length"].clone();
    let body = http_body_util::BodyExt::collect(response.into_body()).await;
    assert_eq!(length, body.unwrap().to_bytes().len().to_string());
}

#[tokio::test]
async fn http1_header_size_is_limited() {
    let echo = EchoServer::start(1);
    let start = "GET /nowhere HTTP/1.1\r\nhost: x\r\na: ";
    // The second request is exactly as long as the header size limit. If it were longer, the server
    // would close the socket with data still unread, and the 431 response could be lost.
    for (bytes, end, expected) in [
        (1 << 20, "\r\n\r\n", "HTTP/1.1 404"),
        ((1 << 20) + 4096, "", "HTTP/1.1 431"),
    ] {
        let mut stream = tokio::net::TcpStream::connect(echo.address).await.unwrap();
        let value = "a".repeat(bytes - start.len());
        let request = [start, &value, end].concat();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = [0; 12];
        let read = timeout(TEST_TIMEOUT, stream.read_exact(&mut response)).await;
        read.unwrap().unwrap();
        assert_eq!(response, expected.as_bytes());
    }
}

#[tokio::test]
async fn a_client_that_reads_slowly_gets_everything() {
    let echo = EchoServer::start(1);
    let mut stream = tokio::net::TcpStream::connect(echo.address).await.unwrap();
    let one = b"GET /nowhere HTTP/1.1\r\nhost: x\r\n\r\n";
    let requests = 20_000;
    let (mut reader, mut writer) = stream.split();
    let write = async {
        for _ in 0..requests {
            writer.write_all(one).await.unwrap();
        }
    };
    let read = async {
        let mut found = 0;
        let mut buffer = vec![0; 4096];
        let mut tail = Vec::new();
        while found < requests {
            let length = reader.read(&mut buffer).await.unwrap();
            assert_ne!(length, 0, "the connection closed after {found} responses");
            tail.extend_from_slice(&buffer[..length]);
            while let Some(at) = tail
                .windows(12)
                .position(|window| window == b"HTTP/1.1 404")
            {
                found += 1;
                tail.drain(..at + 12);
            }
        }
    };
    futures_util::future::join(write, read).await;
}

#[tokio::test]
async fn client_that_stops_reading_is_disconnected() {
    let limits = Limits {
        keepalive_interval: Some(Duration::from_millis(10)),
        keepalive_timeout: Some(Duration::from_millis(10)),
        ..Limits::default()
    };
    let echo = EchoServer::with_limits(1, limits);
    let mut stream = tokio::net::TcpStream::connect(echo.address).await.unwrap();
    let one = b"GET /nowhere HTTP/1.1\r\nhost: x\r\n\r\n";
    // Send requests without reading the responses, until the server closes the connection.
    let fill = async { while stream.write_all(one).await.is_ok() {} };
    timeout(TEST_TIMEOUT, fill).await.unwrap();
}

#[tokio::test]
async fn requests_fail_after_the_node_stops() {
    let echo = EchoServer::start(1);
    let mut client = echo.client().await;
    client.put(put(1)).await.unwrap();
    echo.inbox.close();
    let error = loop {
        match client.put(put(1)).await {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert_eq!(error.message(), "etcdserver: server stopped");
}
