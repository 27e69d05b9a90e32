//! Tests that decoding a request allocates only a small multiple of its size.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::write::GzEncoder;
use futures_util::FutureExt as _;
use http::Request;
use http_body_util::Full;
use quorate_core::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::allocation::{CountingAllocator, peak_bytes};
use quorate_testkit::requests::field;
use tonic::Status;
use tonic::body::Body;

use super::pipeline::txn_decoding::{self, DecodedTxn};
use super::unary::{self, Reply};
use super::{Services, framing};
use crate::event_loop::tests::event_loop;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The number of elements in a long list.
const MANY: usize = 100_000;

/// The ways in which a transaction reaches its handler.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Path {
    Fast,
    Stubs,
    Compressed,
}

/// Sends a request that fails without waiting. Returns its error and the peak allocation.
fn reject(method: &str, path: Path, mut message: Vec<u8>) -> (Status, usize) {
    let services = Arc::new(Services::new(event_loop()));
    let mut request = Request::post(method);
    if path == Path::Compressed {
        request = request.header("grpc-encoding", "gzip");
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&message).unwrap();
        message = encoder.finish().unwrap();
    }
    let mut framed = [&framing::prefix(message.len()).unwrap()[..], &message].concat();
    framed[0] = u8::from(path == Path::Compressed);
    let framed = Bytes::from(framed);
    // The clone keeps the input allocated, so that freeing it does not lower the count.
    let request = request.body(Body::new(Full::new(framed.clone()))).unwrap();
    let (reply, peak) = peak_bytes(|| match path {
        Path::Fast => unary::txn(services, Box::new(request)).now_or_never(),
        _ => (services.call(request).now_or_never()).map(|Ok(it)| Reply::Http(it)),
    });
    let Some(Reply::Http(response)) = reply else {
        panic!("the request was not rejected: {reply:?}");
    };
    (Status::from_header_map(response.headers()).unwrap(), peak)
}

/// Returns an operation that is a transaction with `count` copies of `operation`.
fn nested(operation: &[u8], count: usize) -> Vec<u8> {
    field(4, &field(2, operation).repeat(count))
}

#[tokio::test]
async fn an_invalid_transaction_is_rejected_without_building_its_tree() {
    let too_many = RequestError::TooManyOps.message();
    let operations = field(2, b"").repeat(MANY);
    let short_lists = field(2, &nested(&nested(b"", 50), 50)).repeat(28);
    let merged = field(2, &nested(b"", 50).repeat(MANY / 50));
    let replaced = field(2, &[nested(b"", MANY), field(2, b"")].concat());
    for (message, expected) in [
        (operations.clone(), too_many),
        (field(1, b"").repeat(MANY), too_many),
        (field(3, &nested(b"", MANY)), too_many),
        (merged, too_many),
        (short_lists, RequestError::KeyNotFound.message()),
        (replaced, RequestError::EmptyKey.message()),
        ([operations, vec![0xff]].concat(), "invalid wire-format"),
    ] {
        for path in [Path::Fast, Path::Stubs, Path::Compressed] {
            let (status, peak) = reject("/etcdserverpb.KV/Txn", path, message.clone());
            assert!(status.message().contains(expected), "{path:?}: {status}");
            assert!(peak < 4 * message.len(), "{path:?}: {peak} for {status}");
        }
    }
}

#[test]
fn a_valid_transaction_takes_no_more_than_its_operations() {
    let chain = (0..20).fold(nested(b"", 0), |inner, _| nested(&inner, 1));
    let message = Bytes::from(field(2, &nested(&chain, 50)).repeat(50));
    let (decoded, peak) = peak_bytes(|| txn_decoding::decode(message.clone(), 128));
    let expected = quorate_proto::decode(message).unwrap();
    assert_eq!(decoded.unwrap(), DecodedTxn::Tree(expected));
    let operations_bytes = 50 * 50 * 21 * size_of::<pb::RequestOp>();
    assert!(peak < operations_bytes / 10 * 11, "{peak}");
}

#[tokio::test]
async fn peer_urls_take_little_more_than_their_strings() {
    let count = 1 << 14;
    let valid = field(1, b"http://a:1").repeat(count - 1);
    let message = [valid, field(1, b"")].concat();
    let method = "/etcdserverpb.Cluster/MemberAdd";
    let (status, peak) = reject(method, Path::Stubs, message.clone());
    assert_eq!(status.message(), RequestError::MemberBadURLs.message());
    assert!(peak < 6 * message.len(), "{peak}");
}

#[test]
fn watch_filters_take_a_small_multiple_of_the_request() {
    let message = Bytes::from(field(1, &field(5, &[0; MANY])));
    let (decoded, peak) = peak_bytes(|| quorate_proto::decode::<pb::WatchRequest>(message.clone()));
    decoded.unwrap();
    assert!(peak < 8 * MANY, "{peak}");
}
