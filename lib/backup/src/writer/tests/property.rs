//! Property test with random fault injection. A restore must either fail, or produce the state that
//! was acknowledged to clients. It must never succeed with wrong data.
//!
//! Set `BACKUP_SEEDS=FIRST..END` to run other seeds.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::world::{State, TICK_MS, World};
use crate::timestamps::PRECISION;
use crate::writer::Notice;
use crate::{Moment, RestoreError, RestorePoint};

const RETENTION: Duration = Duration::from_secs(60);
const FAULTY_SECONDS: i64 = 180;

/// The length of the final phase of each simulation, in which no new faults start. The phase is
/// long enough for the longest fault to end, and for a leader to then repair the backup.
const QUIET_SECONDS: i64 = 110;

/// Seeds that reach these rare cases:
///
/// - A deposed leader deletes expired objects.
/// - Log segments in the backup overlap.
/// - A clone of the cluster appends to the original cluster's backup directory while the original
///   is still writing there.
/// - A clone does the same after the original has stopped writing there.
const REGRESSION_SEEDS: [u64; 7] = [140, 274, 1199, 1227, 1619, 1897, 3206];

struct Run {
    world: World,
    /// The index in `world.clusters` of the original cluster. Every other cluster is a clone that
    /// has the same cluster ID. The clones are destroyed before the test ends.
    production: usize,
    has_clones: bool,
    has_deletions: bool,
    /// The maximum clock skew, in milliseconds.
    skew_max: i64,
    /// The store states that a leader has reported as fully backed up. Each state is paired with
    /// the time of the latest such report.
    reported_durable: Vec<(State, i64)>,
    event_counts: BTreeMap<&'static str, u32>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed, RETENTION);
        world.is_flaky = world.random.one_in(2);
        Self {
            production: 0,
            has_clones: world.random.one_in(2),
            has_deletions: world.random.one_in(4),
            skew_max: [0, 0, 3_000, 3_600_000][world.random.below(4) as usize],
            reported_durable: Vec::new(),
            event_counts: BTreeMap::new(),
            world,
        }
    }

    fn count(&mut self, event: &'static str) {
        *self.event_counts.entry(event).or_default() += 1;
    }

    fn describe(&self) {
        let (now, skew) = (Moment(self.world.now), self.skew_max);
        eprintln!("at {now}, production is {}, skew {skew}", self.production);
        for (index, cluster) in self.world.clusters.iter().enumerate() {
            let notices = cluster.notices.iter();
            let notices = notices.filter(|it| !matches!(it, Notice::Failed(_) | Notice::Recovered));
            let notices: Vec<_> = notices.collect();
            eprintln!("cluster {index}, {:?}: {notices:?}", cluster.retention);
        }
        for it in self.world.inventory().timelines() {
            let (name, heartbeat) = (it.name(), Moment(it.heartbeat));
            eprintln!("{name}: of {}, alive until {heartbeat}", it.lineage);
        }
    }

    fn inject_fault(&mut self) {
        let world = &mut self.world;
        let cluster = world.random.below(world.clusters.len() as u64) as usize;
        let cluster = Some(cluster).filter(|it| world.clusters[*it].is_alive);
        let cluster = cluster.unwrap_or(self.production);
        let any = world.random.below(3) as usize;
        let leader = world.clusters[cluster].leader;
        let number = leader.filter(|_| !world.random.one_in(3)).unwrap_or(any);
        let (now, ms) = (world.now, world.random.below(20_000) as i64);
        let member = &mut world.clusters[cluster].members[number];
        let applied = member.applied;
        match world.random.below(14) {
            0 => member.paused_until = now + ms,
            1 => member.partitioned_until = now + ms,
            2 => (member.partitioned_until, member.delayed_until) = (now + ms, now + ms / 2),
            3 => world.crash(cluster, number, ms / 4),
            4 => (0..3).for_each(|member| world.crash(cluster, member, ms / 4)),
            5 => world.clusters[cluster].leader = None,
            6 => world.outage_until = now + ms,
            7 => member.purged = applied.saturating_sub(2),
            8 => {
                member.skew =
                    world.random.below(2 * self.skew_max as u64 + 1) as i64 - self.skew_max
            }
            9 | 10 if self.has_clones && world.clusters.len() < 4 => {
                let clone = if world.random.one_in(2) {
                    world.add_copy(cluster, applied)
                } else {
                    let state = world.clusters[cluster].state_at(applied);
                    world.add_restored(state, Duration::from_secs(1))
                };
                // Sometimes the clone replaces the production cluster, and switches to the
                // production retention period, `RETENTION`. A copy initially shares the backup of
                // its source cluster, so the two must have the same retention period. The
                // replacement is therefore skipped unless the source cluster also uses `RETENTION`.
                let is_drill = world.clusters[cluster].retention != RETENTION;
                if world.random.one_in(3) && !is_drill {
                    world.clusters[clone].retention = RETENTION;
                    world.destroy(std::mem::replace(&mut self.production, clone));
                }
            }
            11 if cluster != self.production => world.destroy(cluster),
            12 if self.has_deletions => {
                let at = world.random.below(world.objects.len() as u64 + 1) as usize;
                let path = world.objects.keys().nth(at).cloned();
                world.objects.retain(|it, _| Some(it) != path.as_ref());
            }
            13 if self.has_deletions && world.random.one_in(2) => world.objects.clear(),
            _ => {}
        }
    }

    fn record_durable_state(&mut self) {
        let cluster = &self.world.clusters[self.production];
        let Some(leader) = cluster.leader else { return };
        let state = cluster.state_at(cluster.members[leader].applied);
        let is_current = state == cluster.state();
        if is_current
            && cluster
                .writer()
                .is_some_and(|it| it.behind_since().is_none() && it.context.term.is_some())
        {
            self.reported_durable.retain(|it| it.0 != state);
            self.reported_durable.push((state, self.world.now));
        }
    }

    /// Checks two properties of the backup:
    ///
    /// - No timeline (a directory that holds one gapless Raft log) mixes entries from different
    ///   Raft logs.
    /// - A state that was reported as backed up stays restorable within the retention period.
    fn check_timelines(&mut self) {
        let (world, inventory) = (&self.world, self.world.inventory());
        let names = || inventory.timelines().iter().map(|it| Some(it.name()));
        for name in names() {
            if let Ok((state, _)) = world.restore(&inventory, RestorePoint::Newest, name) {
                let mut clusters = world.clusters.iter();
                assert!(
                    clusters.any(|it| it.had_state(state)),
                    "timeline {name:?} mixes entries from different logs"
                );
            }
        }
        let oldest = world.now - RETENTION.as_millis() as i64 + 2 * self.skew_max;
        let kept = self.reported_durable.iter().find(|it| it.1 > oldest);
        if let Some(&(state, _)) = kept.filter(|_| !self.has_deletions) {
            let restore =
                |name| world.restore(&inventory, RestorePoint::Revision(state.revision), name);
            let is_kept = names().any(|name| restore(name).is_ok_and(|it| it.0 == state));
            assert!(is_kept, "{state:?} was lost within the retention");
            self.count("kept");
        }
    }

    /// Runs three restores from the backup: to the newest state, to a past revision and to a past
    /// time. Checks that each successful restore returns the expected state.
    ///
    /// Call this only while the test has a single cluster, because the restores do not specify
    /// which cluster's Raft log to use.
    fn check_restores(&mut self) {
        let time = self.world.now - self.world.random.below(70_000) as i64;
        let (world, inventory) = (&self.world, self.world.inventory());
        let cluster = &world.clusters[0];
        if let (Ok((state, _)), Some(promised)) = (
            world.restore(&inventory, RestorePoint::Newest, None),
            self.reported_durable.last().filter(|_| !self.has_deletions),
        ) {
            assert!(state.revision >= promised.0.revision, "{state:?} is stale");
        }
        let at = |time| {
            let index = cluster.log.partition_point(|it| it.at <= time);
            cluster.state_at(index as u64)
        };
        let revision = RestorePoint::Revision(at(time).revision);
        if let Ok((state, _)) = world.restore(&inventory, revision, None) {
            assert_eq!(state, at(time));
        }
        let event = match world.restore(&inventory, RestorePoint::Moment(Moment(time)), None) {
            Ok((state, warnings)) => {
                let earliest = at(time - PRECISION.as_millis() as i64 - self.skew_max);
                let has_warned = warnings.iter().any(|it| it.contains("only until"));
                assert!(cluster.had_state(state));
                assert!(
                    state.revision <= at(time + self.skew_max).revision,
                    "{time}"
                );
                assert!(state.revision >= earliest.revision || has_warned, "{time}");
                "time restored"
            }
            Err(RestoreError::UnknownTime { .. }) => "unknown time",
            Err(RestoreError::ClockWentBack { .. }) => "clock went back",
            Err(_) => "other refusal",
        };
        self.count(event);
    }

    fn run(&mut self) {
        let mut write_every = 1;
        for tick in 0..FAULTY_SECONDS * 1000 / TICK_MS {
            if self.world.random.one_in(150) {
                write_every = [2, 20, u64::MAX][self.world.random.below(3) as usize];
            }
            if self.world.random.one_in(60) {
                self.inject_fault();
            }
            for cluster in 0..self.world.clusters.len() {
                let it = &self.world.clusters[cluster];
                let leader = it.leader.map(|leader| &it.members[leader]);
                if leader.is_some_and(|it| it.is_connected(self.world.now))
                    && self.world.random.one_in(write_every)
                {
                    self.world.write(cluster);
                }
            }
            self.world.tick();
            self.record_durable_state();
            if tick % 40 == 0 {
                self.check_timelines();
                if self.world.clusters.len() == 1 {
                    self.check_restores();
                }
            }
        }
        self.check_recovery();
    }

    /// Ends the faults, and checks that the backup recovers. The cluster's latest state must be
    /// restorable from the backup, unless the leader reports a conflict with another cluster's
    /// backup.
    fn check_recovery(&mut self) {
        let (world, production) = (&mut self.world, self.production);
        let clones = (0..world.clusters.len()).filter(|it| *it != production);
        clones.for_each(|clone| world.destroy(clone));
        world.is_flaky = false;
        world.run(QUIET_SECONDS);
        let cluster = &world.clusters[production];
        let writer = cluster.writer().unwrap();
        assert_eq!(writer.behind_since(), None);
        let is_undisturbed = !self.has_clones && !self.has_deletions && self.skew_max == 0;
        let is_missing = |it: &&Notice| matches!(it, Notice::Lost(why) if why.contains("missing"));
        let false_alarm = cluster
            .notices
            .iter()
            .find(is_missing)
            .filter(|_| is_undisturbed);
        assert_eq!(false_alarm, None);
        let event = match world.restored(RestorePoint::Newest) {
            Err(RestoreError::Rivals(..)) if writer.has_conflict() && !is_undisturbed => "rivals",
            restored => {
                assert_eq!(restored, Ok(cluster.state()));
                assert!(!writer.has_conflict());
                "recovered"
            }
        };
        let events = cluster.notices.iter().filter_map(|notice| match notice {
            Notice::Removed(_) => Some("removed"),
            Notice::Lost(_) => Some("lost"),
            Notice::Conflict(_) => Some("conflict"),
            _ => None,
        });
        let events: Vec<_> = events.chain([event]).collect();
        events.into_iter().for_each(|event| self.count(event));
    }
}

#[test]
fn a_restore_gives_what_was_acknowledged_or_fails() {
    let chosen = std::env::var("BACKUP_SEEDS").ok();
    let (first, end) = chosen
        .as_deref()
        .map_or(("0", "100"), |it| it.split_once("..").unwrap());
    let mut seen = BTreeMap::<_, u32>::new();
    let mut failed = Vec::new();
    let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
    for seed in seeds.chain(REGRESSION_SEEDS.into_iter().filter(|_| chosen.is_none())) {
        let mut run = Run::new(seed);
        if catch_unwind(AssertUnwindSafe(|| run.run())).is_err() {
            run.describe();
            eprintln!("reproduce with BACKUP_SEEDS={seed}..{}", seed + 1);
            failed.push(seed);
        }
        for (event, count) in run.event_counts {
            *seen.entry(event).or_default() += count;
        }
    }
    println!("{seen:?}");
    assert!(failed.is_empty(), "seeds {failed:?} failed");
    if chosen.is_none() {
        for event in ["kept", "removed", "lost", "conflict", "unknown time"] {
            assert!(seen.contains_key(event), "never seen: {event}");
        }
        assert!(seen["time restored"] > seen["other refusal"], "{seen:?}");
    }
}
