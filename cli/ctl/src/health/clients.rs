//! Extracts per-client resource usage from a member's metrics.

use serde::Serialize;

use super::metrics::{Labels, Metrics};

/// The resources that one client application uses on a member, as per-second averages over the last
/// minute.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ClientUsage {
    pub(crate) user: String,
    pub(crate) address: String,
    pub(crate) agent: String,
    /// CPU seconds spent on this client per second.
    #[serde(rename = "processor")]
    pub(crate) cpu: f64,
    pub(crate) requests: f64,
    pub(crate) received_bytes: f64,
    pub(crate) sent_bytes: f64,
    /// Requests that failed with `too many requests`.
    pub(crate) rejected: f64,
}

/// Returns the clients in descending order of CPU usage. The list is empty for etcd, which has no
/// per-client metrics.
pub(crate) fn by_cpu_usage(metrics: &Metrics<'_>) -> Vec<ClientUsage> {
    let client = |(labels, cpu): (Labels, f64)| {
        let number = |name| {
            let mut series = metrics.series(name);
            series.find_map(|(series_labels, number)| (series_labels == labels).then_some(number))
        };
        let label = |label_name| {
            let found = labels.iter().find(|(name, _)| name == label_name);
            found.map(|(_, value)| value.clone()).unwrap_or_default()
        };
        ClientUsage {
            user: label("user"),
            address: label("address"),
            agent: label("agent"),
            cpu,
            requests: number("quorate_client_requests_per_second").unwrap_or_default(),
            received_bytes: number("quorate_client_received_bytes_per_second").unwrap_or_default(),
            rejected: number("quorate_client_rejected_per_second").unwrap_or_default(),
            sent_bytes: number("quorate_client_sent_bytes_per_second").unwrap_or_default(),
        }
    };
    let series = metrics.series("quorate_client_processor_ratio");
    let mut clients: Vec<_> = series.map(client).collect();
    clients.sort_by(|a, b| b.cpu.total_cmp(&a.cpu));
    clients
}

impl ClientUsage {
    /// Returns a display name: the authenticated user, or else the address and user agent. The user
    /// agent is untrusted input, so escape the result before printing it.
    pub(crate) fn name(&self) -> String {
        client_name(&self.user, &self.address, &self.agent)
    }
}

pub(super) fn client_name(user: &str, address: &str, agent: &str) -> String {
    match (user, agent) {
        ("", "") => address.to_owned(),
        ("", agent) => format!("{address} ({agent})"),
        (user, _) => format!("user {user}"),
    }
}
