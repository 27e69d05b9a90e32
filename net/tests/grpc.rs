//! Tests of the generated gRPC stubs over TCP: unary and streaming calls, health checks and message
//! size limits.

use std::net::SocketAddr;

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_net::grpc::health::{HealthCheckRequest, HealthClient, ServingStatus, health_reporter};
use quorate_proto::etcdserverpb as pb;
use tokio::net::TcpListener;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, Request, Response, Status};

const DECODE_BYTES_MAX: usize = 1000;

/// A mock KV service that echoes the requested key: once for `Range`, twice for `RangeStream`.
struct Echo;

fn echo(key: bytes::Bytes) -> pb::RangeResponse {
    let kv = quorate_proto::mvccpb::KeyValue {
        key,
        ..Default::default()
    };
    pb::RangeResponse {
        kvs: vec![kv],
        count: 1,
        ..Default::default()
    }
}

#[tonic::async_trait]
impl Kv for Echo {
    type RangeStreamStream =
        tokio_stream::Iter<std::vec::IntoIter<Result<pb::RangeStreamResponse, Status>>>;

    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        Ok(Response::new(echo(request.into_inner().key)))
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let part = pb::RangeStreamResponse {
            range_response: Some(echo(request.into_inner().key)),
        };
        Ok(Response::new(tokio_stream::iter(vec![
            Ok(part.clone()),
            Ok(part),
        ])))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        Ok(Response::new(pb::PutResponse::default()))
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("not part of this test"))
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        Err(Status::unimplemented("not part of this test"))
    }

    async fn compact(
        &self,
        _: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        Err(Status::unimplemented("not part of this test"))
    }
}

async fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (reporter, health) = health_reporter();
    reporter
        .set_service_status("", ServingStatus::NotServing)
        .await;
    let kv = KvServer::new(Echo).max_decoding_message_size(DECODE_BYTES_MAX);
    let server = tonic::transport::Server::builder()
        .add_service(kv)
        .add_service(health);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

#[tokio::test]
async fn unary_and_streaming_calls_round_trip() {
    let mut client = KvClient::connect(format!("http://{}", start().await))
        .await
        .unwrap();
    let request = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    let response = client.range(request.clone()).await.unwrap().into_inner();
    assert_eq!(response, echo("k".into()));

    let stream = client.range_stream(request).await.unwrap().into_inner();
    let parts: Vec<_> = stream
        .map(|part| part.unwrap().range_response)
        .collect()
        .await;
    assert_eq!(parts, vec![Some(echo("k".into())), Some(echo("k".into()))]);
}

#[tokio::test]
async fn oversized_request_is_rejected() {
    let mut client = KvClient::connect(format!("http://{}", start().await))
        .await
        .unwrap();
    let put = |bytes: usize| pb::PutRequest {
        key: "k".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    client.put(put(DECODE_BYTES_MAX / 2)).await.unwrap();
    let error = client.put(put(DECODE_BYTES_MAX)).await.unwrap_err();
    assert_eq!(error.code(), Code::OutOfRange);
}

#[tokio::test]
async fn health_check_returns_reported_status() {
    let channel =
        tonic::transport::Endpoint::from_shared(format!("http://{}", start().await)).unwrap();
    let mut client = HealthClient::new(channel.connect().await.unwrap());
    let response = client
        .check(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        response.status,
        i32::from(quorate_net::grpc::health::HealthStatus::NotServing)
    );
}
