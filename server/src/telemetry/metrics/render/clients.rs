//! Renders the per-client metrics, such as requests per second, for the clients that cost the
//! server the most time.
//!
//! `/metrics` needs no login, and often no certificate, so a client's only label is its rank. The
//! Diagnostics service has the names.

use quorate_net::member_report::ClientUsage;

use crate::host::clock::stopwatch;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::exposition::Exposition;

/// A metric's name, its help text, and a function that extracts its value from a [`ClientUsage`].
type ClientMetric = (&'static str, &'static str, fn(&ClientUsage) -> f64);

const CLIENT_METRICS: [ClientMetric; 6] = [
    (
        "quorate_client_processor_ratio",
        "Thread time spent on a client, in seconds per second over the last minute. Only the ten \
         most expensive clients are listed, by rank. `quoratectl top` names them.",
        |usage| usage.cpu,
    ),
    (
        "quorate_client_requests_per_second",
        "Requests per second over the last minute, for the ten most expensive clients.",
        |usage| usage.requests,
    ),
    (
        "quorate_client_received_bytes_per_second",
        "Bytes per second received over the last minute, for the ten most expensive clients.",
        |usage| usage.received_bytes,
    ),
    (
        "quorate_client_sent_bytes_per_second",
        "Bytes per second sent over the last minute, for the ten most expensive clients.",
        |usage| usage.sent_bytes,
    ),
    (
        "quorate_client_delayed_per_second",
        "Waits per second for a client's share of a resource over the last minute, for the ten \
         most expensive clients.",
        |usage| usage.delayed,
    ),
    (
        "quorate_client_rejected_per_second",
        "Requests per second that failed with 'too many requests' over the last minute, for the \
         ten most expensive clients.",
        |usage| usage.rejected,
    ),
];

impl Metrics {
    /// Returns the clients that cost the most time, in descending order.
    pub(crate) fn top_clients(&self) -> Vec<ClientUsage> {
        let (clients, window) = self.threads.top_clients(stopwatch());
        let rate = |total: u64| total as f64 / window.as_secs_f64();
        let rates = clients.into_iter().map(|(client, usage)| ClientUsage {
            user: client.user.clone(),
            address: client.address.clone(),
            agent: client.agent.clone(),
            cpu: usage.cost.time.div_duration_f64(window),
            requests: rate(usage.cost.requests),
            received_bytes: rate(usage.cost.received_bytes),
            sent_bytes: rate(usage.cost.sent_bytes),
            rejected: rate(usage.rejected),
            delayed: rate(usage.delayed),
        });
        rates.collect()
    }

    pub(super) fn write_clients(&self, out: &mut Exposition) {
        for (index, usage) in self.top_clients().iter().enumerate() {
            let rank = (index + 1).to_string();
            for (name, help, value_of) in CLIENT_METRICS {
                out.metric(name)
                    .help(help)
                    .labels(&[("rank", &rank)])
                    .gauge(value_of(usage));
            }
        }
    }
}
