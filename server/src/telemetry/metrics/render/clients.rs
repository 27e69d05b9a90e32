//! Renders the per-client metrics, such as requests per second, for the clients that cost the
//! server the most time.

use crate::host::clock::stopwatch;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::clients::Usage;
use crate::telemetry::metrics::exposition::Exposition;

/// A metric's name, its help text, and a function that extracts its value from a [`Usage`].
type ClientMetric = (&'static str, &'static str, fn(&Usage) -> f64);

const CLIENT_METRICS: [ClientMetric; 6] = [
    (
        "quorate_client_processor_ratio",
        "Thread time spent on a client, in seconds per second over the last minute. Only the ten \
         most expensive clients are listed.",
        |usage| usage.cost.time.as_secs_f64(),
    ),
    (
        "quorate_client_requests_per_second",
        "Requests per second over the last minute, for the ten most expensive clients.",
        |usage| usage.cost.requests as f64,
    ),
    (
        "quorate_client_received_bytes_per_second",
        "Bytes per second received over the last minute, for the ten most expensive clients.",
        |usage| usage.cost.received_bytes as f64,
    ),
    (
        "quorate_client_sent_bytes_per_second",
        "Bytes per second sent over the last minute, for the ten most expensive clients.",
        |usage| usage.cost.sent_bytes as f64,
    ),
    (
        "quorate_client_delayed_per_second",
        "Waits per second for a client's share of a resource over the last minute, for the ten \
         most expensive clients.",
        |usage| usage.delayed as f64,
    ),
    (
        "quorate_client_rejected_per_second",
        "Requests per second that failed with 'too many requests' over the last minute, for the \
         ten most expensive clients.",
        |usage| usage.rejected as f64,
    ),
];

impl Metrics {
    pub(super) fn write_clients(&self, out: &mut Exposition) {
        let (clients, window) = self.threads.top_clients(stopwatch());
        for (client, usage) in &clients {
            let labels = [
                ("address", client.address.as_str()),
                ("agent", client.agent.as_str()),
                ("user", client.user.as_str()),
            ];
            for (name, help, value_of) in CLIENT_METRICS {
                let rate = value_of(usage) / window.as_secs_f64();
                out.metric(name).help(help).labels(&labels).gauge(rate);
            }
        }
    }
}
