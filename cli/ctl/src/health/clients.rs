//! Extracts per-client resource usage from a member's report or metrics.

use quorate_net::member_report::{ClientUsage, MemberReport};

use super::metrics::{Labels, Metrics};

/// Stands for a client whose name the member did not reveal to this caller.
const UNNAMED: &str = "a client (log in as root to see which)";

/// Returns the clients in descending order of CPU usage. Without a report, they come from the
/// metrics, which name them only up to Quorate 0.1.4. The list is empty for etcd.
pub(crate) fn by_cpu_usage(
    metrics: &Metrics<'_>,
    report: Option<&MemberReport>,
) -> Vec<ClientUsage> {
    if let Some(report) = report.filter(|it| !it.clients.is_empty()) {
        return report.clients.clone();
    }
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
            delayed: number("quorate_client_delayed_per_second").unwrap_or_default(),
            sent_bytes: number("quorate_client_sent_bytes_per_second").unwrap_or_default(),
        }
    };
    let series = metrics.series("quorate_client_processor_ratio");
    let mut clients: Vec<_> = series.map(client).collect();
    clients.sort_by(|a, b| b.cpu.total_cmp(&a.cpu));
    clients
}

/// Returns a display name: the authenticated user, or else the address and user agent. The user
/// agent is untrusted input, so escape the result before printing it.
pub(crate) fn usage_name(client: &ClientUsage) -> String {
    client_name(&client.user, &client.address, &client.agent)
}

pub(super) fn client_name(user: &str, address: &str, agent: &str) -> String {
    match (user, address, agent) {
        ("", "", "") => UNNAMED.to_owned(),
        ("", address, "") => address.to_owned(),
        ("", address, agent) => format!("{address} ({agent})"),
        (user, ..) => format!("user {user}"),
    }
}
