//! Distributed tracing of gRPC calls, exported to an OpenTelemetry collector.
//!
//! This module decides which calls are sampled and sets the names and attributes of their spans. A
//! sampled call has one span that records its status code, and a child span for each operation,
//! such as a put, range or watch. Finished spans are queued, and a thread of the OpenTelemetry SDK
//! exports them over OTLP/gRPC.
//!
//! With tracing disabled, which is the default, the cost per call is one `Option` check. Tracing
//! never blocks a call: spans are dropped if the collector falls behind. Under madsim, the types
//! are stubs and nothing is traced.

#[cfg(not(madsim))]
mod operations;
#[cfg(not(madsim))]
mod otlp;

#[cfg(not(madsim))]
pub(crate) use self::operations::{OperationSpan, StreamedRange, TraceContext};
#[cfg(not(madsim))]
pub(crate) use self::otlp::{CallSpan, CallTracer};
#[cfg(madsim)]
pub(crate) use self::simulated::{
    CallSpan, CallTracer, OperationSpan, StreamedRange, TraceContext,
};

#[cfg(madsim)]
mod simulated {
    use http::HeaderMap;
    use quorate_proto::etcdserverpb as pb;

    /// An uninhabited stub for the tracer, because tracing is disabled under madsim.
    #[derive(Debug)]
    pub(crate) enum CallTracer {}

    impl CallTracer {
        pub(crate) fn open(_: &crate::config::Tracing) -> Result<Self, String> {
            Err("distributed tracing is not simulated".to_owned())
        }

        pub(crate) fn close(&self) {
            match *self {}
        }

        /// Unreachable, because the type is uninhabited.
        pub(crate) fn begin(&self, _: &str, _: &HeaderMap) -> Option<Box<CallSpan>> {
            match *self {}
        }
    }

    /// A stub for the tracing span of a gRPC call. The type has no values, because tracing is
    /// disabled under madsim.
    #[derive(Debug)]
    pub(crate) enum CallSpan {}

    impl CallSpan {
        /// Unreachable, because the type is uninhabited.
        pub(crate) fn end(self: Box<Self>, _: i32) {
            match *self {}
        }

        /// Unreachable, because the type is uninhabited.
        pub(crate) fn inside(&self) -> TraceContext {
            match *self {}
        }
    }

    /// An empty stub for a call's trace context, because tracing is disabled under madsim.
    #[derive(Clone, Copy, Debug)]
    pub(crate) struct TraceContext;

    impl TraceContext {
        /// Returns the empty trace context.
        pub(crate) fn of<T>(_: &tonic::Request<T>) -> Self {
            Self
        }

        /// Returns `None`, because tracing is disabled under madsim.
        pub(crate) fn begin<T>(&self, _: &T) -> Option<OperationSpan> {
            None
        }
    }

    /// An uninhabited stub for an operation's span, because tracing is disabled under madsim.
    #[derive(Debug)]
    pub(crate) enum OperationSpan {}

    impl OperationSpan {
        /// Unreachable, because the type is uninhabited.
        pub(crate) fn granted(&mut self, _: i64) {
            match *self {}
        }
    }

    /// Marks a range request as belonging to a `RangeStream` call.
    #[derive(Debug)]
    pub(crate) struct StreamedRange<'a>(pub &'a pb::RangeRequest);
}
