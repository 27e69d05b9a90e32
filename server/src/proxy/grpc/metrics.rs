//! The proxy's own Prometheus metrics, served at `/proxy/metrics` under etcd's names.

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
    /// The number of event deliveries that needed no upstream stream of their own. If `n` watchers
    /// receive an event from one shared upstream stream, that counts as `n - 1`.
    pub(super) events_coalesced: Metric,
    /// The number of watchers that currently share another watcher's upstream stream.
    pub(super) watchers_coalesced: Metric,
}

impl Metrics {
    /// Renders the metrics in the Prometheus text format.
    pub(super) fn render(&self, cache: &Cache) -> String {
        let mut text = String::new();
        let mut write = |name: &str, kind: &str, help: &str, value: u64| {
            text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
        };
        let name = "etcd_grpc_proxy_cache_hits_total";
        let help = "Total number of cache hits";
        write(name, "gauge", help, self.cache_hits.value());
        let name = "etcd_grpc_proxy_cache_keys_total";
        let help = "Total number of keys/ranges cached";
        write(name, "gauge", help, cache.len() as u64);
        let name = "etcd_grpc_proxy_cache_misses_total";
        let help = "Total number of cache misses";
        write(name, "gauge", help, self.cache_misses.value());
        let name = "etcd_grpc_proxy_events_coalescing_total";
        let help = "Total number of events coalescing";
        write(name, "counter", help, self.events_coalesced.value());
        let name = "etcd_grpc_proxy_watchers_coalescing_total";
        let help = "Total number of current watchers coalescing";
        write(name, "gauge", help, self.watchers_coalesced.value());
        let name = "quorate_log_dropped_lines_total";
        let help = "Log lines dropped because an output was stalled or failing.";
        write(name, "counter", help, quorate_daemon::log::dropped_lines());
        text
    }
}
