//! Metrics of conditions that stop a cluster or reject writes, and that etcd's metrics do not show.

use std::sync::Mutex;

use quorate_core::types::MemberId;

use super::exposition::Exposition;
use super::{Gauge, lock};

#[derive(Debug, Default)]
pub(crate) struct CheckMetrics {
    pub(crate) leases: Gauge,
    sample: Mutex<CheckSample>,
}

/// The values that each scrape reads from the member. They would be in `Gauges`, which is released
/// and cannot grow.
#[derive(Debug, Default)]
pub(crate) struct CheckSample {
    pub(crate) settings_hash: u16,
    pub(crate) prefix_quota_ratio: f64,
    pub(crate) awaits_auth: bool,
    /// Whether the last probe of each peer succeeded.
    pub(crate) probes: Vec<(MemberId, bool)>,
}

impl CheckMetrics {
    pub(crate) fn set(&self, sample: CheckSample) {
        *lock(&self.sample) = sample;
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let sample = lock(&self.sample);
        out.metric("quorate_leases")
            .help("Number of leases.")
            .gauge(&self.leases);
        out.metric("quorate_settings_hash")
            .help("A 16-bit hash of the settings that must be equal on all members.")
            .gauge(u64::from(sample.settings_hash));
        out.metric("quorate_prefix_quota_usage_ratio")
            .help("Used fraction of the fullest prefix quota. Puts under that prefix fail at 1.")
            .gauge(sample.prefix_quota_ratio);
        out.metric("quorate_auth_setup_pending")
            .help("1 if --require-auth rejects requests because authentication is not enabled.")
            .gauge(sample.awaits_auth);
        for (peer, is_reachable) in &sample.probes {
            out.metric("quorate_peer_reachable")
                .help("1 if this member's last probe of the peer succeeded; otherwise 0.")
                .labels(&[("To", &format!("{:x}", peer.0))])
                .gauge(*is_reachable);
        }
    }
}
