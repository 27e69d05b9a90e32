//! The fault injector for madsim runs. It starts and ends the faults of the run's plan, and
//! restarts the members that exit, as a process supervisor would.

use std::time::Duration;

use quorate_net::rt::simulated as network;
use quorate_sim::case::plan::{Fault, Target};
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim::scenario::coverage::ArmedFault;
use quorate_sim_clients::plan::{ClusterView as _, FaultSchedule};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::member::{LinkQuality, Role};
use crate::options::Options;
use crate::partitions::Partitions;
use crate::repairs::{ActiveFaults, Due, Repair};
pub use crate::scheduled::set_delay;
use crate::{monitor, scheduled, support, world};

const TICK: Duration = Duration::from_millis(10);

/// The fault injector of one run.
pub struct Faults {
    options: Options,
    active: ActiveFaults,
    plan: FaultSchedule,
    /// The faults that wait for an event: the fault's number, the event and its occurrence.
    event_triggers: Vec<(usize, &'static str, usize)>,
    /// The faults that are due, but wait until the cluster can afford them.
    postponed: Vec<usize>,
    /// The fault that the clients know to be imminent.
    announced: Option<usize>,
}

impl Faults {
    pub(crate) fn new(seed: u64, options: Options, plan: Vec<Fault>) -> Self {
        let trigger = |(number, fault): (usize, &Fault)| {
            support::event_of(&fault.from).map(|(event, occurrence)| (number, event, occurrence))
        };
        Self {
            event_triggers: plan.iter().enumerate().filter_map(trigger).collect(),
            plan: FaultSchedule::new(plan),
            options,
            active: ActiveFaults {
                rng: Stream::new(seed, Purpose::Faults, 0),
                repairs: Vec::new(),
                partitions: Partitions::default(),
            },
            postponed: Vec::new(),
            announced: None,
        }
    }

    /// Injects faults until the run's fault phase, whose duration is `Options::safety`, has ended
    /// or a property is violated.
    pub async fn inject(&mut self, cluster: &mut Cluster) {
        let start = Instant::now();
        while start.elapsed() < self.options.safety && world::with(|it| it.violation().is_none()) {
            self.supervise(cluster);
            self.follow_plan(cluster, start.elapsed());
            scheduled::interrupt_transfers(&mut self.active, cluster);
            scheduled::repeat_resets(&mut self.active);
            self.active.partitions.apply(cluster);
            monitor::observe(cluster, &self.active);
            sleep(TICK).await;
        }
        if self.options.final_blackout {
            world::with(|world| world.count_fault("power-loss-all"));
            scheduled::lose_all_power(&mut self.active, cluster);
        }
    }

    /// Ends and starts the planned faults that are due.
    fn follow_plan(&mut self, cluster: &mut Cluster, now: Duration) {
        while let Some(number) = world::with(|world| self.plan.next_to_end(now, world)) {
            self.plan.end(number);
            world::with(|world| world.note_fault_end(number));
        }
        self.repair(cluster, false);
        for number in std::mem::take(&mut self.postponed) {
            self.begin(number, None, cluster, now);
        }
        for (number, event, occurrence) in self.event_triggers.clone() {
            let origin = world::with(|it| it.events.get(event)?.get(occurrence - 1).copied());
            if origin.is_some() && self.plan.target_of(number).is_none() {
                self.begin(number, origin, cluster, now);
            }
        }
        while let Some(number) = world::with(|world| self.plan.next_to_start(now, world)) {
            self.begin(number, None, cluster, now);
        }
        // Requests that start now will be at every stage of their way when the fault starts.
        let soon = now + TICK + self.options.write_latency();
        let next = world::with(|world| self.plan.next_to_start(soon, world));
        if std::mem::replace(&mut self.announced, next) != next && next.is_some() {
            world::with(|world| world.disturbances.notify_waiters());
        }
    }

    /// Starts a fault. `origin` is the machine of the event that triggered it.
    fn begin(
        &mut self,
        number: usize,
        origin: Option<usize>,
        cluster: &mut Cluster,
        now: Duration,
    ) {
        let fault = self.plan.planned(number).clone();
        let (voters, leader) = world::with(|it| (it.machines_with(Role::Voter), it.leader()));
        let target = origin
            .filter(|_| fault.target == Target::Any)
            .unwrap_or_else(|| {
                self.plan
                    .choose_target_among(number, &voters, leader, &mut self.active.rng)
            });
        self.plan.begin(number, now, target);
        if support::obstacle(&fault).is_some()
            || world::with(|world| world.features.omitted_faults.contains(&number))
            || (!cluster.is_up(target) && scheduled::needs_process(&fault.action))
        {
            return;
        }
        if !world::with(|world| scheduled::is_affordable(&fault, target, world)) {
            return self.postponed.push(number);
        }
        let description = format!("{} on m{target} at {now:.2?}", fault.action.name());
        world::with(|world| {
            let name = format!("{:?}", fault.action);
            world.note_fault(number, target, &name);
            world.count_fault(fault.action.name());
            world
                .armed
                .extend(ArmedFault::new(number, &fault.action, &world.disks[target]));
            world.injected.push((number, description));
            world.disturbances.notify_waiters();
        });
        let repair = scheduled::inject(&fault, number, target, &mut self.active, cluster);
        self.active
            .repairs
            .extend(repair.map(|it| (Due::EndOf(number), it)));
    }

    /// Undoes the active faults, and returns whether all of them are undone. A member that is still
    /// shutting down cannot be restarted yet, so call this until it returns `true`.
    pub fn heal(&mut self, cluster: &mut Cluster) -> bool {
        self.supervise(cluster);
        self.repair(cluster, true);
        self.active.partitions.apply(cluster);
        if !world::with(|world| world.peer_streams.has_black_holes) {
            network::give_up_silent();
        }
        world::with(|world| {
            for disk in &world.disks {
                disk.heal();
                disk.set_capacity(world.features.volume_bytes);
            }
            world.doomed_transfers.clear();
            let features = &mut world.features;
            features.transfer_failure_ppm = 0;
            features.sync_stall_ppm = 0;
            features.checkpoint_failure_ppm = 0;
            features.link = LinkQuality::default();
            features.backup_failure_ppm = features.backup_failure_ppm.and(Some(0));
        });
        monitor::observe(cluster, &self.active);
        !cluster.is_any_stopping()
    }

    fn supervise(&mut self, cluster: &mut Cluster) {
        scheduled::close_old_urls();
        for machine in 0..cluster.members() {
            if cluster.needs_start(machine) {
                self.active.repair_within(1_500, Repair::Restart(machine));
            }
        }
    }

    fn repair(&mut self, cluster: &mut Cluster, all: bool) {
        let (now, active) = (Instant::now(), self.plan.active());
        let due = self.active.repairs.extract_if(.., |(due, _)| match due {
            _ if all => true,
            Due::At(time) => *time <= now,
            Due::EndOf(number) => !active.contains(number),
        });
        for (_, repair) in due {
            world::with(|world| world.disturbances.notify_waiters());
            match repair {
                Repair::Stop(machine) if !all && cluster.is_up(machine) => cluster.stop(machine),
                Repair::Restart(machine) if cluster.is_down(machine) => cluster.restart(machine),
                Repair::Stop(_) | Repair::Restart(_) | Repair::Resets(_) => {}
                Repair::Memory(machine) => {
                    world::with(|it| it.members[machine].memory_pressure = 0)
                }
                Repair::Resume(machine) => cluster.resume(machine),
                Repair::Partition(number) => self.active.partitions.end(number),
                Repair::Delay(_) => set_delay(self.options.delay.0, self.options.delay.1),
                Repair::Links(machine) => {
                    world::with(|world| world.members[machine].link = LinkQuality::default());
                    network::give_up_silent();
                }
                Repair::DiskLatency(machine) => world::with(|it| it.disk_factor[machine] = 1),
                Repair::DiskStall(machine) => world::with(|it| it.members[machine].stalls -= 1),
                Repair::DiskSpace(machine) => {
                    world::with(|it| it.disks[machine].set_capacity(it.features.volume_bytes))
                }
            }
        }
    }
}
