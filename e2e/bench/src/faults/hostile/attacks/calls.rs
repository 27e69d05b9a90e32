//! Attacks that use well-formed HTTP/2 to send abusive gRPC calls.

use std::io;

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::super::wire::{self, DATA, END_HEADERS, HEADERS, frame, unary_call};
use super::{Attack, attacks};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";

/// The identifier of `SETTINGS_INITIAL_WINDOW_SIZE`, which limits the response data that the server
/// may send per stream.
const INITIAL_WINDOW: u16 = 4;
const WINDOW_MAX: u32 = (1 << 31) - 1;

pub(super) const ATTACKS: &[Attack] = attacks! {
    "a message said to have 4 GB", 8 => once(prefixed(0, u32::MAX));
    "a message said to be compressed", 8 => once(prefixed(1, 100));
    "transactions nested 10,000 deep", 8 => once(unary_call(1, TXN, &nested(10_000)));
    "transactions of 50,000 operations", 8 => once(unary_call(1, TXN, &wide(50_000)));
    "values beyond the limit", 8 => once(unary_call(1, PUT, &put(3 << 20)));
    "ranges over everything", 4 => ranges();
    "answers that nobody takes", 2 => stuck_ranges();
    "watches that nobody listens to", 4 => watches();
    "leases without end", 4 => grants();
};

/// Sends the frames of one call and waits for the call to end.
async fn once(mut stream: TcpStream, bytes: Vec<u8>) -> io::Result<()> {
    wire::send_preface(&mut stream, &[]).await?;
    stream.write_all(&bytes).await?;
    until_trailers(&mut stream).await
}

/// Reads frames until a call ends or the connection closes.
async fn until_trailers(stream: &mut TcpStream) -> io::Result<()> {
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header).await?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload).await?;
        let ends_call = header[3] == HEADERS && header[4] & wire::END_STREAM != 0;
        if ends_call || header[3] == wire::RST_STREAM {
            return Ok(());
        }
    }
}

/// Encodes a put call with a forged gRPC message prefix, which holds the flag `compressed` and
/// claims a size of `length` bytes. The actual payload is always 100 bytes.
fn prefixed(compressed: u8, length: u32) -> Vec<u8> {
    let mut data = vec![compressed];
    data.extend(length.to_be_bytes());
    data.extend([1; 100]);
    let mut bytes = frame(HEADERS, END_HEADERS, 1, &wire::request_headers(PUT));
    bytes.extend(frame(DATA, 0, 1, &data));
    bytes
}

/// Encodes transactions nested `depth` deep. Field 2 is `TxnRequest.success`, and field 4 is
/// `RequestOp.request_txn`.
fn nested(depth: usize) -> Vec<u8> {
    (0..depth).fold(Vec::new(), |inner, _| {
        wire::field(2, &wire::field(4, &inner))
    })
}

fn wide(operations: usize) -> Vec<u8> {
    let get = pb::request_op::Request::RequestRange(requests::get("a"));
    requests::txn(vec![get; operations]).encode_to_vec()
}

fn put(bytes: usize) -> Vec<u8> {
    requests::put("hostile", vec![b'v'; bytes]).encode_to_vec()
}

fn everything() -> Vec<u8> {
    let range = pb::RangeRequest {
        serializable: true,
        ..requests::range("\0", "\0")
    };
    range.encode_to_vec()
}

/// Reads all keys 20 times in sequence, consuming each response.
async fn ranges(mut stream: TcpStream) -> io::Result<()> {
    wire::send_preface(&mut stream, &[(INITIAL_WINDOW, WINDOW_MAX)]).await?;
    let more = WINDOW_MAX - 65_535;
    let window = frame(wire::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
    stream.write_all(&window).await?;
    for number in (1..).step_by(2).take(20) {
        stream
            .write_all(&unary_call(number, RANGE, &everything()))
            .await?;
        until_trailers(&mut stream).await?;
    }
    Ok(())
}

/// Sends 20 concurrent range requests for all keys. The HTTP/2 flow control window is zero, so the
/// server cannot send any response data.
async fn stuck_ranges(mut stream: TcpStream) -> io::Result<()> {
    wire::send_preface(&mut stream, &[(INITIAL_WINDOW, 0)]).await?;
    for number in (1..).step_by(2).take(20) {
        stream
            .write_all(&unary_call(number, RANGE, &everything()))
            .await?;
    }
    std::future::pending().await
}

/// Creates 20,000 watches from revision 1 on one stream, and never reads their events.
async fn watches(mut stream: TcpStream) -> io::Result<()> {
    wire::send_preface(&mut stream, &[(INITIAL_WINDOW, 0)]).await?;
    let request = wire::grpc_message(&requests::watch("\0", "\0", 1).encode_to_vec());
    let headers = frame(HEADERS, END_HEADERS, 1, &wire::request_headers(WATCH));
    stream.write_all(&headers).await?;
    for _ in 0..20 {
        for piece in request.repeat(1_000).chunks(16 * 1024) {
            stream.write_all(&frame(DATA, 0, 1, piece)).await?;
        }
    }
    std::future::pending().await
}

async fn grants(mut stream: TcpStream) -> io::Result<()> {
    wire::send_preface(&mut stream, &[(INITIAL_WINDOW, WINDOW_MAX)]).await?;
    let grant = pb::LeaseGrantRequest { ttl: 5, id: 0 }.encode_to_vec();
    for number in (1..).step_by(2).take(1_000) {
        stream.write_all(&unary_call(number, GRANT, &grant)).await?;
        until_trailers(&mut stream).await?;
    }
    Ok(())
}
