//! The fault injector for madsim runs. It starts the faults of the run's plan, which comes from
//! `quorate-sim`, and undoes each fault when the fault's duration ends.

use std::time::Duration;

use quorate_net::rt::simulated as network;
use quorate_sim::plan::Target;
use quorate_sim::random::{Purpose, Stream};
use quorate_sim_clients::plan::{EmptyView, FaultSchedule};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::options::Options;
use crate::partitions::Partitions;
use crate::repairs::{ActiveFaults, Repair};
pub use crate::scheduled::set_delay;
use crate::{scheduled, support, world};

/// The fault injector of one run.
pub struct Faults {
    options: Options,
    active: ActiveFaults,
    plan: FaultSchedule,
}

impl Faults {
    /// Creates the fault injector for `seed`.
    pub fn new(seed: u64, options: Options) -> Self {
        Self {
            plan: FaultSchedule::new(options.complete_plan(seed)),
            options,
            active: ActiveFaults {
                rng: Stream::new(seed, Purpose::Faults, 0),
                repairs: Vec::new(),
                partitions: Partitions::default(),
            },
        }
    }

    /// Injects faults until the run's fault phase, whose duration is `Options::safety`, has ended
    /// or a property is violated.
    pub async fn inject(&mut self, cluster: &mut Cluster) {
        let end = Instant::now() + self.options.safety;
        let start = Instant::now();
        while Instant::now() < end && world::with(|world| world.violation().is_none()) {
            self.power_off_crashed(cluster);
            self.repair(cluster, false);
            self.follow_plan(cluster, start).await;
            self.active.partitions.apply(cluster);
            sleep(Duration::from_millis(10)).await;
        }
        if self.options.final_blackout {
            world::with(|world| *world.faults.entry("power-loss-all").or_default() += 1);
            scheduled::lose_all_power(&mut self.active, cluster);
        }
    }

    /// Starts the scheduled faults that are due.
    async fn follow_plan(&mut self, cluster: &mut Cluster, start: Instant) {
        while let Some(number) = self.plan.next_to_start(start.elapsed(), &EmptyView) {
            self.begin(number, cluster, start.elapsed()).await;
        }
    }

    async fn begin(&mut self, number: usize, cluster: &mut Cluster, now: Duration) {
        let fault = self.plan.fault(number).clone();
        let leader = match fault.target {
            Target::Leader | Target::Follower => scheduled::leader(cluster).await,
            _ => None,
        };
        let rng = &mut self.active.rng;
        let target = self
            .plan
            .choose_target(number, cluster.members(), leader, rng);
        self.plan.begin(number, now, target);
        let is_running = cluster.is_up(target) && !cluster.has_ended(target);
        let lacks_process = !is_running && scheduled::needs_process(&fault.kind);
        if lacks_process || support::obstacle(&fault).is_some() {
            return;
        }
        world::note(|| format!("{} at m{target}: {:?}", fault.name, fault.kind));
        world::with(|world| *world.faults.entry(fault.kind.name()).or_default() += 1);
        let length = Duration::from_nanos(fault.until.latest_ns());
        scheduled::inject(&fault.kind, target, length, &mut self.active, cluster).await;
    }

    /// Undoes the active faults, and returns whether all of them are undone. A member that is still
    /// shutting down cannot be restarted yet, so call this until it returns `true`.
    pub fn heal(&mut self, cluster: &mut Cluster) -> bool {
        self.power_off_crashed(cluster);
        self.repair(cluster, true);
        self.active.partitions.end_all();
        self.active.partitions.apply(cluster);
        network::give_up_silent();
        world::with(|world| {
            for disk in world.disks.iter().filter(|disk| !disk.is_powered_off()) {
                disk.heal();
            }
            self.active.repairs.is_empty() && world.disks.iter().all(|disk| !disk.is_powered_off())
        })
    }

    /// Powers off each running machine whose simulated disk has lost power during an operation
    /// (`Kind::Fuse`). If that operation was a WAL write, the process has already exited. If it
    /// was a snapshot write, the process is still running. It must be stopped here, because its
    /// disk now fails every operation.
    fn power_off_crashed(&mut self, cluster: &mut Cluster) {
        for machine in 0..cluster.members() {
            let is_powered_off = world::with(|world| world.disks[machine].is_powered_off());
            if is_powered_off && cluster.is_up(machine) {
                cluster.lose_power(machine);
                self.active.repair_within(3_000, Repair::Restart(machine));
            }
        }
    }

    fn repair(&mut self, cluster: &mut Cluster, all: bool) {
        let now = Instant::now();
        let (due, later): (Vec<_>, Vec<_>) = std::mem::take(&mut self.active.repairs)
            .into_iter()
            .partition(|(when, _)| all || *when <= now);
        self.active.repairs = later;
        for (when, repair) in due {
            match repair {
                Repair::Stop(_) if all => {}
                Repair::Stop(machine) => {
                    if cluster.is_up(machine) && !cluster.has_ended(machine) {
                        cluster.stop(machine);
                        self.active
                            .repair_within(500, Repair::RestartStopped(machine));
                    }
                }
                Repair::Restart(machine) => cluster.restart(machine),
                Repair::RestartStopped(machine) if cluster.has_stopped(machine) => {
                    cluster.restart(machine);
                }
                Repair::RestartStopped(_) => self.active.repairs.push((when, repair)),
                Repair::Resume(machine) => cluster.resume(machine),
                Repair::Delay => set_delay(self.options.delay.0, self.options.delay.1),
                Repair::Disk(machine) => world::with(|world| world.disk_factor[machine] = 1),
            }
        }
    }
}
