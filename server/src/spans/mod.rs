//! Traces of gRPC calls, sent to a collector of OpenTelemetry.
//!
//! Owns which calls are traced, the name and facts of their spans, and the way to the collector. Off, which is the
//! default, a call costs one look at an option. A call is never held up: what the collector does not take in time is
//! dropped there. In simulated time there is no collector, and no value of these types.
//!
//! ```text
//! call ─► begin: the caller's context, sampling ─► end: code ─► queue ─► thread of the SDK ─► OTLP over gRPC
//!           └─► in the service: put, range, watch …, begin ─► end ─┘
//! ```

#[cfg(not(madsim))]
mod operations;
#[cfg(not(madsim))]
mod otlp;

#[cfg(not(madsim))]
pub use self::operations::{OperationSpan, StreamedRange, TraceContext};
#[cfg(not(madsim))]
pub use self::otlp::{CallSpan, CallTracer};
#[cfg(madsim)]
pub use self::simulated::{CallSpan, CallTracer, OperationSpan, StreamedRange, TraceContext};
pub use crate::compat::spans::*;

#[cfg(madsim)]
mod simulated {
    use http::HeaderMap;
    use quorate_proto::etcdserverpb as pb;

    /// There is none.
    #[derive(Debug)]
    pub enum CallTracer {}

    impl CallTracer {
        /// Cannot be called.
        pub fn begin(&self, _: &str, _: &HeaderMap) -> Option<Box<CallSpan>> {
            match *self {}
        }
    }

    /// There is none.
    #[derive(Debug)]
    pub enum CallSpan {}

    impl CallSpan {
        /// Cannot be called.
        pub fn end(self: Box<Self>, _: i32) {
            match *self {}
        }

        /// Cannot be called.
        pub fn inside(&self) -> TraceContext {
            match *self {}
        }
    }

    /// Nowhere.
    #[derive(Clone, Copy, Debug)]
    pub struct TraceContext;

    impl TraceContext {
        /// Nowhere.
        pub fn of<T>(_: &tonic::Request<T>) -> Self {
            Self
        }

        /// Begins nothing.
        pub fn begin<T>(&self, _: &T) -> Option<OperationSpan> {
            None
        }
    }

    /// There is none.
    #[derive(Debug)]
    pub enum OperationSpan {}

    impl OperationSpan {
        /// Cannot be called.
        pub fn granted(&mut self, _: i64) {
            match *self {}
        }
    }

    /// A range that is answered in pieces.
    #[derive(Debug)]
    pub struct StreamedRange<'a>(pub &'a pb::RangeRequest);
}
