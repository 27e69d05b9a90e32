//! etcd's per-method gRPC metrics: calls started, calls handled by status code, and messages sent
//! and received.
//!
//! All series exist from startup with a value of zero, because dashboards rely on them.

use super::value::{Buckets, Counter, Histogram};
pub(crate) use crate::rpc::MethodType;
use crate::rpc::Rpc;

impl MethodType {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// A gRPC method for which metrics are recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    /// The service name, including its package, such as `etcdserverpb.KV`.
    pub service: &'static str,
    /// The method name, such as `Put`.
    pub name: &'static str,
    /// Whether the method is unary or streaming.
    pub kind: MethodType,
}

impl Method {
    const fn from_rpc(rpc: Rpc) -> Self {
        Self {
            service: rpc.service(),
            name: rpc.name(),
            kind: rpc.method_type(),
        }
    }
}

/// The gRPC methods that have metrics from startup on, even before their first call, as in etcd.
pub(crate) const METHODS: [Method; Rpc::METERED_COUNT] = {
    let mut methods = [Method::from_rpc(Rpc::from_index(0)); Rpc::METERED_COUNT];
    let mut position = 1;
    while position < methods.len() {
        methods[position] = Method::from_rpc(Rpc::from_index(position));
        position += 1;
    }
    methods
};

/// The names of the gRPC status codes, indexed by code.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Returns the index in [`METHODS`] of a path such as `/etcdserverpb.KV/Put`, or `None` if the
/// method has no metrics.
#[cfg(test)]
pub(crate) fn method_index(path: &str) -> Option<usize> {
    Rpc::from_path(path)?.metrics_index()
}

/// The buckets of `grpc_server_handling_seconds`.
const HANDLING_BUCKETS: Buckets = Buckets::seconds(&[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
]);

/// The metrics of one gRPC method.
#[derive(Debug)]
pub(crate) struct MethodMetrics {
    /// The number of calls started.
    pub started: Counter,
    /// The number of calls completed, indexed by status code.
    pub handled: [Counter; CODES.len()],
    /// The number of messages received from clients.
    pub received: Counter,
    /// The number of messages sent to clients.
    pub sent: Counter,
    /// The call latency, recorded only with `--metrics=extensive`.
    pub handling: Option<Histogram>,
}

impl MethodMetrics {
    pub(super) fn new(extensive: bool) -> Self {
        Self {
            started: Counter::default(),
            handled: Default::default(),
            received: Counter::default(),
            sent: Counter::default(),
            handling: extensive.then(|| Histogram::new(HANDLING_BUCKETS)),
        }
    }

    /// Records a completed call. An invalid status code is counted as `Unknown`.
    pub(crate) fn end(&self, code: i32, latency: std::time::Duration) {
        const UNKNOWN: usize = 2;
        let code = usize::try_from(code)
            .ok()
            .filter(|code| *code < CODES.len())
            .unwrap_or(UNKNOWN);
        self.handled[code].increment();
        if let Some(handling) = &self.handling {
            handling.observe(latency);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path() {
        for (index, method) in METHODS.iter().enumerate() {
            let path = format!("/{}/{}", method.service, method.name);
            assert_eq!(method_index(&path), Some(index));
        }
        assert_eq!(method_index("/v3lockpb.Lock/Lock"), None);
    }

    #[test]
    fn completed_calls_are_counted_by_status_code() {
        let method = MethodMetrics::new(true);
        for code in [0, 16, 17, -1] {
            method.end(code, std::time::Duration::from_millis(3));
        }
        let handled =
            |name| method.handled[CODES.iter().position(|code| *code == name).unwrap()].value();
        assert_eq!(["OK", "Unauthenticated", "Unknown"].map(handled), [1, 1, 2]);
        assert_eq!(method.handling.unwrap().snapshot().count(), 4);
    }
}
