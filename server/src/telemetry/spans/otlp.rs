//! Creates a span for each sampled gRPC call and exports it over OTLP with the OpenTelemetry SDK.
//! The spans match those of etcd's gRPC instrumentation.

use std::time::Duration;

use http::{HeaderMap, Uri};
use hyper_util::rt::TokioIo;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, Status, TraceContextExt as _, Tracer as _,
    TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{
    OTEL_EXPORTER_OTLP_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT,
    OTEL_EXPORTER_OTLP_TRACES_TIMEOUT, SpanExporter, WithTonicConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};
use tokio::sync::oneshot;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use super::TraceContext;
use crate::config::Tracing;

/// The maximum time that shutdown waits for the remaining spans to be exported.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The W3C Trace Context header that carries the caller's span context.
const TRACEPARENT_HEADER: &str = "traceparent";

/// Samples gRPC calls and exports their spans to an OpenTelemetry collector.
#[derive(Debug)]
pub(crate) struct CallTracer {
    tracer: SdkTracer,
    provider: SdkTracerProvider,
    propagator: TraceContextPropagator,
    /// Whether the sampling rate is zero, so that a call is traced only if its caller sends a
    /// sampled parent span.
    requires_parent: bool,
    /// Dropping this sender stops the thread that drives the connection to the collector.
    _connection: oneshot::Sender<()>,
}

impl CallTracer {
    /// Creates the tracer and its exporter. The connection to the collector is opened on the first
    /// export.
    ///
    /// # Errors
    /// Fails if the collector address is invalid or the exporter's thread cannot be started.
    pub(crate) fn open(config: &Tracing) -> Result<Self, String> {
        let failed = |error: &dyn std::fmt::Display| format!("distributed tracing: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| failed(&error))?;
        let exporter = {
            let _runtime_guard = runtime.enter();
            SpanExporter::builder()
                .with_tonic()
                .with_channel(channel(&config.address).map_err(|error| failed(&error))?)
                .build()
                .map_err(|error| failed(&error))?
        };
        let (connection, closed) = oneshot::channel();
        crate::host::start_thread("traces", move || {
            // Drive the exporter's connection on this runtime until the tracer is dropped.
            let _ = runtime.block_on(closed);
        })
        .map_err(|error| failed(&error))?;
        let mut resource = Resource::builder_empty().with_service_name(config.service_name.clone());
        if !config.instance_id.is_empty() {
            let id = KeyValue::new("service.instance.id", config.instance_id.clone());
            resource = resource.with_attribute(id);
        }
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(sampler(config))))
            .build();
        Ok(Self {
            tracer: provider.tracer("quorate"),
            provider,
            propagator: TraceContextPropagator::new(),
            requires_parent: config.sampled_of_a_million == 0,
            _connection: connection,
        })
    }

    /// Starts the span of a gRPC call, or returns `None` if the call is not sampled.
    pub(crate) fn begin(&self, path: &str, headers: &HeaderMap) -> Option<Box<CallSpan>> {
        if self.requires_parent && !headers.contains_key(TRACEPARENT_HEADER) {
            return None;
        }
        let caller = self
            .propagator
            .extract_with_context(&Context::new(), &Headers(headers));
        let name = path.strip_prefix('/').unwrap_or(path).to_owned();
        let builder = SpanBuilder::from_name(name.clone())
            .with_kind(SpanKind::Server)
            .with_attributes([
                KeyValue::new("rpc.method", name),
                KeyValue::new("rpc.system.name", "grpc"),
            ]);
        let span = self.tracer.build_with_context(builder, &caller);
        span.is_recording().then(|| {
            Box::new(CallSpan {
                tracer: self.tracer.clone(),
                span,
                code: Code::Cancelled,
            })
        })
    }

    /// Flushes buffered spans, waiting at most two seconds, and shuts down the exporter.
    pub(crate) fn close(&self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(
                %error,
                "cannot flush trace spans at shutdown; the last spans may be lost"
            );
        }
    }
}

fn sampler(config: &Tracing) -> Sampler {
    match config.sampled_of_a_million {
        0 => Sampler::AlwaysOff,
        rate => Sampler::TraceIdRatioBased(f64::from(rate) / 1e6),
    }
}

/// Adapts gRPC metadata for OpenTelemetry's context propagator.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// The span of a traced gRPC call. If it is dropped without a call to `end`, the call is recorded
/// as canceled.
#[derive(Debug)]
pub(crate) struct CallSpan {
    tracer: SdkTracer,
    span: Span,
    code: Code,
}

impl CallSpan {
    /// Sets the call's gRPC status code and drops `self`, which ends the span.
    pub(crate) fn end(mut self: Box<Self>, code: i32) {
        self.code = Code::from(code);
    }

    /// Returns the trace context for the call's child spans.
    pub(crate) fn inside(&self) -> TraceContext {
        let context = Context::new().with_remote_span_context(self.span.span_context().clone());
        TraceContext::new(self.tracer.clone(), context)
    }
}

impl Drop for CallSpan {
    fn drop(&mut self) {
        let name = code_name(self.code);
        self.span
            .set_attribute(KeyValue::new("rpc.response.status_code", name));
        if is_server_error(self.code) {
            self.span.set_status(Status::error(name));
        }
        self.span.end();
    }
}

/// Returns a lazy connection to the collector.
fn channel(address: &str) -> Result<Channel, tonic::transport::Error> {
    // The exporter does not apply its timeout variables to a custom channel.
    let timeout = [
        OTEL_EXPORTER_OTLP_TRACES_TIMEOUT,
        OTEL_EXPORTER_OTLP_TIMEOUT,
    ]
    .iter()
    .find_map(|name| std::env::var(name).ok()?.parse().ok())
    .map_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis);
    let connector = tower::service_fn(|uri: Uri| async move {
        let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
        let stream = quorate_net::rt::dial(&format!("{host}:{port}")).await?;
        stream.set_nodelay(true).map(|()| TokioIo::new(stream))
    });
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let endpoint = endpoint.timeout(timeout).connect_timeout(timeout);
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Returns whether `code` indicates a server failure. Client errors do not mark a span as failed.
fn is_server_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
