//! Child spans for the KV, lease and watch operations within a traced call, with etcd's span names
//! and attributes.

use opentelemetry::trace::{Span as _, Tracer as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{SdkTracer, Span};
use quorate_core::store::request::is_read_only;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;

/// The trace context of a call, carried in a request extension. Empty if the call is not traced.
#[derive(Clone, Debug, Default)]
pub(crate) struct TraceContext(Option<Box<(SdkTracer, Context)>>);

impl TraceContext {
    pub(super) fn new(tracer: SdkTracer, context: Context) -> Self {
        Self(Some(Box::new((tracer, context))))
    }

    /// Returns the request's trace context, which is empty if the call is not traced.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Starts a child span for `request`, or returns `None` if the call is not traced. The span
    /// ends when it is dropped.
    pub(crate) fn begin(&self, request: &impl TracedRequest) -> Option<OperationSpan> {
        let (tracer, context) = &**self.0.as_ref()?;
        let (name, attributes) = request.describe();
        let builder = tracer.span_builder(name).with_attributes(attributes);
        Some(OperationSpan(tracer.build_with_context(builder, context)))
    }
}

/// The OpenTelemetry span of one operation within an RPC. The span ends when it is dropped.
#[derive(Debug)]
pub(crate) struct OperationSpan(Span);

impl OperationSpan {
    /// Records the ID of a newly granted lease as a span attribute.
    pub(crate) fn granted(&mut self, id: i64) {
        self.0.set_attribute(KeyValue::new("id", id));
    }
}

/// A request type that is traced in its own OpenTelemetry span, which is a child of the RPC's span.
pub(crate) trait TracedRequest {
    /// Returns the span's name and attributes.
    fn describe(&self) -> (&'static str, Vec<KeyValue>);
}

/// Marks a range request as belonging to a `RangeStream` call, which has its own span name.
#[derive(Debug)]
pub(crate) struct StreamedRange<'a>(pub &'a pb::RangeRequest);

impl TracedRequest for StreamedRange<'_> {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        ("range_streaming", range(self.0))
    }
}

impl TracedRequest for pb::RangeRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        let mut attributes = range(self);
        attributes.push(KeyValue::new("keys_only", self.keys_only));
        ("range", attributes)
    }
}

fn range(range: &pb::RangeRequest) -> Vec<KeyValue> {
    vec![
        KeyValue::new("range_begin", text(&range.key)),
        KeyValue::new("range_end", text(&range.range_end)),
        KeyValue::new("rev", range.revision),
        KeyValue::new("limit", range.limit),
        KeyValue::new("count_only", range.count_only),
    ]
}

impl TracedRequest for pb::PutRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        ("put", vec![KeyValue::new("key", text(&self.key))])
    }
}

impl TracedRequest for pb::DeleteRangeRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        let attributes = vec![
            KeyValue::new("range_begin", text(&self.key)),
            KeyValue::new("range_end", text(&self.range_end)),
        ];
        ("delete_range", attributes)
    }
}

impl TracedRequest for pb::TxnRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        let mut compared = self.compare.iter().map(|compare| &*compare.key);
        let operations = || {
            self.success
                .iter()
                .filter_map(|operation| operation.request.as_ref())
        };
        let key = operations().map(key).find(|key| !key.is_empty());
        let lease = operations().find_map(|operation| match operation {
            Operation::RequestPut(put) => Some(put.lease),
            _ => None,
        });
        let compared = compared.find(|key| !key.is_empty());
        let attributes = vec![
            KeyValue::new("compare_first_key", compared.map(text).unwrap_or_default()),
            KeyValue::new("success_first_key", key.map(text).unwrap_or_default()),
            KeyValue::new("success_first_type", operations().next().map_or("", kind)),
            KeyValue::new("success_first_lease", lease.unwrap_or(-1)),
            KeyValue::new("compare_len", self.compare.len() as i64),
            KeyValue::new("success_len", self.success.len() as i64),
            KeyValue::new("failure_len", self.failure.len() as i64),
            KeyValue::new("read_only", is_read_only(self)),
        ];
        ("txn", attributes)
    }
}

fn key(operation: &Operation) -> &[u8] {
    match operation {
        Operation::RequestRange(range) => &range.key,
        Operation::RequestPut(put) => &put.key,
        Operation::RequestDeleteRange(delete) => &delete.key,
        Operation::RequestTxn(_) => &[],
    }
}

fn kind(operation: &Operation) -> &'static str {
    match operation {
        Operation::RequestRange(_) => "range",
        Operation::RequestPut(_) => "put",
        Operation::RequestDeleteRange(_) => "delete_range",
        Operation::RequestTxn(_) => "txn",
    }
}

impl TracedRequest for pb::CompactionRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        let attributes = vec![
            KeyValue::new("is_physical", self.physical),
            KeyValue::new("rev", self.revision),
        ];
        ("compact", attributes)
    }
}

impl TracedRequest for pb::LeaseGrantRequest {
    /// The lease ID is added later, by [`OperationSpan::granted`].
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        ("lease_grant", vec![KeyValue::new("ttl", self.ttl)])
    }
}

impl TracedRequest for pb::LeaseRevokeRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        ("lease_revoke", vec![KeyValue::new("id", self.id)])
    }
}

impl TracedRequest for pb::LeaseKeepAliveRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        ("lease_renew", vec![KeyValue::new("id", self.id)])
    }
}

impl TracedRequest for pb::WatchCreateRequest {
    fn describe(&self) -> (&'static str, Vec<KeyValue>) {
        let attributes = vec![
            KeyValue::new("key", text(&self.key)),
            KeyValue::new("range_end", text(&self.range_end)),
            KeyValue::new("start_rev", self.start_revision),
            KeyValue::new("progress_notify", self.progress_notify),
            KeyValue::new("prev_kv", self.prev_kv),
            KeyValue::new("fragment", self.fragment),
        ];
        ("watch", attributes)
    }
}

/// Converts a key to a string attribute, replacing invalid UTF-8.
fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
