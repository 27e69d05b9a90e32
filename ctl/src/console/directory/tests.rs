//! Tests of directory listing against a mock KV server. The mock can inflate its key counts, so
//! that a small key set exercises the skip scan.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_net::client::Config;
use quorate_net::grpc::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_proto::mvccpb::KeyValue;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status};

use super::*;

const REVISION: i64 = 7;

/// A mock KV service that serves range requests from a set of keys without values.
#[derive(Clone, Debug)]
struct MockKv {
    keys: Arc<BTreeSet<Vec<u8>>>,
    /// Amount added to every nonzero count in a response.
    count_inflation: i64,
    /// The largest number of keys that any requested range has covered.
    widest_range: Arc<AtomicUsize>,
}

impl MockKv {
    fn range(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let is_in = |key: &&Vec<u8>| {
            key[..] >= request.key[..]
                && (request.range_end == NO_END || key[..] < request.range_end[..])
        };
        let found: Vec<_> = self.keys.iter().filter(is_in).collect();
        self.widest_range.fetch_max(found.len(), Ordering::Relaxed);
        let limit = match usize::try_from(request.limit) {
            _ if request.count_only => 0,
            Ok(limit @ 1..) => limit,
            _ => usize::MAX,
        };
        let key_value = |key: &&Vec<u8>| KeyValue {
            key: key.to_vec().into(),
            ..KeyValue::default()
        };
        pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                revision: REVISION,
                ..pb::ResponseHeader::default()
            }),
            kvs: found.iter().take(limit).map(key_value).collect(),
            more: found.len() > limit,
            count: match found.len() as i64 {
                0 => 0,
                count => count + self.count_inflation,
            },
        }
    }

    /// Returns the direct children of `prefix` by brute force, as the reference model.
    fn entries(&self, prefix: &[u8], separator: &[u8]) -> Vec<Vec<u8>> {
        let suffixes = self.keys.iter().filter_map(|key| key.strip_prefix(prefix));
        let entries: BTreeSet<_> = suffixes
            .map(|rest| child_entry(rest, separator).to_vec())
            .collect();
        entries.into_iter().collect()
    }

    /// Serves the keys for the rest of the test and returns a client for that server.
    async fn serve(&self) -> Client {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder().add_service(KvServer::new(self.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let config = Config {
            endpoints: vec![address.parse().unwrap()],
            ..Config::default()
        };
        Client::new(config).unwrap()
    }
}

#[tonic::async_trait]
impl Kv for MockKv {
    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        Ok(Response::new(self.range(request.get_ref())))
    }

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn compact(
        &self,
        _: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }
}

/// Returns all entries of a directory, following pagination.
async fn list_all(client: &Client, prefix: &[u8], separator: &[u8]) -> Vec<Vec<u8>> {
    let mut request = ListRequest {
        prefix: prefix.to_vec(),
        separator: separator.to_vec(),
        ..ListRequest::default()
    };
    let mut entries = Vec::new();
    // Passing the cached first key must not change the result.
    let initial = list(client, &request).await.unwrap();
    request.first = initial.first;
    loop {
        let listing = list(client, &request).await.unwrap();
        assert_eq!(listing.revision, REVISION);
        entries.extend(listing.entries);
        if !listing.has_more {
            return entries;
        }
        request.revision = listing.revision;
        request.after = entries.last().cloned();
    }
}

#[tokio::test]
async fn listing_matches_the_model_for_random_keys() {
    // The separator, its neighboring bytes, and the boundary bytes 0x00 and 0xff.
    let alphabet = b"//ab0./\xff\0";
    let mut state = 11_u64;
    let mut sample = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % bound
    };
    for round in 0..12 {
        let key = |_| {
            (0..=sample(6))
                .map(|_| alphabet[sample(alphabet.len())])
                .collect()
        };
        let keys = MockKv {
            keys: Arc::new((0..40 << (round % 4)).map(key).collect()),
            count_inflation: if round % 2 == 0 { 0 } else { 1 << 20 },
            widest_range: Arc::default(),
        };
        let client = keys.serve().await;
        for (prefix, separator) in [
            (&b""[..], &b"/"[..]),
            (b"/", b"/"),
            (b"a", b"/"),
            (b"a/", b"/"),
            (b"\xff", b"/"),
            (b"", b"\xff"),
            (b"", b"//"),
        ] {
            let expected = keys.entries(prefix, separator);
            let found = list_all(&client, prefix, separator).await;
            assert_eq!(
                found, expected,
                "prefix {prefix:?}, separator {separator:?}, keys {:?}",
                keys.keys
            );
        }
    }
}

#[tokio::test]
async fn large_subdirectories_are_skipped() {
    let key = |number| {
        format!(
            "/fleet/region-{:03}/device-{:05}",
            number / 100,
            number % 100
        )
    };
    let keys = MockKv {
        keys: Arc::new((0..10_000).map(|number| key(number).into_bytes()).collect()),
        count_inflation: 1 << 20,
        widest_range: Arc::default(),
    };
    let client = keys.serve().await;
    let entries = list_all(&client, b"/fleet/", b"/").await;
    assert_eq!(entries.len(), 100);
    assert_eq!(entries[99], b"region-099/");
    // With a cached first key, no request may span the whole directory, because the server would
    // count all of its keys.
    keys.widest_range.store(0, Ordering::Relaxed);
    let request = ListRequest {
        prefix: b"/fleet/".to_vec(),
        separator: b"/".to_vec(),
        first: Some(key(0).into_bytes()),
        ..ListRequest::default()
    };
    let listing = list(&client, &request).await.unwrap();
    assert_eq!(listing.entries[..2], entries[..2]);
    let widest = keys.widest_range.load(Ordering::Relaxed);
    assert!(widest < 1000, "{widest} keys in one range");
}

#[test]
fn an_entry_ends_with_the_first_separator() {
    assert_eq!(child_entry(b"a/b/c", b"/"), b"a/");
    assert_eq!(child_entry(b"a", b"/"), b"a");
    assert_eq!(child_entry(b"", b"/"), b"");
    assert_eq!(child_entry(b"/a", b"/"), b"/");
    assert_eq!(child_entry(b"a::b", b"::"), b"a::");
}

#[test]
fn horizons_increase_and_stay_within_the_directory() {
    let anchor = b"/fleet/region-0070".to_vec();
    let mut cursor = Cursor {
        from: anchor.clone(),
        anchor,
        widening: 0,
        horizons_left: usize::MAX,
    };
    let first = cursor.horizon(7).unwrap();
    assert_eq!(
        first, b"/fleet/region-009",
        "the first horizon includes the next subdirectory"
    );
    let mut last = first.clone();
    cursor.advance_to(first);
    while let Some(horizon) = cursor.horizon(7) {
        assert!(horizon > last, "{horizon:?} after {last:?}");
        assert!(horizon.starts_with(b"/fleet/"), "{horizon:?}");
        last = horizon.clone();
        cursor.advance_to(horizon);
    }
}
