//! Tests of OpenTelemetry tracing, against a fake OTLP collector.

use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_testkit::requests::open_watch;
use quorate_testkit::{Member, free_address, requests, wait_until};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// A fake OTLP collector that stores every export request.
#[derive(Clone, Default)]
struct Collector {
    exports: Arc<Mutex<Vec<ExportTraceServiceRequest>>>,
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut exports = self.exports.lock().unwrap();
        exports.push(request.into_inner());

        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Starts a collector on a free port, and returns it with its address.
    async fn start() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let collector = Self::default();
        let server = tonic::transport::Server::builder()
            .add_service(TraceServiceServer::new(collector.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (collector, address)
    }

    /// Returns all spans received so far, in the order in which they ended.
    fn spans(&self) -> Vec<Span> {
        let exports = self.exports.lock().unwrap();
        let scopes = exports.iter().flat_map(|request| &request.resource_spans);
        let scopes = scopes.flat_map(|resource| &resource.scope_spans);
        scopes.flat_map(|scope| scope.spans.clone()).collect()
    }

    /// Waits until at least `count` RPC spans have arrived.
    async fn wait_for(&self, count: usize) {
        wait_until("spans arrive", async || self.rpc_spans().len() >= count).await;
    }

    /// Returns the spans that cover a whole RPC, and omits their child spans. Only RPC spans have a
    /// slash in their name, as in `etcdserverpb.KV/Put`.
    fn rpc_spans(&self) -> Vec<Span> {
        let is_rpc = |span: &Span| span.name.contains('/');
        self.spans().into_iter().filter(is_rpc).collect()
    }

    /// Returns the resource attributes that identify the member.
    fn resource(&self) -> Vec<(String, String)> {
        let exports = self.exports.lock().unwrap();
        let resource = exports[0].resource_spans[0].resource.clone();
        sorted_attributes(&resource.unwrap().attributes)
    }
}

fn sorted_attributes(attributes: &[KeyValue]) -> Vec<(String, String)> {
    let mut pairs: Vec<_> = attributes
        .iter()
        .map(|attribute| {
            let value = attribute.value.clone().and_then(|value| value.value);
            match value {
                Some(Value::StringValue(text)) => (attribute.key.clone(), text),
                Some(Value::IntValue(number)) => (attribute.key.clone(), number.to_string()),
                Some(Value::BoolValue(flag)) => (attribute.key.clone(), flag.to_string()),
                other => panic!("{}: {other:?}", attribute.key),
            }
        })
        .collect();
    pairs.sort();
    pairs
}

fn traced_member(address: &str, rate: &str) -> Member {
    let mut member = Member::single().with_args(&[
        "--enable-distributed-tracing",
        "--distributed-tracing-address",
        address,
        "--distributed-tracing-service-name=store",
        "--distributed-tracing-instance-id=a",
        "--distributed-tracing-sampling-rate",
        rate,
    ]);
    member = member.with_variable("OTEL_BSP_SCHEDULE_DELAY", "200");
    member.start();
    member.wait_for_log("distributed tracing setup enabled");
    member
}

const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT_SPAN_ID: &str = "b7ad6b7169203331";

/// Sends a put whose `traceparent` header has the given `sampled` flag. `None` omits the header.
async fn put(member: &Member, sampled: Option<bool>) {
    let mut request = Request::new(requests::put("k", ""));
    if let Some(sampled) = sampled {
        let parent = format!("00-{TRACE_ID}-{PARENT_SPAN_ID}-0{}", u8::from(sampled));
        let parent = parent.parse().unwrap();
        request.metadata_mut().insert("traceparent", parent);
    }
    member.kv().put(request).await.unwrap();
}

/// Stops the member from a blocking thread, so that the fake collector, which runs on the test's
/// runtime, can receive the member's last spans.
async fn terminate(mut member: Member) {
    let stopped = tokio::task::spawn_blocking(move || member.terminate());
    stopped.await.unwrap();
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[tokio::test]
async fn zero_sampling_rate_traces_only_sampled_callers_and_propagates_context() {
    let (collector, address) = Collector::start().await;
    let member = traced_member(&address, "0");
    put(&member, None).await;
    put(&member, Some(false)).await;
    put(&member, Some(true)).await;
    // The member flushes buffered spans on shutdown.
    terminate(member).await;
    let spans = collector.spans();
    let [inner, span] = &spans[..] else {
        panic!("{spans:?}")
    };
    assert_eq!(inner.name, "put");
    assert_eq!(inner.trace_id, span.trace_id);
    assert_eq!(inner.parent_span_id, span.span_id);
    assert_eq!(
        sorted_attributes(&inner.attributes),
        [("key".into(), "k".into())]
    );
    assert_eq!(span.name, "etcdserverpb.KV/Put");
    assert_eq!(span.kind, 2, "the span kind is SERVER");
    assert_eq!(
        (hex(&span.trace_id), hex(&span.parent_span_id)),
        (TRACE_ID.to_owned(), PARENT_SPAN_ID.to_owned())
    );
    assert!(span.end_time_unix_nano > span.start_time_unix_nano);
    let attribute = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(
        sorted_attributes(&span.attributes),
        [
            attribute("rpc.method", "etcdserverpb.KV/Put"),
            attribute("rpc.response.status_code", "OK"),
            attribute("rpc.system.name", "grpc"),
        ]
    );
    assert_eq!(
        collector.resource(),
        [
            attribute("service.instance.id", "a"),
            attribute("service.name", "store")
        ]
    );
}

#[tokio::test]
async fn sampling_rate_applies_without_a_parent_and_spans_carry_the_status_code() {
    let (collector, address) = Collector::start().await;
    let member = traced_member(&address, "1000000");
    put(&member, None).await;
    put(&member, Some(false)).await;
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    let rejected = member.lease().lease_revoke(revoke).await;
    rejected.unwrap_err();
    // A stream that the client drops is traced with the status `CANCELLED`.
    let mut events = open_watch(member.channel(), "k", 0).await;
    events.message().await.unwrap();
    drop(events);
    collector.wait_for(3).await;
    terminate(member).await;

    let mut actual: Vec<_> = collector
        .rpc_spans()
        .iter()
        .map(|span| {
            let codes = sorted_attributes(&span.attributes);
            let code = codes
                .iter()
                .find(|(key, _)| key == "rpc.response.status_code");
            (span.name.clone(), code.unwrap().1.clone())
        })
        .collect();
    actual.sort();
    let call = |name: &str, code: &str| (name.to_owned(), code.to_owned());
    assert_eq!(
        actual,
        [
            call("etcdserverpb.KV/Put", "OK"),
            call("etcdserverpb.Lease/LeaseRevoke", "NOT_FOUND"),
            call("etcdserverpb.Watch/Watch", "CANCELLED"),
        ]
    );
}

#[tokio::test]
async fn data_operations_have_spans_with_etcd_attributes() {
    let (collector, address) = Collector::start().await;
    let member = traced_member(&address, "1000000");

    let mut lease = member.lease();
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    let id = lease.lease_grant(grant).await.unwrap();
    let id = id.into_inner().id;
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    let renewal = pb::LeaseKeepAliveRequest { id };
    sender.send(renewal).await.unwrap();
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    let renewals = lease.lease_keep_alive(requests).await.unwrap();
    let renewed = renewals.into_inner().message().await;
    renewed.unwrap().unwrap();
    let mut kv = member.kv();
    let put = pb::PutRequest {
        lease: id,
        ..requests::put("a", "")
    };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "k".into(),
            ..Default::default()
        }],
        ..requests::txn([Operation::RequestPut(put)])
    };
    kv.txn(txn).await.unwrap();
    let range = pb::RangeRequest {
        limit: 3,
        ..requests::range("a", "z")
    };
    kv.range(range.clone()).await.unwrap();
    let mut chunks = kv.range_stream(range).await.unwrap().into_inner();
    while chunks.message().await.unwrap().is_some() {}
    drop((sender, chunks));
    collector.wait_for(5).await;
    terminate(member).await;

    let spans = collector.spans();
    let inner = spans.iter().filter(|span| !span.name.contains('/'));
    let mut actual: Vec<_> = inner
        .map(|span| {
            let attributes = sorted_attributes(&span.attributes).into_iter();
            let attributes: Vec<_> = attributes
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            format!("{} {}", span.name, attributes.join(" "))
        })
        .collect();
    actual.sort();
    assert_eq!(
        actual,
        [
            format!("lease_grant id={id} ttl=60"),
            format!("lease_renew id={id}"),
            "range count_only=false keys_only=false limit=3 range_begin=a range_end=z rev=0".into(),
            "range_streaming count_only=false limit=3 range_begin=a range_end=z rev=0".into(),
            format!(
                "txn compare_first_key=k compare_len=1 failure_len=0 read_only=false \
                 success_first_key=a success_first_lease={id} success_first_type=put success_len=1"
            ),
        ]
    );
}

#[tokio::test]
async fn unreachable_collector_does_not_block_requests_or_shutdown() {
    let address = free_address();
    let member = traced_member(&address, "1000000");
    for _ in 0..20 {
        put(&member, None).await;
    }
    terminate(member).await;
}
