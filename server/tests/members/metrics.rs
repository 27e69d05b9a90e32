//! Scrapes and parses Prometheus metrics.

use quorate_testkit::{Member, http};

/// The response body of one scrape, in the Prometheus text format.
pub(crate) struct Metrics(String);

impl Metrics {
    pub(crate) fn of(member: &Member) -> Self {
        Self::scrape(&member.client_address(), "/metrics")
    }

    pub(crate) fn scrape(address: &str, path: &str) -> Self {
        let response = http::get(address, path);
        assert_eq!(response.status, 200, "{response:?}");
        Self(response.text)
    }

    /// Returns the raw label text and the value of each series of the metric `name`.
    pub(crate) fn series(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.lines().filter_map(move |line| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            let is_match = labels.is_empty() || labels.starts_with('{');
            is_match.then(|| (labels, value.parse().unwrap()))
        })
    }

    /// Returns the value of the first series of `name` whose label text contains `labels`.
    pub(crate) fn labeled(&self, name: &str, labels: &str) -> f64 {
        let found = self.series(name).find(|(all, _)| all.contains(labels));
        found
            .unwrap_or_else(|| panic!("no {name} {labels} in\n{}", self.0))
            .1
    }

    /// Returns the value of the unlabeled metric `name`.
    pub(crate) fn value(&self, name: &str) -> f64 {
        self.labeled(name, "")
    }
}

#[test]
fn scrapes_are_counted() {
    let member = Member::single().started();
    for earlier in [0.0, 1.0] {
        let metrics = Metrics::of(&member);
        let total = "promhttp_metric_handler_requests_total";
        assert_eq!(metrics.labeled(total, "200"), earlier);
        let in_flight = "promhttp_metric_handler_requests_in_flight";
        assert_eq!(metrics.value(in_flight), 1.0);
    }
}
