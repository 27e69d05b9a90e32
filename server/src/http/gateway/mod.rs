//! The JSON gateway: transcodes HTTP requests under `/v3/` to gRPC calls.
//!
//! The routes, the JSON mapping and the error format match etcd's gateway (grpc-gateway v2). The
//! gateway never serves a call itself; every call goes through the regular gRPC services.
//! Transcoding uses protobuf reflection, so there is no per-message code.
//!
//! For example, `POST /v3/kv/range` with the body `{"key":"Zm9v"}` becomes a `KV.Range` call. A
//! unary method responds with one JSON object, and a streaming method with one `{"result":...}`
//! line per message. The HTTP status waits for the first message or error, because clients such as
//! Patroni take status 200 to mean that the call has succeeded.

mod encode;
mod json_stream;
mod normalize;
mod requests;
mod responses;
mod routes;
mod scanner;
pub(crate) mod websocket;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use quorate_net::grpc::deadline::{self, Deadline};
use quorate_net::grpc::messages::{FRAME_HEADER_BYTES, descriptors, find_method, frame_header};
use tonic::body::Body;
use tonic::{Code, Status};

use self::requests::RequestBody;
use self::responses::{JsonLines, check_status};
use self::routes::ROUTES;
use crate::rpc::Rpc;

/// HTTP headers with this prefix are forwarded as gRPC metadata, with the prefix removed.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// The metadata key that marks a call as coming from the gateway. For such a call, the server does
/// not use the TLS client certificate to identify the user.
pub(crate) const GATEWAY_ACCEPT: HeaderName = HeaderName::from_static("grpcgateway-accept");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// A type-erased handle through which the gateway calls the gRPC services. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Services(
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>,
);

impl Services {
    /// Wraps a function that serves one gRPC call.
    pub(crate) fn new<A>(handler: impl Fn(Request<Body>) -> A + Send + Sync + 'static) -> Self
    where
        A: Future<Output = Response<Body>> + Send + 'static,
    {
        Self(Arc::new(move |call| Box::pin(handler(call))))
    }
}

/// The JSON gateway's routing table, which maps each path under `/v3/` to a gRPC method. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    routes: Arc<Vec<(&'static str, Transcoder)>>,
}

/// The descriptors needed to convert one gRPC method's messages to and from JSON.
#[derive(Clone, Debug)]
struct Transcoder {
    /// The path of the gRPC method.
    method: Uri,
    request: MessageDescriptor,
    response: MessageDescriptor,
    /// Whether the method is client-streaming.
    streams_requests: bool,
    /// Whether the method is server-streaming.
    streams_responses: bool,
}

impl Gateway {
    /// Creates a gateway with all of etcd's routes.
    pub(crate) fn new() -> Self {
        let pool = descriptors();
        let routes = ROUTES
            .iter()
            .map(|&(path, rpc)| (path, Transcoder::new(&pool, rpc)));
        Self {
            routes: Arc::new(routes.collect()),
        }
    }

    /// Returns whether `path` is under one of the gateway's prefixes, even if no route matches it.
    pub(crate) fn owns(path: &str) -> bool {
        path.starts_with("/v3/") || path.starts_with("/v3beta/")
    }

    /// Handles a request for a gateway path by transcoding it to a gRPC call.
    pub(crate) async fn handle(
        &self,
        services: &Services,
        request: Request<Body>,
        body_bytes_max: usize,
    ) -> Response<Body> {
        let Some(transcoder) = self.find(request.uri().path()) else {
            return error_response(&Status::not_found("Not Found"), false);
        };
        if request.method() != Method::POST {
            return error_response(&Status::unimplemented("Method Not Allowed"), false);
        }
        let (head, body) = request.into_parts();
        let deadline = match deadline_of(&head.headers) {
            Ok(deadline) => deadline,
            Err(status) => return error_response(&status, false),
        };
        let requests = if transcoder.streams_requests {
            RequestBody::streaming(transcoder.request.clone(), body, body_bytes_max)
        } else {
            match RequestBody::unary(transcoder.request.clone(), body, body_bytes_max).await {
                Ok(requests) => requests,
                Err(status) => return error_response(&status, false),
            }
        };
        let mut call = Request::new(Body::new(requests));
        *call.method_mut() = Method::POST;
        *call.uri_mut() = transcoder.method.clone();
        *call.headers_mut() = metadata(&head.headers);
        let response = deadline.limit_call(|| (services.0)(call)).await;
        let translated = translate(transcoder, response).await;
        translated.unwrap_or_else(|status| error_response(&status, transcoder.streams_responses))
    }

    /// Returns whether `path` routes to a client-streaming method.
    fn streams_requests(&self, path: &str) -> bool {
        self.find(path)
            .is_some_and(|transcoder| transcoder.streams_requests)
    }

    fn find(&self, path: &str) -> Option<&Transcoder> {
        let (_, path) = path.get(1..)?.split_once('/')?;
        let found = self.routes.iter().find(|(known, _)| *known == path)?;
        Some(&found.1)
    }
}

impl Default for Gateway {
    fn default() -> Self {
        Self::new()
    }
}

impl Transcoder {
    fn new(pool: &DescriptorPool, rpc: Rpc) -> Self {
        let descriptor = find_method(pool, rpc.service(), rpc.name())
            .expect("every routed method has a descriptor");
        Self {
            method: Uri::try_from(rpc.path()).expect("a gRPC method path is a valid URI"),
            request: descriptor.input(),
            response: descriptor.output(),
            streams_requests: descriptor.is_client_streaming(),
            streams_responses: descriptor.is_server_streaming(),
        }
    }
}

/// Parses the deadline in the `Grpc-Timeout` header. Unlike gRPC, grpc-gateway allows a sign and
/// any number of digits, and treats zero as no timeout.
fn deadline_of(headers: &HeaderMap) -> Result<Deadline, Status> {
    let Some(value) = headers.get(deadline::HEADER).filter(|it| !it.is_empty()) else {
        return Ok(Deadline::default());
    };
    let text = String::from_utf8_lossy(value.as_bytes());
    let negated = text.strip_prefix('-');
    match deadline::parse(negated.unwrap_or(&text)) {
        None => Err(Status::invalid_argument(format!(
            "invalid grpc-timeout: {text}"
        ))),
        Some(Duration::ZERO) => Ok(Deadline::default()),
        Some(_) if negated.is_some() => Ok(Deadline::after(Duration::ZERO)),
        Some(timeout) => Ok(Deadline::after(timeout)),
    }
}

/// Builds the metadata of the gRPC call from the HTTP request headers.
fn metadata(request_headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in request_headers {
        if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX)
            && let Ok(name) = HeaderName::try_from(name)
        {
            metadata.append(name, value.clone());
        }
    }
    if let Some(authorization) = request_headers.get(header::AUTHORIZATION) {
        metadata.insert(header::AUTHORIZATION, authorization.clone());
    }
    let accept = request_headers.get(header::ACCEPT).cloned();
    metadata.insert(
        GATEWAY_ACCEPT,
        accept.unwrap_or(HeaderValue::from_static("*/*")),
    );
    metadata.insert(header::CONTENT_TYPE, GRPC);
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    metadata
}

/// Converts a gRPC response to an HTTP response with a JSON body. Fails if the call fails before
/// its first message.
async fn translate(
    transcoder: &Transcoder,
    grpc_response: Response<Body>,
) -> Result<Response<Body>, Status> {
    check_status(Some(grpc_response.headers()))?;
    let lines = JsonLines::new(transcoder.response.clone(), grpc_response.into_body());
    let body = if transcoder.streams_responses {
        lines.into_stream().await?
    } else {
        lines.into_unary().await?
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, JSON);
    headers.insert(HeaderName::from_static("grpc-metadata-content-type"), GRPC);
    Ok(response)
}

/// Builds the HTTP response for a call that failed before sending its first message.
fn error_response(status: &Status, is_stream: bool) -> Response<Body> {
    let text = if is_stream {
        error_line(status)
    } else {
        error_object(status).to_string().into()
    };
    let mut response = Response::new(Body::new(Full::from(text)));
    *response.status_mut() = http_code(status.code());
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

/// Formats a status as a JSON `google.rpc.Status`. The `details` field is empty and therefore
/// omitted.
fn error_object(status: &Status) -> serde_json::Value {
    serde_json::json!({"code": status.code() as i32, "message": status.message()})
}

/// Formats a status as the final `{"error":...}` line of a streaming response.
fn error_line(status: &Status) -> Bytes {
    format!("{}\n", serde_json::json!({"error": error_object(status)})).into()
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("499 is a valid status code"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests;
