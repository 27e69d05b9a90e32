//! Crash-point enumeration: replays one workload and cuts power at each disk operation in turn.
//!
//! A disk operation is a write, a sync, a truncation or a directory change. Run `n` loses power
//! during operation `n`, which is that run's crash point. The workload comes from a fixed seed and
//! has no other faults, so all runs are identical up to their crash points. A different subset of
//! the unsynced data survives in each run.
//!
//! After the power loss, the run continues as usual: all members must recover, serve requests and
//! converge to identical data, and then survive a power loss on all machines.
//!
//! A series of runs with increasing `n` is called a *sweep*. A sweep ends with the first run that
//! finishes without reaching its crash point.
//!
//! The last sweep injects bit rot instead of a power loss. Each of its runs corrupts one sector on
//! all disks but one and restarts all machines. Members must reject corrupted data and never serve
//! it.

use std::fmt;

use crate::case::load::{Group, Load, SessionWork, Work};
use crate::case::options::{CrashPoint, Options};
use crate::case::plan::{Action, Extent, Fault, RotTarget, Target, Trigger};
use crate::engine::run::Failure;
use crate::engine::run::run_options;
use crate::runtime::record::{Record, record};
use crate::search::cause::Headline;
use crate::search::parallel::parallel_map;
use SweepFault::{BitRot, PowerLoss, PowerLossAll};

const SECOND: u64 = 1_000_000_000;
/// The seed that generates the workload.
const SEED: u64 = 7;
/// The minimum number of client operations that the workload must contain.
pub const OPERATIONS: u64 = 200;
/// An upper bound on the number of disk operations in the workload.
const POINTS_MAX: u64 = 20_000;
/// The number of simulation runs that test bit rot. Each run corrupts a disk sector.
const BIT_ROT_RUNS: u64 = 400;

/// A series of simulation runs that inject the same fault, each at a different moment in the same
/// workload.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    /// A description of the injected fault, for reports.
    pub name: &'static str,
    members: u64,
    fault: SweepFault,
}

#[derive(Clone, Copy, Debug)]
enum SweepFault {
    /// Cuts power on the member with this number.
    PowerLoss(u64),
    /// Cuts power on all machines at once. Each run picks one disk operation of member 1, and the
    /// power fails at that operation.
    PowerLossAll,
    /// Corrupts disk sectors. Unlike the other faults, this fault is not tied to a crash point.
    BitRot,
}

/// The sweeps that `cargo sim crash-points` runs. A sweep repeats one workload many times, and
/// injects the same fault at a different moment each time.
pub const SWEEPS: [Sweep; 6] = [
    Sweep::new("power loss, single-member cluster", 1, PowerLoss(1)),
    Sweep::new("power loss on member 1 of 3", 3, PowerLoss(1)),
    Sweep::new("power loss on member 2 of 3", 3, PowerLoss(2)),
    Sweep::new("power loss on member 3 of 3", 3, PowerLoss(3)),
    Sweep::new("power loss on all 3 members", 3, PowerLossAll),
    Sweep::new("bit rot on 2 of 3 members", 3, BitRot),
];

/// The result of a sweep: a series of runs of one workload, each with the fault at a different
/// point.
#[derive(Clone, Debug)]
pub struct SweepResult {
    /// The series of fault injection runs that this result describes.
    pub sweep: Sweep,
    /// The number of runs.
    pub runs: u64,
    /// The number of runs in which the fault took effect: power was cut or a sector was corrupted.
    pub reached: u64,
    /// The largest number of client operations in any run.
    pub operations: u64,
    /// The failed runs, each with its crash point.
    pub failures: Vec<(u64, Failure)>,
}

impl Sweep {
    const fn new(name: &'static str, members: u64, fault: SweepFault) -> Self {
        Self {
            name,
            members,
            fault,
        }
    }

    /// Runs the workload once for each selected crash point, on `jobs` threads. `every` selects the
    /// crash points: 1 tests all of them, and 10 tests every tenth.
    pub fn run(self, every: u64, jobs: u64) -> SweepResult {
        let part = |job| self.run_part(every * job, every * jobs);
        let mut parts = parallel_map(jobs as usize, jobs, part).into_iter();
        let mut result = parts.next().expect("there is at least one job");
        for part in parts {
            result.runs += part.runs;
            result.reached += part.reached;
            result.operations = result.operations.max(part.operations);
            result.failures.extend(part.failures);
        }
        result.failures.sort_by_key(|(point, _)| *point);
        result
    }

    fn run_part(self, first: u64, step: u64) -> SweepResult {
        let mut result = SweepResult {
            sweep: self,
            runs: 0,
            reached: 0,
            operations: 0,
            failures: Vec::new(),
        };
        let end = match self.fault {
            BitRot => BIT_ROT_RUNS,
            _ => POINTS_MAX,
        };
        for point in (first..end).step_by(step as usize) {
            let report = run_options(SEED, self.options(point), false);
            result.runs += 1;
            let count = |kind| report.counts.get(kind).copied().unwrap_or(0);
            let was_reached =
                count("power lost during disk I/O") + count("sector corrupted by bit rot") > 0;
            result.reached += u64::from(was_reached);
            result.operations = result.operations.max(count("client operation"));
            if let Some(failure) = report.failure {
                result.failures.push((point, failure));
            } else if !was_reached && !matches!(self.fault, BitRot) {
                break; // The workload ended before this crash point, so no later one can be reached either.
            }
        }
        result
    }

    fn options(self, point: u64) -> Options {
        let mut options = Options::sample_without_faults(SEED);
        options.members = self.members;
        options.load = workload();
        options.safety_ns = 6 * SECOND;
        options.final_power_loss = true;
        options.core_first = false;
        options.restart_ns = SECOND / 10;
        options.storage.checkpoint_bytes_min = 4_000;
        options.storage.log_bytes_in_memory_max = 1_000;
        options.storage.segment_bytes = 8_192;
        options.storage.prepares_segments = true;
        options.network.loss_ppm = 0;
        options.network.queue_max = u32::MAX;
        options.disk.stall_ppm = 0;
        options.disk.torn_ppm = 0;
        match self.fault {
            PowerLoss(member) => options.crash_point = Some(crash_point(member, point, false)),
            PowerLossAll => options.crash_point = Some(crash_point(1, point, true)),
            BitRot => options.plan = bit_rot_plan(point),
        }
        options
    }
}

fn crash_point(member: u64, operation: u64, takes_all: bool) -> CrashPoint {
    CrashPoint {
        member,
        operation,
        takes_all,
    }
}

/// Returns a workload of about 40 operations per second that covers each kind of write.
fn workload() -> Load {
    let group = |work| Group {
        clients: 2,
        keys: 6,
        value_bytes_max: 300,
        ..Group::of(work)
    };
    Load::of(vec![
        group(Work::Put).with_rate(14),
        group(Work::Txn).with_rate(10),
        group(Work::Delete).with_rate(5),
        group(Work::Range { is_local: false }).with_rate(8),
        group(Work::Lease(SessionWork::DEFAULT)).with_rate(4),
        group(Work::Compaction { behind_max: 10 }).with_rate(2),
        group(Work::Checkpoint).with_rate(2),
    ])
}

/// Returns a fault schedule that corrupts one disk sector on each of two members, and then restarts
/// all machines by cutting their power.
///
/// The caller runs a series of simulations, and numbers them with `point`. That number determines
/// which members and files are corrupted, and when.
fn bit_rot_plan(point: u64) -> Vec<Fault> {
    let rot_targets = [RotTarget::Log, RotTarget::Checkpoint, RotTarget::Anywhere];
    let at_ns = SECOND + point * 37 % 400 * SECOND / 100;
    let fault = |id: &str, action, target, at_ns| Fault {
        id: id.to_owned(),
        action,
        target,
        extent: Extent::Target,
        hits_clients: false,
        from: Trigger::At(at_ns),
        until: Trigger::At(0),
    };
    let rot = |member: u64| {
        let rot_target = rot_targets[((point + member) % 3) as usize];
        let kind = Action::Rot(rot_target);
        let target = Target::Member((point + member) % 3 + 1);
        fault("rot", kind, target, at_ns + member)
    };
    let restart = fault(
        "power",
        Action::PowerLossAll,
        Target::Any,
        at_ns + SECOND / 50,
    );
    // A fault's position in this list selects its random number stream. Rotate the list so that
    // different runs make different random choices.
    let mut plan = vec![rot(0), rot(1), restart];
    plan.rotate_left((point % 3) as usize);
    plan
}

impl SweepResult {
    /// Returns the summary at the top of the failure report, or `None` if no run failed. The
    /// summary describes the first failed run. To collect the details, this method repeats that run
    /// with event recording enabled.
    pub fn headline(&self, command: &str) -> Option<Headline> {
        let (point, failure) = self.failures.first()?;
        let (rerun, record) = record(|| run_options(SEED, self.sweep.options(*point), false));
        let failure = rerun.failure.unwrap_or_else(|| failure.clone());
        let mut headline = Headline::new(&failure, &record, command);
        let name = self.sweep.name;
        headline.faults = format!("unknown (injected: {name}, at crash point {point})");
        Some(headline)
    }
}

impl fmt::Display for SweepResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sweep,
            runs,
            reached,
            operations,
            failures,
        } = self;
        write!(
            f,
            "{}: {runs} runs of up to {operations} client operations, {reached} crash points hit, {} failed",
            sweep.name,
            failures.len()
        )?;
        for (point, failure) in failures.iter().take(10) {
            let evidence = Record::default().simplify(&failure.message);
            write!(
                f,
                "\n  crash point {point}: {}: {evidence}",
                failure.checker
            )?;
        }
        Ok(())
    }
}
