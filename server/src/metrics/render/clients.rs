//! Renders the per-client metrics, such as requests per second, for the clients that cost the
//! server the most time.

use crate::clock::stopwatch;
use crate::metrics::exposition::Exposition;
use crate::metrics::{Cost, Metrics};

/// A metric's name, its help text, and a function that extracts its value from a [`Cost`].
type ClientMetric = (&'static str, &'static str, fn(&Cost) -> f64);

const CLIENT_METRICS: [ClientMetric; 4] = [
    (
        "quorate_client_processor_ratio",
        "Thread time spent on a client, in seconds per second over the last minute. Only the ten \
         most expensive clients are listed.",
        |cost| cost.time.as_secs_f64(),
    ),
    (
        "quorate_client_requests_per_second",
        "Requests per second over the last minute, for the ten most expensive clients.",
        |cost| cost.requests as f64,
    ),
    (
        "quorate_client_received_bytes_per_second",
        "Bytes per second received over the last minute, for the ten most expensive clients.",
        |cost| cost.received_bytes as f64,
    ),
    (
        "quorate_client_sent_bytes_per_second",
        "Bytes per second sent over the last minute, for the ten most expensive clients.",
        |cost| cost.sent_bytes as f64,
    ),
];

impl Metrics {
    pub(super) fn write_clients(&self, out: &mut Exposition) {
        let (clients, window) = self.threads.top_clients(stopwatch());
        for (client, cost) in &clients {
            let labels = [
                ("address", client.address.as_str()),
                ("agent", client.agent.as_str()),
                ("user", client.user.as_str()),
            ];
            for (name, help, value_of) in CLIENT_METRICS {
                let rate = value_of(cost) / window.as_secs_f64();
                out.metric(name).help(help).labels(&labels).gauge(rate);
            }
        }
    }
}
