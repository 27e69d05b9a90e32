//! Tests gRPC message compression.

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_testkit::requests;
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;

use super::{EchoServer, put};

#[tokio::test]
async fn response_is_compressed_only_if_the_request_is() {
    let echo = EchoServer::start(1);
    let plain = echo.client().await.accept_compressed(Gzip);
    let compressed = plain.clone().send_compressed(Gzip);
    for (mut client, encoding) in [(plain, None), (compressed, Some("gzip"))] {
        let response = client.put(put(100_000)).await.unwrap();
        let header_value = response.metadata().get("grpc-encoding");
        assert_eq!(
            header_value.and_then(|header_value| header_value.to_str().ok()),
            encoding
        );
        let header = response.into_inner().header.unwrap();
        assert!(
            header.revision > 100_000,
            "the revision must reflect the uncompressed size"
        );
    }
}

#[tokio::test]
async fn size_limit_applies_after_decompression() {
    let echo = EchoServer::start(1);
    let mut client: KvClient<_> = echo.client().await.send_compressed(Gzip);
    let bomb = requests::put("k", vec![0; 2 << 20]);
    let error = client.put(bomb).await.unwrap_err();
    assert_eq!(error.code(), Code::ResourceExhausted);
    assert_eq!(
        error.message(),
        "grpc: received message after decompression larger than max 2097152"
    );
}

#[tokio::test]
async fn unknown_encoding_is_named_in_the_error() {
    let echo = EchoServer::start(1);
    let mut call = tonic::Request::new(put(1));
    let encoding = "odd".parse().unwrap();
    call.metadata_mut().insert("grpc-encoding", encoding);
    let error = echo.client().await.put(call).await;
    let error = error.unwrap_err();
    assert_eq!(error.code(), Code::Unimplemented);
    assert_eq!(
        error.message(),
        r#"grpc: Decompressor is not installed for grpc-encoding "odd""#
    );
}
