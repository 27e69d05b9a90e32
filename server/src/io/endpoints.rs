//! Routes non-gRPC requests, over HTTP/1 or HTTP/2, to the HTTP endpoints and the JSON gateway.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tonic::body::Body;

use super::local_member::LocalMember;
use super::{ClientIdentity, Traffic};
use crate::event_loop::scheduler;
use crate::http::{ListenerKind, gateway, reject_common_name};
use crate::services::Services;

/// The factor by which a JSON request may exceed the gRPC size limit, to allow for base64, field
/// names and whitespace.
const JSON_OVERHEAD: usize = 4;

pub(super) async fn serve(
    kind: Traffic,
    identity: &ClientIdentity,
    services: &Arc<Services>,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let listener = match kind {
        Traffic::GrpcAndHttp | Traffic::Http if identity.is_secure => ListenerKind::SecureClient,
        Traffic::GrpcAndHttp | Traffic::Http => ListenerKind::Client,
        Traffic::Metrics => ListenerKind::Metrics,
        Traffic::Grpc => return not_found(),
    };
    let event_loop = services.event_loop();
    let state = event_loop.state();
    if listener != ListenerKind::Metrics && state.pages.is_gateway_path(request.uri().path()) {
        if identity.user.is_some() && state.guard.rules.is_enabled() {
            return reject_common_name().map(Body::new);
        }
        let json_bytes_max = JSON_OVERHEAD * state.limits.receive_bytes_max();
        let services = Arc::clone(services);
        let services = gateway::Services::new(move |call| services.call(call).map(into_ok));
        return state
            .pages
            .handle_gateway(listener, request, &services, json_bytes_max)
            .await;
    }
    scheduler::wait_for_http_slot(event_loop).await;
    // The HTTP endpoints ignore the request body.
    let request = request.map(drop);
    let response = state
        .pages
        .handle(listener, &request, &LocalMember(event_loop))
        .await;
    response.map(Body::new)
}

fn into_ok<T>(result: Result<T, Infallible>) -> T {
    match result {
        Ok(value) => value,
        Err(never) => match never {},
    }
}

fn not_found() -> http::Response<Body> {
    let text = Bytes::from_static(b"404 page not found\n");
    let mut response = http::Response::new(Body::new(http_body_util::Full::new(text)));
    *response.status_mut() = http::StatusCode::NOT_FOUND;
    response
}
