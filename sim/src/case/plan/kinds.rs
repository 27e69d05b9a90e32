//! The table of fault kinds: each kind's name and parameters in scenario files, and its generator
//! for random runs.
//!
//! [`Kind`] is closed. New kinds go in `action.rs`.

use super::VOTERS_MAX;
use super::{Alteration, Direction, Kind, MILLISECOND, RotTarget, SECOND, Shape};
use crate::case::units::{Number, Unit};
use crate::runtime::random::Stream;

/// The name of the silent data corruption fault. A run that injects this fault ends by checking
/// that the cluster detects the corruption.
pub const ALTERED: &str = "altered-data";

/// The name of the quorum loss fault, which tests disaster recovery on copies of the disks.
pub const LOST_QUORUM: &str = "lost-quorum";

/// Returns whether `name`, the name of a fault or a property, belongs to the test that recovers a
/// cluster after it has lost its quorum. Few random runs include that test.
pub fn is_recovery_test(name: &str) -> bool {
    name == LOST_QUORUM || name.starts_with("recover.")
}

/// A [`Kind::Fuse`] fault cuts power after a given number of disk operations. When such a fault is
/// generated randomly, that number is below this limit.
const CRASH_POINT_OPERATIONS_MAX: u64 = 30;

/// The specification of one fault kind.
#[derive(Debug)]
pub(crate) struct KindSpec {
    pub(crate) name: &'static str,
    pub(super) matches: fn(&Kind) -> bool,
    /// The numeric parameters that a scenario can set.
    pub(crate) parameters: &'static [Parameter],
    pub(crate) extra_keys: ExtraKeys,
    pub(crate) duration: FaultDuration,
    pub(super) frequency: Frequency,
    /// Whether the fault is skipped if its target is not running.
    pub(crate) needs_process: bool,
    /// Whether the fault affects the whole cluster instead of one target.
    pub(crate) targets_all: bool,
    /// Whether the fault is a membership change rather than a failure.
    pub(crate) changes_members: bool,
    /// Creates a fault of this kind with random parameters.
    pub(super) sample: fn(&mut SampleContext<'_>) -> Kind,
    /// Creates a fault of this kind from a scenario's values.
    pub(crate) from_scenario: fn(&dyn ScenarioValues) -> Kind,
}

/// A numeric parameter of a fault kind.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) key: &'static str,
    pub(crate) unit: Unit,
    pub(crate) default: Number,
    /// Reads this parameter from a fault, or returns `None` if the fault does not have it.
    pub(crate) get: fn(&Kind) -> Option<i64>,
}

/// Selects the extra, non-numeric settings that a fault of a given kind accepts in a scenario file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtraKeys {
    None,
    Partition,
    RotTarget,
    Alteration,
}

/// Describes how a kind of fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultDuration {
    /// The entry is a setting that holds for the whole run. It is never injected.
    Setting,
    /// The fault ends as soon as it is injected.
    Instant,
    /// The affected machines restart on their own, each after a random delay.
    Outage,
    /// The fault lasts until its end condition (`until`) is met. By default, the fault lasts until
    /// the end of the run's fault injection phase.
    Interval,
    /// Like `Interval`, but the fault keeps a member stopped while it lasts. A scenario file can
    /// also give the duration of this kind of fault as `restart_after`.
    Downtime,
}

/// The relative frequency of a fault kind in the random runs that enable it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frequency {
    Normal,
    /// Reduced weight, for faults that are very disruptive.
    Rare,
    /// Excluded from random fault mixes.
    Never,
}

/// The inputs for sampling a fault's parameters in a random run.
pub(super) struct SampleContext<'a> {
    pub(super) stream: &'a mut Stream,
    pub(super) members: u64,
    /// The typical duration of a fault.
    pub(super) length_ns: u64,
}

/// The settings that a scenario file gives for a fault. Where the file gives a range, one value has
/// already been chosen from it.
pub(crate) trait ScenarioValues {
    /// Returns the value of the numeric setting named `key`.
    fn number(&self, key: &str) -> i64;
    fn shape(&self) -> Shape;
    fn direction(&self) -> Direction;
    fn rot_target(&self) -> RotTarget;
    fn alteration(&self) -> Alteration;
}

impl FaultDuration {
    /// Returns whether a scenario can specify when the fault ends.
    pub(crate) fn is_configurable(self) -> bool {
        matches!(self, Self::Interval | Self::Downtime)
    }
}

/// Creates the `KindSpec` that describes one kind of fault. Fields that are not arguments get the
/// values that most fault kinds use.
const fn row(
    name: &'static str,
    matches: fn(&Kind) -> bool,
    sample: fn(&mut SampleContext<'_>) -> Kind,
    from_scenario: fn(&dyn ScenarioValues) -> Kind,
) -> KindSpec {
    KindSpec {
        name,
        matches,
        parameters: &[],
        extra_keys: ExtraKeys::None,
        duration: FaultDuration::Interval,
        frequency: Frequency::Normal,
        needs_process: true,
        targets_all: false,
        changes_members: false,
        sample,
        from_scenario,
    }
}

/// Builds the [`KindSpec`] for a kind of fault that takes no parameters, such as a crash. `$kind`,
/// `$duration` and `$frequency` are enum variant names. `$needs_process` is `true` if the fault
/// must be skipped when its target member is not running.
macro_rules! plain {
    ($name:expr, $kind:ident, $duration:ident, $frequency:ident, $needs_process:literal) => {
        KindSpec {
            duration: FaultDuration::$duration,
            frequency: Frequency::$frequency,
            needs_process: $needs_process,
            ..row(
                $name,
                |kind| matches!(kind, Kind::$kind),
                |_| Kind::$kind,
                |_| Kind::$kind,
            )
        }
    };
}

/// Builds the [`KindSpec`] of a fault kind with one numeric parameter. The arguments are:
///
/// - The kind's name and its [`Kind`] variant.
/// - The parameter's name in scenario files, its unit and its default.
/// - The kind's `FaultDuration` and `Frequency` variants.
/// - Whether the fault is skipped if its target member is not running.
/// - An expression that samples the parameter in random runs.
macro_rules! numbered {
    (
        $name:literal, $kind:ident($type:ty), $key:literal, $unit:expr, $default:expr,
        $duration:ident, $frequency:ident, $needs_process:literal,
        $context:ident => $sample:expr
    ) => {
        KindSpec {
            parameters: &[Parameter {
                key: $key,
                unit: $unit,
                default: $default,
                get: |kind| match kind {
                    Kind::$kind(number) => Some(*number as i64),
                    _ => None,
                },
            }],
            duration: FaultDuration::$duration,
            frequency: Frequency::$frequency,
            needs_process: $needs_process,
            ..row(
                $name,
                |kind| matches!(kind, Kind::$kind(_)),
                |$context| Kind::$kind($sample),
                |values| Kind::$kind(values.number($key) as $type),
            )
        }
    };
}

/// The `size` setting of a partition: the number of members on the same side as the fault's target,
/// including the target.
const SIZE: Parameter = Parameter {
    key: "size",
    unit: Unit::Count(1, VOTERS_MAX as i64 - 1),
    default: Number::Fixed(1),
    get: |kind| match kind {
        Kind::Partition(Shape::Split(size), _) | Kind::Flap(Shape::Split(size), ..) => {
            Some(*size as i64)
        }
        _ => None,
    },
};

/// The specifications of all fault kinds.
pub(crate) const KIND_SPECS: &[KindSpec] = &[
    plain!("crash", Crash, Downtime, Normal, true),
    plain!("power-loss", PowerLoss, Downtime, Normal, true),
    KindSpec {
        targets_all: true,
        ..plain!("power-loss-all", PowerLossAll, Outage, Rare, false)
    },
    KindSpec {
        targets_all: true,
        ..plain!("rolling-restart", RollingRestart, Interval, Rare, false)
    },
    numbered!(
        "fuse", Fuse(u64), "operations", Unit::Count(0, 100_000), Number::Between(0, 30), Instant, Normal, true,
        context => context.stream.below(CRASH_POINT_OPERATIONS_MAX)
    ),
    plain!("failed-sync", FailedSync, Instant, Rare, true),
    numbered!(
        "full-disk", FullDisk(u64), "room", Unit::Bytes(0, 1 << 30), Number::Fixed(4096), Interval, Rare, true,
        _context => 4096
    ),
    numbered!(
        "slow-disk", SlowDisk(u64), "times", Unit::Count(2, 10_000), Number::Between(5, 100), Interval, Normal, true,
        context => *context.stream.pick(&[5, 30, 100])
    ),
    plain!("stalled-disk", StalledDisk, Interval, Normal, true),
    KindSpec {
        extra_keys: ExtraKeys::RotTarget,
        duration: FaultDuration::Instant,
        frequency: Frequency::Rare,
        needs_process: false,
        ..row(
            "rot",
            |kind| matches!(kind, Kind::Rot(_)),
            |context| {
                let targets = [RotTarget::Anywhere, RotTarget::Log, RotTarget::Image];
                Kind::Rot(*context.stream.pick(&targets))
            },
            |values| Kind::Rot(values.rot_target()),
        )
    },
    KindSpec {
        extra_keys: ExtraKeys::Alteration,
        duration: FaultDuration::Instant,
        frequency: Frequency::Never,
        needs_process: false,
        ..row(
            ALTERED,
            |kind| matches!(kind, Kind::Alter(_)),
            |context| Kind::Alter(*context.stream.pick(&Alteration::ALL)),
            |values| Kind::Alter(values.alteration()),
        )
    },
    KindSpec {
        targets_all: true,
        ..plain!(LOST_QUORUM, LoseQuorum, Instant, Never, false)
    },
    plain!("lost-write", LostWrite, Instant, Rare, true),
    plain!("misdirected-write", MisdirectedWrite, Instant, Rare, true),
    plain!("pause", Pause, Interval, Normal, true),
    plain!("suspend", Suspend, Interval, Normal, true),
    KindSpec {
        parameters: &[SIZE],
        extra_keys: ExtraKeys::Partition,
        needs_process: false,
        ..row(
            "partition",
            |kind| matches!(kind, Kind::Partition(..)),
            |context| Kind::Partition(sample_shape(context), sample_direction(context)),
            |values| Kind::Partition(values.shape(), values.direction()),
        )
    },
    KindSpec {
        parameters: &[
            SIZE,
            Parameter {
                key: "period",
                unit: Unit::Duration(MILLISECOND as i64),
                default: Number::Fixed(200 * MILLISECOND as i64),
                get: |kind| match kind {
                    Kind::Flap(.., period_ns) => Some(*period_ns as i64),
                    _ => None,
                },
            },
        ],
        extra_keys: ExtraKeys::Partition,
        needs_process: false,
        ..row(
            "flap",
            |kind| matches!(kind, Kind::Flap(..)),
            |context| {
                let period_ns =
                    (context.length_ns / context.stream.between(4, 12)).max(MILLISECOND);
                Kind::Flap(sample_shape(context), sample_direction(context), period_ns)
            },
            |values| {
                let (shape, direction) = (values.shape(), values.direction());
                Kind::Flap(shape, direction, values.number("period") as u64)
            },
        )
    },
    numbered!(
        "slow-links", SlowLinks(u64), "times", Unit::Count(2, 10_000), Number::Between(10, 100), Interval, Normal, false,
        context => *context.stream.pick(&[10, 100])
    ),
    numbered!(
        "lossy-links", LossyLinks(u32), "loss", Unit::Fraction, Number::Between(100_000, 500_000), Interval, Normal, false,
        context => *context.stream.pick(&[100_000, 500_000])
    ),
    numbered!(
        "narrow-links", NarrowLinks(u64), "bytes_per_second", Unit::Bytes(1_000, 1 << 30),
        Number::Between(2_000, 20_000), Interval, Normal, false,
        context => *context.stream.pick(&[2_000, 20_000])
    ),
    plain!("reset", Reset, Instant, Normal, true),
    numbered!(
        "clock-rate", ClockRate(u64), "rate", Unit::Rate, Number::Between(950_000, 1_050_000), Interval, Normal, true,
        context => *context.stream.pick(&[950_000, 990_000, 1_010_000, 1_050_000])
    ),
    KindSpec {
        parameters: &[Parameter {
            key: "by",
            unit: Unit::SignedDuration,
            default: Number::Between(-3600 * SECOND as i64, 3600 * SECOND as i64),
            get: |kind| match kind {
                Kind::WallJump(by_ms) => Some(by_ms * MILLISECOND as i64),
                _ => None,
            },
        }],
        duration: FaultDuration::Instant,
        needs_process: false,
        ..row(
            "wall-jump",
            |kind| matches!(kind, Kind::WallJump(_)),
            |context| {
                let by_ms = *context.stream.pick(&[1, 1000, 3_600_000, 86_400_000]);
                let is_forward = context.stream.chance(500_000);
                Kind::WallJump(if is_forward { by_ms } else { -by_ms })
            },
            |values| Kind::WallJump(values.number("by") / MILLISECOND as i64),
        )
    },
    plain!("transfer", Transfer, Instant, Normal, true),
    KindSpec {
        changes_members: true,
        ..plain!("lost-disk", LostDisk, Instant, Rare, false)
    },
    KindSpec {
        changes_members: true,
        ..plain!("replace-member", ReplaceMember, Instant, Rare, true)
    },
    KindSpec {
        changes_members: true,
        ..plain!("update-urls", UpdateUrls, Instant, Normal, true)
    },
];

/// Returns the defaults for an entry of `ACTION_SPECS`, whose functions of [`Kind`] are never called.
pub(super) const fn action_row(name: &'static str) -> KindSpec {
    plain!(name, ReplaceMember, Instant, Never, false)
}

/// The names of the fault kinds that can be chosen at random for a run. The names are spelled as in
/// scenario files.
pub const KINDS: &[&str] = &{
    let mut names = [""; KIND_SPECS.len() - 2];
    let (mut row, mut name) = (0, 0);
    while row < KIND_SPECS.len() {
        if !matches!(KIND_SPECS[row].frequency, Frequency::Never) {
            names[name] = KIND_SPECS[row].name;
            name += 1;
        }
        row += 1;
    }
    names
};

/// Returns the specification of the fault kind `name`. Panics if there is none.
pub(super) fn spec_by_name(name: &str) -> &'static KindSpec {
    let row = KIND_SPECS.iter().find(|row| row.name == name);
    row.unwrap_or_else(|| panic!("unknown fault kind {name}"))
}

impl Kind {
    /// Returns the specification of this fault kind.
    pub(crate) fn spec(&self) -> &'static KindSpec {
        let row = KIND_SPECS.iter().find(|row| (row.matches)(self));
        row.expect("every fault kind has a specification")
    }

    /// Returns the kind's name in scenario files and run statistics.
    pub fn name(&self) -> &'static str {
        self.spec().name
    }

    /// Returns whether the fault is instantaneous. Such a fault needs no condition that ends it.
    pub fn is_momentary(&self) -> bool {
        self.spec().duration == FaultDuration::Instant
    }
}

fn sample_shape(context: &mut SampleContext<'_>) -> Shape {
    match context.stream.below(10) {
        0..=3 => Shape::Isolate,
        4 | 5 => Shape::Halves,
        6 | 7 => Shape::Split(context.stream.between(1, context.members)),
        8 => Shape::Bridge,
        _ => Shape::Shatter,
    }
}

fn sample_direction(context: &mut SampleContext<'_>) -> Direction {
    match context.stream.below(10) {
        0..=6 => Direction::Both,
        7 | 8 => Direction::Out,
        _ => Direction::In,
    }
}
