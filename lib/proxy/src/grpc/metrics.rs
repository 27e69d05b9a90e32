//! The proxy's own Prometheus metrics, served at `/proxy/metrics` under etcd's names.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use super::cache::Cache;

/// An atomic counter or gauge.
#[derive(Debug, Default)]
pub(super) struct Metric(AtomicU64);

impl Metric {
    pub(super) fn increment(&self) {
        self.add(1);
    }

    pub(super) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(super) fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The proxy's cache and watch coalescing metrics.
#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) cache_hits: Metric,
    pub(super) cache_misses: Metric,
    /// The number of event deliveries that needed no upstream fetch of their own, because the watch
    /// was shared.
    pub(super) events_coalesced: Metric,
    /// The number of watchers that currently share another watcher's upstream stream.
    pub(super) watchers_coalesced: Metric,
}

impl Metrics {
    /// Renders the metrics in the Prometheus text format.
    pub(super) fn render(&self, cache: &Cache) -> String {
        let mut text = String::new();
        let mut write = |name: &str, kind: &str, help: &str, value: u64| {
            let name = format!("etcd_grpc_proxy_{name}");
            let lines = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
            text.write_str(&lines)
                .expect("writing to a String cannot fail");
        };
        let hits = self.cache_hits.value();
        let misses = self.cache_misses.value();
        write(
            "cache_hits_total",
            "gauge",
            "Total number of cache hits",
            hits,
        );
        let keys = cache.len() as u64;
        let help = "Total number of keys/ranges cached";
        write("cache_keys_total", "gauge", help, keys);
        write(
            "cache_misses_total",
            "gauge",
            "Total number of cache misses",
            misses,
        );
        let help = "Total number of events coalescing";
        write(
            "events_coalescing_total",
            "counter",
            help,
            self.events_coalesced.value(),
        );
        let help = "Total number of current watchers coalescing";
        write(
            "watchers_coalescing_total",
            "gauge",
            help,
            self.watchers_coalesced.value(),
        );
        let name = "quorate_log_dropped_lines_total";
        let help = "Log lines dropped because an output was stalled or failing.";
        let value = quorate_daemon::log::dropped_lines();
        text + &format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n")
    }
}
