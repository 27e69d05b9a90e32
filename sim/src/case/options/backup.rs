//! Generates the runs with automatic backups, and those that recover from a loss of quorum.

use std::time::Duration;

use super::themes::ISOLATE;
use super::{Case, ComparisonOptions, MILLISECOND, Options, SECOND};
use crate::case::load::Load;
use crate::case::plan::{Action, FOREVER_NS, Target, Trigger};
use crate::runtime::action::BACKUP_SCRIPTS;
use crate::runtime::random::{Purpose, Stream};

/// The fraction of ordinary random runs with backups, in parts per million. Each lasts for minutes.
const BACKUPS_PPM: u32 = 20_000;
/// One backup seed in this many injects random faults. Such a run costs as much as several scripts.
const RANDOM_EVERY: u64 = 3;
/// Twice the longest retention period, so that objects expire while faults are active.
const FAULTY_NS: u64 = 120 * SECOND;
/// Twice etcd's default, which halves the cost of a run. Elections still take only seconds.
const HEARTBEAT: Duration = Duration::from_millis(200);
const FAULTS_MAX: u64 = 30;
const FAULT_NS_MAX: u64 = 20 * SECOND;

/// Returns a case of the backup suite. Consecutive seeds cycle through all scripts.
pub(super) fn backup_case(seed: u64) -> Case {
    if !seed.is_multiple_of(RANDOM_EVERY) {
        let mut options = idle_cluster(seed);
        let number = (seed - seed / RANDOM_EVERY - 1) % BACKUP_SCRIPTS;
        options.add_setting(Action::BackupScript { number });
        return Case::new(seed, options);
    }
    let mut case = Case::sample(seed);
    if !case.options.has_backups() {
        case.options.add_backups(seed);
    }
    case
}

/// Returns a random case that recovers from a loss of quorum while the members' logs differ.
pub(super) fn recover_case(seed: u64) -> Case {
    let (mut case, stream) = (
        Case::sample(seed),
        &mut Stream::new(seed, Purpose::Plan, 22),
    );
    let options = &mut case.options;
    let election_ns = options.election().as_nanos() as u64;
    let from_ns = stream.between(options.safety_ns / 3, options.safety_ns / 2);
    let isolated = Target::SameAs(options.plan.len());
    options.add_fault(
        ISOLATE,
        Target::Leader,
        Trigger::At(from_ns),
        3 * election_ns,
    );
    for target in [isolated, Target::Any] {
        let from = Trigger::At(from_ns + stream.below(3 * election_ns));
        options.add_fault(Action::LoseQuorum, target, from, 0);
    }
    case
}

fn idle_cluster(seed: u64) -> Options {
    let mut options = Options::sample_without_faults(seed);
    options.members = 3;
    options.load = Load::of(Vec::new());
    // A script ends the run's first phase itself.
    options.safety_ns = 600 * SECOND;
    options.set_heartbeat(HEARTBEAT, 10);
    options.pre_vote = true;
    options.clocks.forget = false;
    options.comparisons = ComparisonOptions::NEVER;
    let (storage, disk, network) = (
        &mut options.storage,
        &mut options.disk,
        &mut options.network,
    );
    storage.checkpoint_bytes_min = 1 << 40;
    storage.segment_bytes = 256 << 10;
    disk.sync_ns = MILLISECOND;
    disk.stall_ppm = 0;
    storage.turn_ns = 50_000;
    network.delay_ns = MILLISECOND / 4;
    network.loss_ppm = 0;
    network.overtake_ppm = 0;
    network.hold = false;
    network.bandwidth = 0;
    network.queue_max = u32::MAX;
    options
}

impl Options {
    /// Returns whether nothing but a script acts on the cluster, as its expectations require.
    pub(crate) fn suits_backup_scripts(&self) -> bool {
        let is_idle = self.load.groups.is_empty() && self.plan.len() == 1;
        is_idle && self.members == 3 && self.election() == 10 * HEARTBEAT
    }

    pub(crate) fn has_backups(&self) -> bool {
        self.actions()
            .any(|it| matches!(it, Action::Backups { .. }))
    }

    pub(super) fn sample_backups(&mut self, seed: u64) {
        if Stream::new(seed, Purpose::Plan, 20).chance(BACKUPS_PPM) {
            self.add_backups(seed);
        }
    }

    /// Adds backups with a random subset of the fault families. Some properties can be checked only
    /// in the absence of clones, clock skew or lost objects.
    fn add_backups(&mut self, seed: u64) {
        if self.safety_ns > FAULTY_NS {
            return;
        }
        self.stretch(FAULTY_NS);
        self.set_heartbeat(HEARTBEAT, 10);
        let stream = &mut Stream::new(seed, Purpose::Plan, 21);
        self.add_setting(Action::Backups {
            interval: stream.pick(&[15, 20]) * SECOND,
            retention: stream.pick(&[40, 60]) * SECOND,
        });
        if stream.chance(500_000) {
            self.add_fault(Action::FlakyStore, Target::Any, Trigger::At(0), FAULTY_NS);
        }
        let skew_ms = *stream.pick(&[3_000, 3_600_000]);
        let families = [60, 60, 50, 60, 25, 30, 45, 25, 8].into_iter().enumerate();
        let families: Vec<_> = families
            .filter(|(_, percent)| stream.chance(percent * 10_000))
            .collect();
        for _ in 0..stream.below(FAULTS_MAX).min(8 * families.len() as u64) {
            let (forced, takeover) = (stream.below(2), stream.below(3) / 2);
            let choices = match stream.pick(&families).0 {
                0 => vec![Action::Pause, ISOLATE],
                1 => vec![Action::PowerLoss, Action::PowerLossAll, Action::FinalUpload],
                2 => vec![Action::Transfer],
                3 => vec![
                    Action::StoreOutage,
                    Action::StalledUploads,
                    Action::StalledListings,
                ],
                4 => vec![Action::BackupGap],
                5 => vec![Action::WallJump(
                    stream.between(0, 2 * skew_ms) as i64 - skew_ms as i64,
                )],
                6 => vec![
                    Action::RestoreBackup { takeover },
                    Action::CopyCluster { forced, takeover },
                    Action::CloneFault,
                    Action::CloneFault,
                ],
                7 => vec![Action::LostObject, Action::DamagedObject],
                _ => vec![Action::EmptiedStore],
            };
            let action = stream.pick(&choices).clone();
            let target = match action.spec().targets_all || stream.chance(330_000) {
                true => Target::Any,
                false => Target::Leader,
            };
            let from = Trigger::At(stream.below(FAULTY_NS));
            self.add_fault(action, target, from, stream.below(FAULT_NS_MAX));
        }
        if stream.chance(500_000) {
            self.depose_new_leader(stream);
        }
    }

    /// Cuts off a new leader while it searches for its timeline, and delays its requests.
    fn depose_new_leader(&mut self, stream: &mut Stream) {
        let from = Trigger::after("leader.elected", stream.between(1, 4), FOREVER_NS);
        // A paused leader does not notice that it has lost its quorum, as a partitioned one does.
        let (kind, length_ns) = (
            stream.pick(&[Action::Pause, ISOLATE]).clone(),
            stream.below(FAULT_NS_MAX),
        );
        self.add_fault(kind, Target::Any, from.clone(), length_ns);
        self.add_fault(Action::StalledUploads, Target::Any, from, length_ns / 2);
    }
}
