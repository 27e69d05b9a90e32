//! Random faults. Each run enables a random subset of the fault families (swarm testing), because
//! some properties can be checked only in the absence of clones, clock skew or lost objects.

use quorate_core::boundary::Request;

use super::clones;
use super::site::{MEMBERS, Schedule};
use super::world::World;
use crate::disaster::journal::Checked;
use crate::disaster::workload::sample_write;
use crate::random::{Purpose, Stream};

/// The mean number of ticks between two faults, which is about five seconds.
const FAULT_EVERY: u64 = 100;
const DURATION_MAX_MS: u64 = 20_000;
/// The time that the server allows for the final upload.
const SHUTDOWN_TIMEOUT_MS: u64 = 3_000;
const SITES_MAX: usize = 4;
/// A drill's retention period is short, so that it soon deletes whatever it takes for its own.
const DRILL_RETENTION_MS: u64 = 1_000;

#[derive(Clone, Copy)]
enum Fault {
    Pause,
    Partition,
    /// A new leader is cut off from its peers while its requests to the store are delayed.
    DeposeNewLeader,
    Crash,
    CrashAll,
    Shutdown,
    TransferLeadership,
    TruncateWal,
    Outage,
    StallHost,
    StallListings,
    ClockJump,
    Clone,
    DestroyClone,
    LoseObject,
    DamageObject,
    LoseEverything,
}

/// Each family of faults, and the percentage of runs that enable it.
const FAMILIES: &[(u32, &[Fault])] = {
    use Fault::*;
    &[
        (60, &[Pause, Partition, DeposeNewLeader]),
        (60, &[Crash, CrashAll, Shutdown]),
        (50, &[TransferLeadership]),
        (60, &[Outage, StallHost, StallListings]),
        (25, &[TruncateWal]),
        (30, &[ClockJump]),
        (45, &[Clone, Clone, DestroyClone]),
        (25, &[LoseObject, DamageObject]),
        (8, &[LoseEverything]),
    ]
};

pub(super) struct Nemesis {
    random: Stream,
    /// The mean number of ticks between two writes. It changes over time, because an idle leader
    /// and a busy one take different paths through the writer.
    write_every: u64,
    faults: Vec<Fault>,
    schedule: Schedule,
    is_store_flaky: bool,
    skew_max_ms: u64,
    /// A fault that waits for the next election in a cluster: (site, the term before it).
    ambush: Option<(usize, u64)>,
}

impl Nemesis {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Stream::new(seed, Purpose::Faults, 0);
        let enabled = FAMILIES.iter().filter(|it| random.chance(it.0 * 10_000));
        Self {
            faults: enabled.flat_map(|it| it.1).copied().collect(),
            schedule: Schedule {
                snapshot_interval_ms: *random.pick(&[15_000, 20_000]),
                retention_ms: *random.pick(&[40_000, 60_000]),
            },
            is_store_flaky: random.chance(500_000),
            skew_max_ms: *random.pick(&[3_000, 3_600_000]),
            write_every: 10,
            ambush: None,
            random,
        }
    }

    pub(super) fn schedule(&self) -> Schedule {
        self.schedule
    }

    /// Sends client writes, and sometimes injects a fault.
    pub(super) fn tick(&mut self, world: &mut World) -> Checked {
        world.store.borrow_mut().is_flaky = self.is_store_flaky;
        self.write(world);
        self.depose_new_leader(world);
        if self.faults.is_empty() || self.random.below(FAULT_EVERY) != 0 {
            return Ok(());
        }
        let fault = *self.random.pick(&self.faults);
        let site = self.random.below(world.sites.len() as u64) as usize;
        let site = Some(site).filter(|it| world.sites[*it].is_alive);
        let site = site.unwrap_or(world.production());
        let any = self.random.below(MEMBERS as u64) as usize;
        let leader = world.sites[site].leader();
        let member = leader.filter(|_| self.random.below(3) != 0).unwrap_or(any);
        let duration_ms = self.random.below(DURATION_MAX_MS);
        if let Some(name) = self.inject(world, fault, (site, member), duration_ms)? {
            let host = world.sites[site].host(member);
            world.journal.count(name);
            world.log(format!("{name} ({host}, {duration_ms} ms)"));
        }
        Ok(())
    }

    fn write(&mut self, world: &mut World) {
        if self.random.below(300) == 0 {
            self.write_every = *self.random.pick(&[4, 40, u64::MAX]);
        }
        for site in world.sites.iter_mut().filter(|it| it.is_alive) {
            // In a busy cluster, a snapshot falls in the middle of a segment.
            let is_racing = site
                .leader_process()
                .is_some_and(|it| it.driver.is_taking_snapshot());
            let write_every = if is_racing && self.write_every != u64::MAX {
                2
            } else {
                self.write_every
            };
            if self.random.below(write_every) == 0 {
                site.propose(sample_write(&mut self.random, site.revision()));
            }
        }
    }

    /// Returns the name of the fault, or `None` if it does not apply.
    fn inject(
        &mut self,
        world: &mut World,
        fault: Fault,
        (number, member): (usize, usize),
        duration_ms: u64,
    ) -> Checked<Option<&'static str>> {
        let (now_ms, until_ms) = (world.now_ms, world.now_ms + duration_ms);
        let site = &mut world.sites[number];
        let name = match fault {
            Fault::Pause => {
                site.members[member].paused_until_ms = until_ms;
                "fault: pause"
            }
            Fault::Partition => {
                site.members[member].partitioned_until_ms = until_ms;
                "fault: partition"
            }
            Fault::Crash => {
                site.crash(member, now_ms + duration_ms / 4);
                "fault: power loss"
            }
            Fault::CrashAll => {
                (0..MEMBERS).for_each(|member| site.crash(member, now_ms + duration_ms / 4));
                "fault: power loss of all members"
            }
            Fault::Shutdown => {
                site.shut_down(member, now_ms + SHUTDOWN_TIMEOUT_MS);
                "fault: graceful restart"
            }
            Fault::TransferLeadership | Fault::DeposeNewLeader => {
                let term = site.elected_at_ms.keys().next_back().copied();
                let is_ambush = matches!(fault, Fault::DeposeNewLeader);
                self.ambush = is_ambush.then_some((number, term.unwrap_or(0)));
                site.cluster.request(member, Request::TransferLeader(None));
                "fault: leadership transfer"
            }
            Fault::TruncateWal => {
                site.truncate_wal(member);
                "fault: WAL unreadable"
            }
            Fault::Clone => return self.start_clone(world, number, member),
            Fault::DestroyClone if site.is_production => return Ok(None),
            Fault::DestroyClone => {
                site.destroy();
                return Ok(Some("fault: clone destroyed"));
            }
            Fault::ClockJump => {
                let skew_ms = self.random.below(2 * self.skew_max_ms + 1) as i64;
                site.members[member].clock_skew_ms = skew_ms - self.skew_max_ms as i64;
                world.skew_max_ms = self.skew_max_ms;
                return Ok(Some("fault: clock jump"));
            }
            _ => return Ok(self.inject_into_store(world, fault, (number, member), until_ms)),
        };
        world.has_disturbed_members = true;
        Ok(Some(name))
    }

    fn inject_into_store(
        &mut self,
        world: &World,
        fault: Fault,
        (site, member): (usize, usize),
        until_ms: u64,
    ) -> Option<&'static str> {
        let (host, store) = (
            world.sites[site].host(member),
            &mut *world.store.borrow_mut(),
        );
        let paths = store.paths("");
        Some(match fault {
            Fault::Outage => {
                store.outage_until_ms = until_ms;
                "fault: store outage"
            }
            Fault::StallHost => {
                store.stalled_until_ms.insert(host, until_ms);
                "fault: requests delayed"
            }
            Fault::StallListings => {
                store.listings_stalled_until_ms = until_ms;
                "fault: listings delayed"
            }
            _ if paths.is_empty() => return None,
            Fault::LoseObject => {
                store.lose(self.random.pick(&paths).as_str());
                "fault: object lost"
            }
            Fault::DamageObject => {
                store.damage(self.random.pick(&paths).as_str());
                "fault: object damaged"
            }
            _ => {
                paths.iter().for_each(|path| store.lose(path));
                "fault: store emptied"
            }
        })
    }

    /// Cuts off the leader that `ambush` waits for, at a random step of its search for a timeline.
    fn depose_new_leader(&mut self, world: &mut World) {
        let Some((number, term)) = self.ambush else {
            return;
        };
        let site = &mut world.sites[number];
        let is_elected = site.elected_at_ms.range(term + 1..).next().is_some();
        let leader = site.leader().filter(|_| is_elected);
        let Some(leader) = leader.filter(|_| self.random.below(3) == 0) else {
            return;
        };
        self.ambush = None;
        let (host, duration_ms) = (site.host(leader), self.random.below(DURATION_MAX_MS));
        // A paused leader does not notice that it has lost its quorum, as a partitioned one does.
        match self.random.below(2) {
            0 => site.members[leader].paused_until_ms = world.now_ms + duration_ms,
            _ => site.members[leader].partitioned_until_ms = world.now_ms + duration_ms,
        }
        let until_ms = world.now_ms + duration_ms / 2;
        (world.store.borrow_mut().stalled_until_ms).insert(host, until_ms);
        world.journal.count("fault: new leader cut off");
        world.log(format!(
            "fault: new leader cut off ({host}, {duration_ms} ms)"
        ));
    }

    fn start_clone(
        &mut self,
        world: &mut World,
        source: usize,
        member: usize,
    ) -> Checked<Option<&'static str>> {
        if world.sites.len() == SITES_MAX {
            return Ok(None);
        }
        let (production, mut schedule) = (world.production(), self.schedule);
        let replaces_production = self.random.below(3) == 0;
        let (name, is_started) = match self.random.below(4) {
            0 => ("fault: data copied", clones::copy(world, source, None)),
            1 => (
                "fault: new cluster forced on a copy",
                clones::copy(world, source, Some(member)),
            ),
            _ => {
                if !replaces_production {
                    schedule.retention_ms = DRILL_RETENTION_MS;
                }
                ("fault: backup restored", clones::restore(world, schedule)?)
            }
        };
        let clone = world.sites.len() - 1;
        // A copy of a drill keeps the drill's retention period, so it cannot become production.
        let is_drill = world.sites[clone].schedule.retention_ms == DRILL_RETENTION_MS;
        if is_started && replaces_production && !is_drill {
            world.sites[production].destroy();
            world.sites[clone].is_production = true;
            world.log(format!("c{} replaces c{}", clone + 1, production + 1));
        }
        Ok(is_started.then_some(name))
    }
}

/// Ends all faults, and does what the alerts and `backup verify` tell an operator to do.
pub(super) fn heal(world: &mut World) {
    world.log("all faults heal".to_owned());
    let production = world.production();
    for (number, site) in world.sites.iter_mut().enumerate() {
        if number != production {
            site.destroy();
        }
    }
    let (site, store) = (&mut world.sites[production], &mut *world.store.borrow_mut());
    for number in 0..MEMBERS {
        let member = &mut site.members[number];
        (member.paused_until_ms, member.partitioned_until_ms) = (0, 0);
        (member.down_until_ms, member.clock_skew_ms) = (0, 0);
    }
    (store.is_flaky, store.outage_until_ms) = (false, 0);
    store.stalled_until_ms.clear();
    store.listings_stalled_until_ms = 0;
    store.objects.retain(|_, object| !object.is_damaged);
}
