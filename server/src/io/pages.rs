//! Requests that are not gRPC, by either version of HTTP: pages, and calls in JSON.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tonic::body::Body;

use super::{Traffic, Visitor};
use crate::event_loop::turn;
use crate::gauges::Seen;
use crate::http::{Surface, gateway, refuse_name};
use crate::services::Services;

/// JSON may be longer than the message that it stands for: base64, names, blanks.
const JSON_OVERHEAD: usize = 4;

pub(super) async fn answer(
    kind: Traffic,
    visitor: &Visitor,
    services: &Arc<Services>,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let surface = match kind {
        Traffic::GrpcAndHttp | Traffic::Http if visitor.is_secure => Surface::SecureClient,
        Traffic::GrpcAndHttp | Traffic::Http => Surface::Client,
        Traffic::Metrics => Surface::Metrics,
        Traffic::Grpc => return not_found(),
    };
    let event_loop = services.event_loop();
    let state = event_loop.state();
    if surface != Surface::Metrics && state.pages.takes_call(request.uri().path()) {
        if visitor.user.is_some() && state.guard.rules.is_enabled() {
            return refuse_name().map(Body::new);
        }
        let json_bytes_max = JSON_OVERHEAD * state.limits.receive_bytes_max();
        let services = Arc::clone(services);
        let services = gateway::Services::new(move |call| services.call(call).map(into_ok));
        return state
            .pages
            .answer_call(surface, request, &services, json_bytes_max)
            .await;
    }
    turn::of_page(event_loop).await;
    // The pages look at no body.
    let request = request.map(drop);
    let answer = state
        .pages
        .answer(surface, &request, &Seen(event_loop))
        .await;
    answer.map(Body::new)
}

fn into_ok<T>(answered: Result<T, Infallible>) -> T {
    match answered {
        Ok(answer) => answer,
        Err(never) => match never {},
    }
}

fn not_found() -> http::Response<Body> {
    let text = Bytes::from_static(b"404 page not found\n");
    let mut response = http::Response::new(Body::new(http_body_util::Full::new(text)));
    *response.status_mut() = http::StatusCode::NOT_FOUND;
    response
}
