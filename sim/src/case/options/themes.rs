//! Adds rare situations to random runs.
//!
//! Independent random choices seldom produce a situation that needs several of them to agree. A
//! snapshot install, for example, needs small WAL segments, frequent checkpoints, many writes and a
//! follower that stays away for a while. A *theme* makes those choices together and leaves all
//! others random. Themes are chosen independently, so any of them can meet in one run.
//!
//! A run can also inject faults right after an event. It then includes the theme that makes the
//! event likely.

use std::time::Duration;

use quorate_core::decisions::policy::Policies;

use super::{MILLISECOND, Options, SECOND, availability};
use crate::case::load::{self, Group, SessionWork, WatchWork, Work};
use crate::case::plan::{
    Action, Direction, Extent, FOREVER_NS, Fault, Shape, Target, Trigger, VOTERS_MAX,
};
use crate::runtime::random::{Purpose, Stream};

type Theme = fn(&mut Options, &mut Stream);

/// Each theme, with the fraction of runs that include it in parts per million.
const THEMES: &[(Theme, u32)] = &[
    (lagging_follower, 70_000),
    (resizes, 130_000),
    (compactions, 80_000),
    (expiring_leases, 50_000),
    (large_values, 30_000),
    (quorum_loss, 30_000),
    (returning_leader, 30_000),
];

/// The fraction of runs with event-triggered faults, in parts per million.
const EVENT_FAULTS_PPM: u32 = 350_000;
/// Most runs slow their clients down until operations times members is at most this number. A few
/// busy runs would otherwise take most of the CPU time.
const WORK_MAX: u64 = 2_500;
/// The fraction of runs without that limit, which build long histories, in parts per million.
const HEAVY_RUN_PPM: u32 = 150_000;
/// The fraction of runs with bursts of writes, in parts per million.
const BURSTS_PPM: u32 = 12_000;
/// The fraction of runs that last for minutes, in parts per million.
const LONG_RUN_PPM: u32 = 20_000;
/// The fraction of runs with automatic membership management, in parts per million.
const POLICIES_PPM: u32 = 120_000;

/// The events that trigger faults: the coverage point, the latest occurrence that a fault waits
/// for, and the theme that makes the event likely.
const EVENTS: &[(&str, u64, Theme)] = &[
    ("snapshot.sent", 1, lagging_follower),
    ("snapshot.received", 1, lagging_follower),
    ("snapshot.installed", 1, lagging_follower),
    ("checkpoint.started", 8, checkpoints),
    ("checkpoint.written", 8, checkpoints),
    ("wal.purged", 4, checkpoints),
    ("compaction.done", 6, compactions),
    ("lease.granted", 6, expiring_leases),
    ("lease.expired", 4, expiring_leases),
    ("members.changed", 3, resizes),
    ("auth.changed", 12, auth),
    ("quota.alarm", 1, quota),
    ("leader.elected", 3, deposed_leader),
    ("log.overwritten", 1, deposed_leader),
    ("member.restarted", 2, restart),
];

/// The kinds of fault that an event can trigger. Restarts come up most often, because they expose
/// any state that the event left only in memory.
pub(super) const REACTIONS: &[&str] = &[
    "crash",
    "crash",
    "power-loss",
    "power-loss",
    "power-loss-all",
    "power-loss-all",
    "rolling-restart",
    "fuse",
    "fuse",
    "slow-disk",
    "failed-sync",
    "stalled-disk",
    "rot",
    "pause",
    "partition",
    "partition",
    "transfer",
];

/// The kinds of fault that suit every run, but that only the core simulator can inject.
pub(super) const ENGINE_KINDS: &[&str] = &[
    "cpu-throttle",
    "cut-link",
    "false-suspicion",
    "other-flags",
    "retry-storm",
];

impl Options {
    /// Adds the themes and event-triggered faults that `seed` selects.
    pub(super) fn add_themes(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 2);
        for (theme, ppm) in THEMES {
            if stream.chance(*ppm) {
                theme(self, stream);
            }
        }
        if stream.chance(EVENT_FAULTS_PPM) {
            let (event, occurrence_max, theme) = *stream.pick(EVENTS);
            theme(self, stream);
            self.react_to(event, occurrence_max, stream);
            // Also react to an event that this run may reach by chance.
            let (event, occurrence_max, _) = *stream.pick(EVENTS);
            self.react_to(event, occurrence_max, stream);
        }
        if !stream.chance(HEAVY_RUN_PPM) {
            let work = self.load.operations_in(self.safety_ns) * self.members;
            self.load.slow_down(work.div_ceil(WORK_MAX).max(1));
        }
        if stream.chance(LONG_RUN_PPM) {
            long_run(self, stream);
        } else if stream.chance(BURSTS_PPM) && self.quota_room_bytes.is_none() {
            bursts(self);
        }
    }

    /// Adds the themes that the other test tiers do not use.
    pub(super) fn add_engine_themes(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 32);
        let themes: [(Theme, u32); 5] = [
            (engine_faults, 400_000),
            (super::repair::damaged_values, 20_000),
            (availability::late_proposals, 70_000),
            (availability::old_peers, 200_000),
            (interrupted_install, 40_000),
        ];
        for (theme, ppm) in themes {
            if stream.chance(ppm) {
                theme(self, stream);
            }
        }
    }

    /// Returns the policies for `seed`, and adds faults that make them act.
    pub(super) fn add_policies(&mut self, seed: u64) -> Policies {
        let stream = &mut Stream::new(seed, Purpose::Plan, 3);
        if self.members == 1 || self.alters_data() || !stream.chance(POLICIES_PPM) {
            return Policies::default();
        }
        let (tick, election) = (self.tick, self.election());
        let enabled = stream.between(1, 7);
        let mut policies = Policies::default();
        if enabled & 1 != 0 {
            policies.promote_learners_after = *stream.pick(&[tick, election, 4 * election]);
            resizes(self, stream);
        }
        if enabled & 2 != 0 {
            policies.replace_members_after = *stream.pick(&[tick, 4 * election, 8 * election]);
            self.last_at_least(16);
            // The outage is shorter than the threshold in some runs, and longer in others.
            let kind = stream.pick(&[Action::LostDisk, Action::LostDisk, Action::Crash, ISOLATE]);
            let length_ns = stream.between(2, 12) * self.election_ns();
            self.add_early_fault(kind.clone(), Target::Any, length_ns, stream);
        }
        if enabled & 4 != 0 {
            policies.leave_slow_disk_after = *stream.pick(&[tick, 3 * tick, election]);
            // A leader makes no automatic transfer during its first 30 election timeouts.
            let from_ns = stream.between(25, 36) * self.election_ns();
            let kind = stream.pick(&[Action::StalledDisk, Action::SlowDisk(100)]);
            let length_ns = stream.between(1, 8) * self.election_ns();
            self.add_fault(
                kind.clone(),
                Target::Leader,
                Trigger::At(from_ns),
                length_ns,
            );
            self.last_at_least(42);
        }
        policies
    }

    /// Returns whether the plan adds or removes members other than by replacing them.
    pub(crate) fn has_resizes(&self) -> bool {
        self.plan.iter().any(|fault| fault.resizes_to().is_some())
    }

    pub(super) fn alters_data(&self) -> bool {
        let mut faults = self.plan.iter();
        faults.any(|fault| matches!(fault.action, Action::Alter(_)))
    }

    pub(super) fn election_ns(&self) -> u64 {
        self.election().as_nanos() as u64
    }

    /// Makes the workload last for at least this many election timeouts. The clients slow down by
    /// the same factor, so that the run does not get much more expensive.
    pub(super) fn last_at_least(&mut self, elections: u64) {
        let safety_ns = self.safety_ns.max(elections * self.election_ns());
        self.load.slow_down(safety_ns / self.safety_ns);
        self.safety_ns = safety_ns;
    }

    pub(super) fn set_heartbeat(&mut self, tick: Duration, election_ticks: u32) {
        self.tick = tick;
        self.election_ticks = election_ticks;
        self.request_timeout = Duration::from_secs(2) + 2 * self.election();
    }

    /// Spreads the workload and the faults over `safety_ns`.
    pub(super) fn stretch(&mut self, safety_ns: u64) {
        let factor = safety_ns / self.safety_ns;
        self.safety_ns = safety_ns;
        let comparisons = &mut self.comparisons;
        comparisons.everything *= factor.min(15) as u32;
        comparisons.compactions = comparisons
            .compactions
            .map(|interval| interval * factor.min(15) as u32);
        self.load.slow_down(factor);
        for fault in &mut self.plan {
            if let Trigger::At(from_ns) = &mut fault.from {
                *from_ns *= factor;
                // A disk operation that a stall has delayed cannot be recalled, so end the stall in time.
                if let Trigger::At(length_ns) = &mut fault.until {
                    *length_ns = (*length_ns * factor).min(safety_ns.saturating_sub(*from_ns));
                }
            }
            if let Action::Flap(.., period_ns) = &mut fault.action {
                *period_ns = (*period_ns).max(10 * MILLISECOND) * factor;
            }
        }
    }

    fn react_to(&mut self, event: &str, occurrence_max: u64, stream: &mut Stream) {
        for _ in 0..stream.between(1, 2) {
            let after = Trigger::after(event, stream.between(1, occurrence_max), FOREVER_NS);
            let length_ns = stream.with_tail(self.election_ns());
            let name = *stream.pick(REACTIONS);
            let kind = Action::sample(stream, name, self.members, length_ns);
            let target = match kind == Action::Transfer || stream.chance(200_000) {
                true => Target::Leader,
                false => Target::Any,
            };
            self.add_fault(kind, target, after, length_ns);
        }
    }

    pub(super) fn add_fault(
        &mut self,
        action: Action,
        target: Target,
        from: Trigger,
        length_ns: u64,
    ) {
        let id = format!("{}-{}", action.name(), self.plan.len());
        let until = Trigger::At(length_ns);
        self.plan.push(Fault {
            id,
            action,
            target,
            extent: Extent::Target,
            hits_clients: false,
            from,
            until,
        });
    }

    pub(super) fn add_setting(&mut self, setting: Action) {
        self.add_fault(setting, Target::Any, Trigger::At(0), 0);
    }

    /// Adds a fault that starts soon after the first election, which leaves time for its effects.
    fn add_early_fault(
        &mut self,
        kind: Action,
        target: Target,
        length_ns: u64,
        stream: &mut Stream,
    ) {
        let from_ns = 2 * self.election_ns() + stream.below(self.safety_ns / 6);
        self.add_fault(kind, target, Trigger::At(from_ns), length_ns);
    }

    /// Adds one client that performs about `operations` operations in the run.
    pub(super) fn add_client(&mut self, work: Work, value_bytes_max: u64, operations: u64) {
        self.load.groups.push(Group {
            keys: self.load.groups[0].keys,
            value_bytes_max,
            think_ns: self.safety_ns / operations,
            ..Group::of(work)
        });
    }
}

pub(super) const ISOLATE: Action = Action::Partition(Shape::Isolate, Direction::Both);

/// Members write checkpoints and purge their WALs often.
pub(super) fn checkpoints(options: &mut Options, stream: &mut Stream) {
    options.storage.checkpoint_bytes_min = *stream.pick(&[500, 2_000]);
    options.storage.segment_bytes = 4_096;
    options.add_client(Work::Put, 2_000, 60);
    options.add_client(Work::Checkpoint, 8, 30);
}

/// A follower falls so far behind that it needs a snapshot.
fn lagging_follower(options: &mut Options, stream: &mut Stream) {
    options.members = options.members.max(3);
    options.last_at_least(12);
    checkpoints(options, stream);
    options.storage.log_bytes_in_memory_max = 0;
    // Clients avoid the follower, so that they keep writing while it is away.
    for group in options.load.groups.iter_mut().rev().take(2) {
        group.target = load::Target::Leader;
    }
    // Held messages would let the follower catch up without a snapshot.
    options.network.hold = false;
    let kind = stream.pick(&[ISOLATE, ISOLATE, Action::Crash]).clone();
    options.add_early_fault(kind, Target::Follower, options.safety_ns / 3, stream);
    // With a slow disk, the follower is still installing one snapshot when the next one arrives.
    if stream.chance(400_000) {
        let outage = options.plan.len() - 1;
        let from = Trigger::At(options.plan[outage].from.latest_ns() + options.safety_ns * 2 / 5);
        let kind = Action::SlowDisk(*stream.pick(&[30, 300]));
        options.add_fault(kind, Target::SameAs(outage), from, options.safety_ns / 3);
    }
}

/// A follower loses power while it installs a snapshot, and the sender stays down. The third member
/// has just lost power too, so it may not know that the snapshot's entries are committed.
fn interrupted_install(options: &mut Options, stream: &mut Stream) {
    if options.members != 3 {
        return;
    }
    options.last_at_least(40);
    checkpoints(options, stream);
    options.storage.log_bytes_in_memory_max = 0;
    options.network.hold = false;
    options.add_client(Work::Put, 700, 400);
    options.add_client(Work::Checkpoint, 8, 400);
    for group in options.load.groups.iter_mut().rev().take(2) {
        group.target = load::Target::Leader;
    }

    let election_ns = options.election_ns();
    let outage = options.plan.len();
    options.add_early_fault(ISOLATE, Target::Follower, 8 * election_ns, stream);
    let returns_ns = options.plan[outage].from.latest_ns() + 8 * election_ns;
    let just_before = Trigger::At(returns_ns - election_ns / 3);
    let third = Target::NotSameAs(outage);
    options.add_fault(Action::PowerLoss, third, just_before, 2 * election_ns);

    let install = || Trigger::after("snapshot.installed", 1, FOREVER_NS);
    options.add_fault(Action::PowerLoss, Target::Any, install(), election_ns);
    options.add_fault(Action::Crash, Target::Leader, install(), options.safety_ns);
}

/// The faults that the other test tiers lack occur at random times.
fn engine_faults(options: &mut Options, stream: &mut Stream) {
    for _ in 0..stream.between(1, 3) {
        let name = *stream.pick(ENGINE_KINDS);
        let length_ns = options.safety_ns >> stream.pick(&[0, 0, 2, 4]);
        let action = Action::sample(stream, name, options.members, options.election_ns());
        let target = stream
            .pick(&[Target::Any, Target::Any, Target::Leader])
            .clone();
        let from = Trigger::At(stream.below(options.safety_ns));
        options.add_fault(action, target, from, length_ns);
    }
}

/// Leadership moves several times within one TTL, so it often returns to a former leader.
fn returning_leader(options: &mut Options, stream: &mut Stream) {
    let session = SessionWork {
        ttl_max: 8,
        ..SessionWork::DEFAULT
    };
    options.add_client(Work::Lease(session), 8, 60);
    let mut from_ns = 2 * options.election_ns() + stream.below(options.safety_ns / 3);
    for _ in 0..5 {
        options.add_fault(Action::Transfer, Target::Leader, Trigger::At(from_ns), 0);
        from_ns += stream.between(0, options.safety_ns / 6);
    }
}

/// Thousands of keys are written while a watcher reads slowly, which fills the core's batches and
/// queues at their production sizes.
fn bursts(options: &mut Options) {
    options.add_client(Work::Bulk, 8, 60);
    options.load.groups.push(Group {
        think_ns: options.safety_ns / 4,
        ..Group::of(Work::Watch(WatchWork {
            watches_max: 4,
            ..WatchWork::DEFAULT
        }))
    });
}

/// The cluster grows or shrinks one to three times.
fn resizes(options: &mut Options, stream: &mut Stream) {
    // Corruption checks blame the minority, which is not well defined while the voters change.
    if options.alters_data() {
        return;
    }
    options.last_at_least(16);
    for _ in 0..stream.between(1, 3) {
        let voters = *stream.pick(&[1, 1, 2, 2, 3, 3, 4, 4, 5, 6, VOTERS_MAX]);
        let from = Trigger::At(stream.between(options.election_ns(), options.safety_ns * 2 / 3));
        let target = stream.pick(&[Target::Any, Target::Leader]).clone();
        options.add_fault(Action::Resize { voters }, target, from, 0);
    }
}

/// Compactions follow close behind the writes, while keys are deleted and watched.
fn compactions(options: &mut Options, stream: &mut Stream) {
    let behind_max = *stream.pick(&[2, 2, 10]);
    options.add_client(Work::Compaction { behind_max }, 8, 30);
    options.add_client(Work::Delete, 8, 40);
    let watch = WatchWork {
        watches_max: 4,
        restless_ppm: 300_000,
        ..WatchWork::DEFAULT
    };
    options.load.groups.push(Group {
        think_ns: *stream.pick(&[20, 500]) * MILLISECOND,
        ..Group::of(Work::Watch(watch))
    });
    options.storage.checkpoint_bytes_min = *stream.pick(&[500, 2_000, 20_000]);
}

/// Leases with attached keys expire while the workload runs, in some runs many at once.
fn expiring_leases(options: &mut Options, stream: &mut Stream) {
    // The minimum TTL is 1.5 election timeouts, rounded up to whole seconds.
    options.safety_ns = options.safety_ns.max(4 * SECOND);
    let session = SessionWork {
        ttl_max: 1,
        silent_ppm: 600_000,
        ..SessionWork::DEFAULT
    };
    options.add_client(Work::Lease(session), 8, 60);
    let grants = Work::Mixed {
        compaction_ppm: 0,
        lease_ppm: 700_000,
        lease_ttl_max: 1,
    };
    options.add_client(grants, 8, *stream.pick(&[40, 200]));
}

/// Some values exceed the 32 KiB above which the store gives a record its own allocation.
fn large_values(options: &mut Options, _: &mut Stream) {
    options.add_client(Work::Put, 48_000, 16);
}

/// The recovery from a quorum loss is tested on copies of the disks.
fn quorum_loss(options: &mut Options, stream: &mut Stream) {
    let from_ns = stream.between(options.safety_ns / 3, options.safety_ns - 1);
    options.add_fault(Action::LoseQuorum, Target::Any, Trigger::At(from_ns), 0);
}

fn auth(options: &mut Options, stream: &mut Stream) {
    options.add_client(stream.pick(&[Work::Auth, Work::Login]).clone(), 64, 120);
}

fn quota(options: &mut Options, stream: &mut Stream) {
    options.quota_room_bytes = Some(*stream.pick(&[10_000, 16_000]));
    options.add_client(Work::Put, 700, 80);
}

/// The leader is cut off for long enough that the other members can elect a new leader. Clients
/// keep sending requests to the isolated leader.
pub(super) fn deposed_leader(options: &mut Options, stream: &mut Stream) {
    let from_ns = stream.between(options.safety_ns / 4, options.safety_ns * 3 / 4);
    let length_ns = stream.between(2, 5) * options.election_ns();
    let direction = *stream.pick(&[Direction::Both, Direction::Both, Direction::Out]);
    let kind = Action::Partition(Shape::Isolate, direction);
    options.add_fault(kind, Target::Leader, Trigger::At(from_ns), length_ns);
}

fn restart(options: &mut Options, stream: &mut Stream) {
    let kind = stream.pick(&[Action::Crash, Action::PowerLoss]).clone();
    options.add_early_fault(kind, Target::Any, options.restart_ns, stream);
}

/// Stretches the run to 12 minutes, to reach the timers that no setting shortens: lease checkpoints
/// (5 minutes), and the maximum checkpoint age and the WAL retention after a snapshot (30 s each).
fn long_run(options: &mut Options, stream: &mut Stream) {
    // The operator would need too many polls to manage a quota for that long.
    if options.quota_room_bytes.is_some() {
        return;
    }
    options.stretch(720 * SECOND);
    options.set_heartbeat(Duration::from_secs(1), 5);
    let leases = Work::Mixed {
        compaction_ppm: 0,
        lease_ppm: 400_000,
        lease_ttl_max: 600,
    };
    options.add_client(leases, 64, 100);
    options.react_to("lease.checkpointed", 2, stream);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::case::options::Case;

    #[test]
    fn random_cases_use_every_size_event_and_policy() {
        let cases: Vec<_> = (0..2000).map(Case::sample).collect();
        let faults = || cases.iter().flat_map(|case| &case.options.plan);
        let all_sizes: BTreeSet<_> = (1..=VOTERS_MAX).collect();
        let initial: BTreeSet<_> = cases.iter().map(|case| case.options.members).collect();
        let resized: BTreeSet<_> = faults().filter_map(Fault::resizes_to).collect();
        assert_eq!((&initial, &resized), (&all_sizes, &all_sizes));

        let events = faults().filter_map(|fault| match fault.from {
            Trigger::Event { point, .. } => Some(point.name),
            _ => None,
        });
        let events: BTreeSet<_> = events.collect();
        let mut expected = EVENTS
            .iter()
            .map(|it| it.0)
            .chain(["lease.checkpointed", "rejoin.joined"]);
        assert!(expected.all(|it| events.contains(it)), "{events:?}");

        let enabled = |case: &Case| {
            let it = case.policies;
            let (promote, replace) = (it.promote_learners_after, it.replace_members_after);
            [promote, replace, it.leave_slow_disk_after].map(|after| after.is_zero())
        };
        assert_eq!(cases.iter().map(enabled).collect::<BTreeSet<_>>().len(), 8);
    }
}
