//! Tests of the gRPC health service.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use quorate_testkit::Member;
use tonic::body::Body;
use tower::ServiceExt as _;

#[tokio::test]
async fn list_maps_the_empty_service_name_to_serving() {
    // This flag rejects most calls until authentication is enabled.
    let member = Member::single().with_args(&["--require-auth"]).started();
    let request = http::Request::post("/grpc.health.v1.Health/List")
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(Bytes::from_static(&[0; 5]))));
    let response = member.channel().oneshot(request.unwrap()).await.unwrap();
    let body = response.collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    // One map entry, with an empty key and the value `{status: SERVING}`.
    assert_eq!(body.to_bytes()[5..], [0x0a, 4, 0x12, 2, 0x08, 1]);
}
