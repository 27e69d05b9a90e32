//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.

use quorate_sim::internal::plan::{self, Swarm};
use quorate_sim::random::{Purpose, Stream};

pub(crate) mod options {
    /// A kind of random fault.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    #[doc(hidden)]
    pub enum Fault {
        /// A process is killed and later restarted.
        Kill,
        /// A machine loses power without closing its connections, and later restarts.
        PowerLoss,
        /// All members lose power at once.
        Blackout,
        /// A process shuts down gracefully and is then restarted.
        Stop,
        /// A process is paused and later resumed.
        Pause,
        /// Members and clients are partitioned into two random groups.
        Partition,
        /// A one-way partition blocks all peer traffic either to or from one member.
        OneWay,
        /// The connections between two machines are reset.
        Reset,
        /// The connections between two machines stop delivering data, without being closed.
        Silence,
        /// Network latency rises on all links.
        Slow,
        /// A member's disk latency rises.
        SlowDisk,
        /// An fsync fails, so the process exits and is restarted.
        SyncFails,
        /// A machine loses power in the middle of a disk operation. The number of disk operations that
        /// complete before the power loss is random.
        Fuse,
    }

    /// Every kind of random fault, with its name.
    #[doc(hidden)]
    pub const FAULTS: &[(Fault, &str)] = &[
        (Fault::Kill, "kill"),
        (Fault::PowerLoss, "power-loss"),
        (Fault::Blackout, "blackout"),
        (Fault::Stop, "stop"),
        (Fault::Pause, "pause"),
        (Fault::Partition, "partition"),
        (Fault::OneWay, "one-way"),
        (Fault::Reset, "reset"),
        (Fault::Silence, "silence"),
        (Fault::Slow, "slow"),
        (Fault::SlowDisk, "slow-disk"),
        (Fault::SyncFails, "sync-fails"),
        (Fault::Fuse, "fuse"),
    ];

    impl Fault {
        /// Returns the name of this fault.
        pub fn name(self) -> &'static str {
            let known = FAULTS.iter().find(|(fault, _)| *fault == self);
            known.map_or("?", |(_, name)| name)
        }

        /// Returns the name of the closest kind of fault in a plan.
        pub(super) fn planned_name(self) -> &'static str {
            match self {
                Self::Kill => "crash",
                Self::Blackout => "power-loss-all",
                Self::Stop => "rolling-restart",
                Self::OneWay => "partition",
                Self::Silence => "lossy-links",
                Self::Slow => "slow-links",
                Self::SyncFails => "failed-sync",
                _ => self.name(),
            }
        }
    }
}

pub(crate) mod world {
    #[doc(hidden)]
    pub use crate::world::Hooks as Eyes;
}

impl crate::features::Features {
    /// Returns the features of a run that only `options` describe.
    pub(crate) fn from_released(seed: u64, options: &crate::options::Options) -> Self {
        Self {
            plan: options.complete_plan(seed),
            ..Self::default()
        }
    }
}

impl crate::faults::Faults {
    /// Creates the fault injector for `seed`.
    pub fn new(seed: u64, options: crate::options::Options) -> Self {
        let plan = options.complete_plan(seed);
        Self::with_plan(seed, options, plan)
    }

    #[doc(hidden)]
    pub async fn rage(&mut self, cluster: &mut crate::cluster::Cluster) {
        self.inject(cluster).await;
    }
}

impl crate::options::Options {
    /// Generates the options for `seed`, with the fault plan of the same seed in `quorate-sim`.
    pub fn sample(seed: u64) -> Self {
        let (options, plan) = Self::sample_with_plan(seed);
        options.with_released_plan(plan)
    }

    pub(crate) fn with_released_plan(self, plan: Vec<plan::Fault>) -> Self {
        let plan = plan.into_iter().map(Into::into).collect();
        Self { plan, ..self }
    }

    #[doc(hidden)]
    pub fn draw(seed: u64) -> Self {
        Self::sample(seed)
    }

    /// Returns `plan`, followed by the faults that `fault_every` and `faults` ask for.
    pub(crate) fn complete_plan(&self, seed: u64) -> Vec<plan::Fault> {
        let mut plan: Vec<_> = self.plan.iter().cloned().map(Into::into).collect();
        if let Some(every) = self.fault_every {
            let weights = self.faults.iter().map(|it| (it.0.planned_name(), it.1));
            let swarm = Swarm {
                interval_ns: every.as_nanos() as u64,
                length_ns: 2 * self.election().as_nanos() as u64,
                weights: weights.collect(),
            };
            let stream = &mut Stream::new(seed, Purpose::Plan, u64::MAX);
            plan.extend(swarm.sample_faults(
                stream,
                self.members as u64,
                self.safety.as_nanos() as u64,
            ));
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::options::{FAULTS, Options};
    use crate::support::obstacle;

    #[test]
    fn each_released_kind_of_fault_is_still_injected() {
        for (fault, _) in FAULTS {
            let options = Options {
                fault_every: Some(Duration::from_millis(100)),
                faults: vec![(*fault, 1)],
                plan: Vec::new(),
                ..Options::sample(1)
            };
            let plan = options.complete_plan(1);
            assert!(!plan.is_empty() && plan.iter().all(|it| obstacle(it).is_none()));
        }
    }
}
