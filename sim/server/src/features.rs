//! The settings of a run that go beyond its [`Options`], and their choice from the seed.

use std::time::Duration;

use quorate_core::decisions::policy::Policies;
use quorate_sim::case::load::SessionWork;
use quorate_sim::case::plan::{
    Action, Direction, Extent, Fault, RotTarget, Shape, Target, Trigger,
};
use quorate_sim::runtime::random::{Purpose, Stream};

use crate::member::LinkQuality;
use crate::options::Options;

pub(crate) const ROOT_PASSWORD: &str = "secret";
/// The prefix of the noisy client's keys.
pub(crate) const NOISY_PREFIX: &str = "noisy/";
pub(crate) const SHORT_TOKEN_TTL: &str = "--auth-token-ttl=3";

const AMPLE_VOLUME_BYTES: u64 = 1 << 40;
const MILLISECOND: u64 = 1_000_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Features {
    /// The fault plan. It can hold faults that this tier cannot apply, which are skipped.
    pub(crate) plan: Vec<Fault>,
    /// Further flags of every member.
    pub(crate) flags: Vec<String>,
    pub(crate) policies: Policies,
    /// The seed of the batch sizes and thresholds, or zero for the production values.
    pub(crate) sizes: u64,
    pub(crate) auth: bool,
    pub(crate) auto_rejoin: bool,
    pub(crate) standby_learner: bool,
    /// The probability that a request to the backup target fails, if backups are enabled.
    pub(crate) backup_failure_ppm: Option<u32>,
    /// The mean interval between requested checkpoints.
    pub(crate) checkpoint_every: Option<Duration>,
    /// The mean interval between snapshot downloads.
    pub(crate) download_every: Option<Duration>,
    /// Whether clients check availability and the lease, lock and election services.
    pub(crate) probes: bool,
    /// Whether one client takes more than its share.
    pub(crate) noise: bool,
    /// Whether one client stops in the middle of its calls.
    pub(crate) stalled_client: bool,
    /// Whether stalled programs share a user and an address with a healthy one.
    pub(crate) stalled_neighbors: bool,
    pub(crate) quota_bytes: Option<u64>,
    /// The quota of [`NOISY_PREFIX`].
    pub(crate) prefix_quota_bytes: Option<u64>,
    /// The size of each volume, or `None` if the file system does not report its free space.
    pub(crate) volume_bytes: Option<u64>,
    pub(crate) applications: Vec<(Library, Route)>,
    /// The probability that a member starts without Quorate's extensions to Raft.
    pub(crate) legacy_ppm: u32,
    /// After a `reset` fault, the probability per tick that a connection is reset again.
    pub(crate) repeated_reset_ppm: u32,
    /// A member that its peers' messages reach later than its clients' requests do.
    pub(crate) distant_member: Option<usize>,
    pub(crate) link: LinkQuality,
    pub(crate) sync_stall_ppm: u32,
    /// The probability that a thread is preempted before it processes a batch.
    pub(crate) preemption_ppm: u32,
    pub(crate) transfer_failure_ppm: u32,
    /// The probability that a sync of an unfinished checkpoint or snapshot fails.
    pub(crate) checkpoint_failure_ppm: u32,
    /// Whether a member's old peer URL stops working once all members know the new one.
    pub(crate) closes_old_urls: bool,
    /// The positions of the planned faults that are left out.
    pub(crate) omitted_faults: Vec<usize>,
}

/// The client library of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    Go,
    Rust,
}

/// The endpoints of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    All,
    Member(usize),
    Proxy,
}

impl Features {
    /// Chooses the settings that no scenario can specify.
    pub(crate) fn background(seed: u64) -> Self {
        let rng = &mut Stream::new(seed, Purpose::Options, u64::MAX - 1);
        Self {
            sizes: if rng.chance(700_000) {
                rng.next_u64()
            } else {
                0
            },
            preemption_ppm: *rng.pick(&[0, 50_000, 400_000]),
            flags: vec![format!("--scrub-interval={}", rng.pick(&["2s", "10m"]))],
            ..Self::default()
        }
    }

    /// Returns whether the environment is fast and reliable enough for deadlines to apply.
    pub(crate) fn is_timely(&self, options: &Options) -> bool {
        // The deadlines do not grow with the election timeout.
        let limit = options.election().min(Duration::from_secs(1)) / 10;
        self.link == LinkQuality::default() && options.delay.1.max(options.sync) <= limit
    }

    pub(crate) fn has_small_volumes(&self) -> bool {
        self.volume_bytes.is_some_and(|it| it < AMPLE_VOLUME_BYTES)
    }

    /// Returns the number of machines that members can run on.
    pub(crate) fn machines(&self, options: &Options) -> usize {
        let largest = self.plan.iter().filter_map(Fault::resizes_to).max();
        let needs_spare = !self.auto_rejoin && self.plan.iter().any(replaces);
        options.members.max(largest.unwrap_or(0) as usize)
            + usize::from(needs_spare)
            + usize::from(self.standby_learner)
    }
}

/// Returns whether `fault` can remove a member from the cluster.
fn replaces(fault: &Fault) -> bool {
    matches!(
        fault.action,
        Action::LostDisk | Action::ReplaceMember | Action::Resize { .. }
    )
}

/// Generates a random run. Some seeds keep the fault plan of `quorate-sim`.
pub(crate) fn sample(seed: u64) -> (Options, Features) {
    let (mut options, plan) = Options::sample_with_plan(seed);
    let mut features = Features {
        plan,
        ..Features::background(seed)
    };
    let rng = &mut Stream::new(seed, Purpose::Options, u64::MAX - 2);
    let every = |rng: &mut Stream, ppm| {
        rng.chance(ppm)
            .then(|| Duration::from_millis(rng.between(500, 3_000)))
    };
    features.probes = true;
    features.auth = rng.chance(300_000);
    features.backup_failure_ppm = rng.chance(400_000).then(|| *rng.pick(&[0, 100_000]));
    features.checkpoint_every = every(rng, 500_000);
    features.download_every = every(rng, 200_000);
    features.transfer_failure_ppm = *rng.pick(&[0, 600_000]);
    for flag in [
        SHORT_TOKEN_TTL,
        "--corrupt-check-time=2s",
        "--feature-gates=InitialCorruptCheck=true",
        "--initial-election-tick-advance=false",
    ] {
        features
            .flags
            .extend(rng.chance(250_000).then(|| flag.to_owned()));
    }
    let session = SessionWork {
        ttl_max: 3,
        hold_ns: 400 * MILLISECOND,
        silent_ppm: 150_000,
    };
    options.crowd.holders = vec![session; *rng.pick(&[0, 0, 2, 3])];
    options.crowd.watchers.fill(None);
    // A run's cost grows with its requests, and the bursts around faults provide the concurrency.
    let think_min = Duration::from_millis(20) * options.crowd.callers.len() as u32;
    for caller in &mut options.crowd.callers {
        caller.think = caller.think.max(think_min);
    }
    if rng.chance(600_000) {
        shorten_wal(rng, &mut options);
    }
    // A longer run of short faults would mostly add heartbeats.
    options.safety = options
        .safety
        .min(300 * options.heartbeat)
        .min(Duration::from_secs(12));
    // Every short range of seeds has each kind of plan.
    match seed % 3 {
        1 => plan_outages(rng, &mut options, &mut features),
        2 => plan_churn(rng, &mut options, &mut features),
        _ => {}
    }
    // Rejoins are too rare for chance to combine them with authentication.
    features.auth |= features.auto_rejoin && seed.is_multiple_of(2);
    features.noise = rng.chance(300_000);
    add_production_conditions(rng, &options, &mut features);
    add_limits(rng, &mut options, &mut features);
    (options, features)
}

fn add_limits(rng: &mut Stream, options: &mut Options, features: &mut Features) {
    if features.noise && rng.chance(600_000) {
        let bytes = *features
            .prefix_quota_bytes
            .insert(rng.between(6_000, 20_000));
        features
            .flags
            .push(format!("--prefix-quota-bytes={NOISY_PREFIX}={bytes}"));
    }
    features.stalled_neighbors = !features.stalled_client && rng.chance(400_000);
    features.volume_bytes = rng.chance(600_000).then_some(AMPLE_VOLUME_BYTES);
    match rng.below(7) {
        0 => {
            let bytes = *features.quota_bytes.insert(rng.between(56, 100) << 10);
            features
                .flags
                .push(format!("--quota-backend-bytes={bytes}"));
        }
        1 => {
            features.volume_bytes = Some(rng.between(220, 400) << 10);
            shorten_wal(rng, options);
            // Only the disk plan then starts checkpoints.
            options.tuning.checkpoint_bytes_min = *rng.pick(&[2 << 10, 1 << 20]);
        }
        _ => return,
    }
    options.crowd.value_bytes_max = 4096;
}

fn add_production_conditions(rng: &mut Stream, options: &Options, features: &mut Features) {
    features.stalled_client = rng.chance(300_000);
    features.legacy_ppm = *rng.pick(&[0, 0, 0, 500_000]);
    features.repeated_reset_ppm = *rng.pick(&[0, 100_000, 300_000]);
    // A client of a removed member would never receive its last events.
    let member = match features.plan.iter().any(replaces) {
        true => Route::All,
        false => Route::Member(rng.below(options.members as u64) as usize),
    };
    features.applications = vec![
        (Library::Go, Route::All),
        (Library::Rust, Route::All),
        (
            *rng.pick(&[Library::Go, Library::Rust]),
            *rng.pick(&[member, Route::Proxy]),
        ),
    ];
    if rng.chance(300_000) {
        plan_low_memory(rng, features);
    }
    if rng.chance(400_000) {
        features.distant_member = Some(rng.below(options.members as u64) as usize);
    }
}

/// Makes a member short of memory around the start of another fault.
fn plan_low_memory(rng: &mut Stream, features: &mut Features) {
    let other = rng.below(features.plan.len().max(1) as u64) as usize;
    if let Some(Fault {
        extent: Extent::Target,
        hits_clients: false,
        from: Trigger::At(at_ns),
        target,
        ..
    }) = features.plan.get(other).cloned()
    {
        let action = Action::LowMemory {
            level: rng.between(1, 3),
        };
        let at_ms = (at_ns / MILLISECOND).saturating_sub(rng.below(2_500));
        add_fault(features, action, target, at_ms, rng.between(1_500, 4_000));
    }
}

/// Makes lagging followers need snapshots.
fn shorten_wal(rng: &mut Stream, options: &mut Options) {
    options.tuning.segment_bytes = *rng.pick(&[4 << 10, 16 << 10]);
    options.tuning.checkpoint_bytes_min = 2 << 10;
    options.tuning.log_bytes_in_memory_max = *rng.pick(&[1, 1 << 10]);
    options.crowd.value_bytes_max = options.crowd.value_bytes_max.min(4096);
}

/// Cuts a member off from its peers. Unlike a dead member, it still receives its clients' calls.
fn isolation(rng: &mut Stream) -> Action {
    let direction = *rng.pick(&[Direction::Both, Direction::In, Direction::Out]);
    Action::Partition(Shape::Isolate, direction)
}

fn add_fault(features: &mut Features, action: Action, target: Target, at_ms: u64, length_ms: u64) {
    features.plan.push(Fault {
        id: format!("{}-{}", action.name(), features.plan.len()),
        action,
        target,
        extent: Extent::Target,
        hits_clients: false,
        from: Trigger::At(at_ms * MILLISECOND),
        until: Trigger::At(length_ms * MILLISECOND),
    });
}

/// Plans faults that processes survive. A restart would hide a leaked permit, a lost completion or
/// an outdated address.
fn plan_churn(rng: &mut Stream, options: &mut Options, features: &mut Features) {
    options.members = 3;
    options.heartbeat = Duration::from_millis(100);
    options.election_ticks = 5;
    options.final_blackout = false;
    options.crowd.value_bytes_max = 4096;
    let think = 50 * options.crowd.callers.len() as u64;
    for caller in &mut options.crowd.callers {
        caller.think = Duration::from_millis(think);
    }
    shorten_wal(rng, options);
    features.transfer_failure_ppm = 600_000;
    features.checkpoint_failure_ppm = *rng.pick(&[20_000, 120_000]);
    features.closes_old_urls = true;
    features.plan.clear();
    // This member needs a snapshot while the other faults occur.
    add_fault(features, Action::Crash, Target::Any, 1_500, 3_000);
    let mut at_ms = 4_500;
    while at_ms < 9_000 {
        let (kind, target) = match rng.below(9) {
            0 => (Action::Reset, Target::Any),
            1 => (Action::Pause, Target::Leader),
            2 => (Action::StalledDisk, Target::Any),
            5 => (isolation(rng), Target::Any),
            3 | 4 => (Action::UpdateUrls, Target::Any),
            _ => (Action::Transfer, Target::Any),
        };
        at_ms += rng.between(100, 1_000);
        add_fault(features, kind, target, at_ms, rng.between(200, 1_500));
    }
    options.safety = Duration::from_millis(at_ms + 500);
}

/// Plans long faults on one member at a time. The majority must serve throughout, and the faults
/// outlast the timeouts of clients, requests and the transport, which short faults rarely do.
fn plan_outages(rng: &mut Stream, options: &mut Options, features: &mut Features) {
    options.members = *rng.pick(&[3, 3, 3, 5]);
    options.heartbeat = Duration::from_millis(100);
    options.election_ticks = *rng.pick(&[5, 10]);
    for caller in &mut options.crowd.callers {
        caller.think = Duration::from_millis(300);
    }
    features.auto_rejoin = rng.chance(400_000);
    features.standby_learner = !features.auto_rejoin && rng.chance(250_000);
    let mut kinds = vec![
        Action::Pause,
        Action::Pause,
        Action::Partition(Shape::Isolate, Direction::Both),
        isolation(rng),
        isolation(rng),
        isolation(rng),
        Action::Crash,
        Action::PowerLoss,
        Action::StalledDisk,
        Action::RollingRestart,
    ];
    if features.auto_rejoin {
        // Torn writes could damage a majority, which no rejoin repairs.
        options.torn_ppm = 0;
        kinds.extend(vec![Action::LostDisk; 5]);
        kinds.extend(vec![Action::Rot(RotTarget::Anywhere); 3]);
    }
    features.plan.clear();
    let mut at_ms = if features.standby_learner {
        8_000
    } else {
        2_000
    };
    for _ in 0..2 {
        at_ms += rng.between(2_500, 4_000);
        let (kind, length_ms) = (rng.pick(&kinds).clone(), rng.between(4_000, 10_000));
        let number = features.plan.len();
        let recovers_ms = if kind.is_momentary() {
            rng.below(2_000)
        } else {
            length_ms + 50
        };
        add_fault(
            features,
            kind,
            rng.pick(&[Target::Leader, Target::Any]).clone(),
            at_ms,
            length_ms,
        );
        if rng.chance(400_000) {
            // Interrupt the member's recovery.
            add_fault(
                features,
                Action::Fuse(rng.below(40)),
                Target::SameAs(number),
                at_ms + recovers_ms,
                0,
            );
        }
        at_ms += length_ms;
    }
    options.safety = Duration::from_millis(at_ms + 1_000);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_that_ci_runs_combine_the_features() {
        let runs: Vec<_> = (0..180).map(sample).collect();
        let rejoins = runs.iter().filter(|(_, features)| {
            features.auto_rejoin && features.plan.iter().any(|it| it.action == Action::LostDisk)
        });
        let rejoins: Vec<_> = rejoins.map(|it| &it.1).collect();
        assert!(rejoins.iter().any(|it| it.auth));
        assert!(rejoins.iter().any(|it| it.backup_failure_ppm.is_some()));
        assert!(rejoins.iter().any(|it| it.transfer_failure_ppm > 0));
    }
}
