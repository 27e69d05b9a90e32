//! The fault injector for madsim runs. It starts both random faults and the faults that a scenario
//! file schedules. It undoes each fault when the fault's duration ends.

use std::time::Duration;

use madsim::net::NetSim;
use quorate_net::rt::simulated as network;
use quorate_sim::plan::Target;
use quorate_sim::random::{Purpose, Stream};
use quorate_sim_clients::plan::{EmptyView, FaultSchedule};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::options::{Fault, Options};
use crate::repairs::{ActiveFaults, Repair};
use crate::scheduled;
use crate::world;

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
            plan: FaultSchedule::new(options.plan.clone()),
            options,
            active: ActiveFaults {
                rng: Stream::new(seed, Purpose::Faults, 0),
                repairs: Vec::new(),
            },
        }
    }

    /// Injects faults until the run's fault phase, whose duration is `Options::safety`, has ended
    /// or a property is violated.
    pub async fn inject(&mut self, cluster: &mut Cluster) {
        let end = Instant::now() + self.options.safety;
        let start = Instant::now();
        // `mean` is the mean interval between random faults, and `next` is the time of the next
        // one. If random faults are disabled, `mean` is only a placeholder, and `next` is `end`,
        // when the loop below exits.
        let mean = self.options.fault_every.unwrap_or(4 * self.options.safety);
        let mut next = match self.options.fault_every {
            Some(mean) => start + self.sample_interval(mean),
            None => end,
        };
        while Instant::now() < end && world::with(|world| world.violation().is_none()) {
            self.power_off_crashed(cluster);
            self.repair(cluster, false);
            self.follow_plan(cluster, start).await;
            if Instant::now() >= next {
                next = Instant::now() + self.sample_interval(mean);
                if let Some(fault) = self.choose() {
                    self.inject_random(cluster, fault);
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        if self.options.final_blackout {
            self.inject_random(cluster, Fault::Blackout);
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
        if !is_running && scheduled::needs_process(&fault.kind) {
            return;
        }
        world::note(|| format!("{} at m{target}: {:?}", fault.name, fault.kind));
        world::with(|world| *world.faults.entry(fault.kind.name()).or_default() += 1);
        let length = Duration::from_nanos(fault.until.latest_ns());
        scheduled::inject(&fault.kind, target, length, &mut self.active, cluster);
    }

    /// Undoes the active faults, and returns whether all of them are undone. A member that is still
    /// shutting down cannot be restarted yet, so call this until it returns `true`.
    pub fn heal(&mut self, cluster: &mut Cluster) -> bool {
        self.power_off_crashed(cluster);
        self.repair(cluster, true);
        network::give_up_silent();
        world::with(|world| {
            for disk in world.disks.iter().filter(|disk| !disk.is_powered_off()) {
                disk.heal();
            }
            self.active.repairs.is_empty() && world.disks.iter().all(|disk| !disk.is_powered_off())
        })
    }

    fn sample_interval(&mut self, mean: Duration) -> Duration {
        Duration::from_nanos(self.active.rng.with_tail(mean.as_nanos() as u64))
    }

    fn choose(&mut self) -> Option<Fault> {
        let total: u64 = self.options.faults.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            return None;
        }
        let mut remaining = self.active.rng.below(total);
        for (fault, weight) in &self.options.faults {
            if remaining < *weight {
                return Some(*fault);
            }
            remaining -= weight;
        }
        unreachable!("the sample is less than the sum of the weights")
    }

    fn later(&mut self, min_ms: u64, max_ms: u64, repair: Repair) {
        let after = Duration::from_millis(self.active.rng.between(min_ms, max_ms));
        self.active.repairs.push((Instant::now() + after, repair));
    }

    fn inject_random(&mut self, cluster: &mut Cluster, fault: Fault) {
        let machine = self.active.rng.below(cluster.members() as u64) as usize;
        if needs_process(fault) && (!cluster.is_up(machine) || cluster.has_ended(machine)) {
            return;
        }
        world::note(|| format!("fault {} at m{machine}", fault.name()));
        world::with(|world| *world.faults.entry(fault.name()).or_default() += 1);
        match fault {
            Fault::Kill => {
                cluster.kill(machine);
                self.later(0, 3_000, Repair::Restart(machine));
            }
            Fault::PowerLoss => {
                cluster.lose_power(machine);
                self.later(0, 3_000, Repair::Restart(machine));
            }
            Fault::Blackout => {
                for machine in 0..cluster.members() {
                    if cluster.is_up(machine) {
                        cluster.lose_power(machine);
                        self.later(0, 2_000, Repair::Restart(machine));
                    }
                }
            }
            Fault::Stop => {
                cluster.stop(machine);
                self.later(0, 1_000, Repair::RestartStopped(machine));
            }
            Fault::Pause => {
                cluster.pause(machine);
                self.later(50, 4_000, Repair::Resume(machine));
            }
            Fault::Partition => self.partition(cluster),
            Fault::OneWay => {
                let outward = self.active.rng.chance(500_000);
                let members = cluster.members();
                cluster.cut(|from, to| {
                    let hit = if outward { from } else { to };
                    hit == machine && from < members && to < members
                });
                self.later(100, 5_000, Repair::Join);
            }
            Fault::Reset | Fault::Silence => {
                let other = self.active.rng.below(cluster.machines() as u64) as usize;
                cluster.break_links(machine, other, fault == Fault::Silence);
            }
            Fault::Slow => {
                let max = Duration::from_millis(self.active.rng.between(20, 500));
                set_delay(Duration::ZERO, max);
                self.later(100, 3_000, Repair::Delay);
            }
            Fault::SlowDisk => {
                let factor = self.active.rng.between(5, 100) as u32;
                world::with(|world| world.disk_factor[machine] = factor);
                self.later(100, 4_000, Repair::Disk(machine));
            }
            Fault::SyncFails => world::with(|world| world.disks[machine].fail_next_sync()),
            Fault::Fuse => {
                let operations = self.active.rng.below(60);
                world::with(|world| world.disks[machine].set_crash_point(operations));
            }
        }
    }

    /// Powers off each running machine whose simulated disk has lost power during an operation
    /// (`Fault::Fuse`). If that operation was a WAL write, the process has already exited. If it
    /// was a snapshot write, the process is still running. It must be stopped here, because its
    /// disk now fails every operation.
    fn power_off_crashed(&mut self, cluster: &mut Cluster) {
        for machine in 0..cluster.members() {
            let is_powered_off = world::with(|world| world.disks[machine].is_powered_off());
            if is_powered_off && cluster.is_up(machine) {
                cluster.lose_power(machine);
                self.later(0, 3_000, Repair::Restart(machine));
            }
        }
    }

    fn partition(&mut self, cluster: &Cluster) {
        let sides: Vec<bool> = (0..cluster.machines())
            .map(|_| self.active.rng.chance(500_000))
            .collect();
        cluster.cut(|from, to| sides[from] != sides[to]);
        self.later(100, 6_000, Repair::Join);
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
                        self.later(0, 500, Repair::RestartStopped(machine));
                    }
                }
                Repair::Restart(machine) => cluster.restart(machine),
                Repair::RestartStopped(machine) if cluster.has_stopped(machine) => {
                    cluster.restart(machine);
                }
                Repair::RestartStopped(_) => self.active.repairs.push((when, repair)),
                Repair::Resume(machine) => cluster.resume(machine),
                Repair::Join => cluster.join(),
                Repair::Delay => set_delay(self.options.delay.0, self.options.delay.1),
                Repair::Disk(machine) => world::with(|world| world.disk_factor[machine] = 1),
            }
        }
    }
}

/// Returns whether `fault` can be injected only into a running process.
fn needs_process(fault: Fault) -> bool {
    use Fault::{Fuse, Kill, Pause, PowerLoss, Stop, SyncFails};
    matches!(fault, Kill | PowerLoss | Stop | Pause | SyncFails | Fuse)
}

/// Sets the range of the network latency for all later messages.
pub fn set_delay(min: Duration, max: Duration) {
    NetSim::current().update_config(|config| config.send_latency = min..max);
}
