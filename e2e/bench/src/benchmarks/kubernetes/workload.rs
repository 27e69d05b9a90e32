//! Derives the objects and write rates of a trial from its number of nodes.

use clap::ValueEnum;

/// The mix of objects. In both, each node also updates its Lease object every ten seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Workload {
    /// Five pods per node, and one update per second for every 100 nodes.
    Pods,
    /// One large custom resource per two nodes, and one update per second for every 1,000 nodes.
    /// Every 20 nodes create one Event per second, with a lease.
    CustomResources,
}

/// The load of one trial.
pub(super) struct Load {
    nodes: u64,
    object_kind: &'static str,
    objects: u64,
    object_bytes: u64,
    updates_per_second: f64,
    events_per_second: f64,
}

impl Workload {
    /// Returns the load of `nodes` nodes. The other arguments override the workload's defaults.
    pub(super) fn load(self, nodes: u64, objects: Option<u64>, object_bytes: Option<u64>) -> Load {
        match self {
            Self::Pods => Load {
                nodes,
                object_kind: "pods",
                objects: objects.unwrap_or(nodes * 5),
                object_bytes: object_bytes.unwrap_or(10_000),
                updates_per_second: nodes as f64 / 100.0,
                events_per_second: 0.0,
            },
            Self::CustomResources => Load {
                nodes,
                object_kind: "example.com/workflows",
                objects: objects.unwrap_or(nodes.div_ceil(2)),
                object_bytes: object_bytes.unwrap_or(100_000),
                updates_per_second: nodes as f64 / 1000.0,
                events_per_second: nodes as f64 / 20.0,
            },
        }
    }
}

impl Load {
    pub(super) fn writes_per_second(&self) -> f64 {
        self.nodes as f64 / 10.0 + self.updates_per_second + self.events_per_second
    }

    pub(super) fn stored_gigabytes(&self) -> f64 {
        self.objects as f64 * self.object_bytes as f64 / 1e9
    }

    pub(super) fn go_client_flags(&self) -> [String; 6] {
        [
            format!("-nodes={}", self.nodes),
            format!("-object-kind={}", self.object_kind),
            format!("-objects={}", self.objects),
            format!("-object-bytes={}", self.object_bytes),
            format!("-object-rate={}", self.updates_per_second),
            format!("-event-rate={}", self.events_per_second),
        ]
    }
}
