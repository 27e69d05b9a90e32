//! The kinds of faults, a row each: what scenarios call them and may say of them, and how random runs draw them.
//!
//! A new kind is a variant of [`Kind`], a row here, and what it does to a cluster (`world/faults`).

use super::{Alteration, Direction, Kind, MILLISECOND, RotTarget, SECOND, Shape};
use crate::random::Stream;
use crate::units::{Number, Unit};

/// A kind that comes only in runs that end by looking for it.
pub const ALTERED: &str = "altered-data";

/// A drill that scenarios ask for, on copies of the disks.
pub const LOST_QUORUM: &str = "lost-quorum";

/// Whether a fault or property belongs to the drill for a lost quorum, which comes in scenarios alone.
pub fn is_recovery_test(name: &str) -> bool {
    name == LOST_QUORUM || name.starts_with("recover.")
}

/// Disk operations until a fuse blows, at most.
const CRASH_POINT_OPERATIONS_MAX: u64 = 30;

/// A kind of fault.
#[derive(Debug)]
pub(crate) struct KindSpec {
    pub(crate) name: &'static str,
    matches: fn(&Kind) -> bool,
    /// The numbers that a scenario may give it.
    pub(crate) parameters: &'static [Parameter],
    pub(crate) extra_keys: ExtraKeys,
    pub(crate) duration: FaultDuration,
    pub(super) frequency: Frequency,
    /// Whether there must be a process for it to mean something.
    pub(crate) needs_process: bool,
    /// Whether it has no target.
    pub(crate) targets_all: bool,
    /// Whether it is a change of the members rather than something that goes wrong.
    pub(crate) changes_members: bool,
    /// One of a random run.
    pub(super) sample: fn(&mut SampleContext<'_>) -> Kind,
    /// One of a scenario.
    pub(crate) from_scenario: fn(&dyn ScenarioValues) -> Kind,
}

/// A number of a kind, in the unit of its key.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) key: &'static str,
    pub(crate) unit: Unit,
    pub(crate) default: Number,
    /// The number of a fault; nothing if it has none.
    pub(crate) get: fn(&Kind) -> Option<i64>,
}

/// What else a scenario may say of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtraKeys {
    None,
    Partition,
    RotTarget,
    Alteration,
}

/// How long a kind of fault lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultDuration {
    /// It is over at once.
    Instant,
    /// Its machines come back by themselves, one after the other.
    Outage,
    /// Until its end, which is that of the safety phase if nothing else is said.
    Interval,
    /// The same, and `restart_after` says it as well.
    Downtime,
}

/// How often a kind comes in random runs in which it comes at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frequency {
    Normal,
    /// It costs the cluster a lot.
    Rare,
    /// It is never drawn among others.
    Never,
}

/// What a random run draws the numbers of a fault from.
pub(super) struct SampleContext<'a> {
    pub(super) stream: &'a mut Stream,
    pub(super) members: u64,
    /// How long faults last, about.
    pub(super) length_ns: u64,
}

/// What a scenario says of a fault, with its draws made.
pub(crate) trait ScenarioValues {
    /// The number of this key.
    fn number(&self, key: &str) -> i64;
    fn shape(&self) -> Shape;
    fn direction(&self) -> Direction;
    fn rot_target(&self) -> RotTarget;
    fn alteration(&self) -> Alteration;
}

impl FaultDuration {
    /// Whether a scenario can say when it ends.
    pub(crate) fn is_configurable(self) -> bool {
        matches!(self, Self::Interval | Self::Downtime)
    }
}

/// A kind as most are.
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

/// A kind without numbers.
macro_rules! plain {
    ($name:literal, $kind:ident) => {
        row(
            $name,
            |kind| matches!(kind, Kind::$kind),
            |_| Kind::$kind,
            |_| Kind::$kind,
        )
    };
}

/// A kind with one number: its key, unit and usual value in scenarios; how long it lasts, how often it comes and whether it
/// needs a process; and what random runs draw.
macro_rules! numbered {
    (
        $name:literal, $kind:ident($type:ty), $key:literal, $unit:expr, $usual:expr,
        $length:ident, $share:ident, $needs_process:literal,
        $context:ident => $draw:expr
    ) => {
        KindSpec {
            numbers: &[Parameter {
                key: $key,
                unit: $unit,
                usual: $usual,
                of: |kind| match kind {
                    Kind::$kind(number) => Some(*number as i64),
                    _ => None,
                },
            }],
            length: FaultDuration::$length,
            share: Share::$share,
            needs_process: $needs_process,
            ..row(
                $name,
                |kind| matches!(kind, Kind::$kind(_)),
                |$context| Kind::$kind($draw),
                |values| Kind::$kind(values.number($key) as $type),
            )
        }
    };
}

/// How many members are on the target's side of a cut.
const SIZE: Parameter = Parameter {
    key: "size",
    unit: Unit::Count(1, 4),
    default: Number::Fixed(1),
    get: |kind| match kind {
        Kind::Partition(Shape::Split(size), _) | Kind::Flap(Shape::Split(size), ..) => {
            Some(*size as i64)
        }
        _ => None,
    },
};

/// All kinds.
pub(crate) const KIND_SPECS: &[KindSpec] = &[
    KindSpec {
        duration: FaultDuration::Downtime,
        ..plain!("crash", Crash)
    },
    KindSpec {
        duration: FaultDuration::Downtime,
        ..plain!("power-loss", PowerLoss)
    },
    KindSpec {
        duration: FaultDuration::Outage,
        frequency: Frequency::Rare,
        needs_process: false,
        targets_all: true,
        ..plain!("power-loss-all", PowerLossAll)
    },
    KindSpec {
        frequency: Frequency::Rare,
        needs_process: false,
        targets_all: true,
        ..plain!("rolling-restart", RollingRestart)
    },
    numbered!(
        "fuse", Fuse(u64), "operations", Unit::Count(0, 100_000), Number::Between(0, 30), Instant, Normal, true,
        context => context.stream.below(CRASH_POINT_OPERATIONS_MAX)
    ),
    KindSpec {
        duration: FaultDuration::Instant,
        frequency: Frequency::Rare,
        ..plain!("failed-sync", FailedSync)
    },
    numbered!(
        "full-disk", FullDisk(u64), "room", Unit::Bytes(0, 1 << 30), Number::Fixed(4096), Interval, Rare, true,
        _context => 4096
    ),
    numbered!(
        "slow-disk", SlowDisk(u64), "times", Unit::Count(2, 10_000), Number::Between(5, 100), Interval, Normal, true,
        context => *context.stream.pick(&[5, 30, 100])
    ),
    plain!("stalled-disk", StalledDisk),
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
        duration: FaultDuration::Instant,
        frequency: Frequency::Never,
        needs_process: false,
        targets_all: true,
        ..row(
            LOST_QUORUM,
            |kind| matches!(kind, Kind::LoseQuorum),
            |_| Kind::LoseQuorum,
            |_| Kind::LoseQuorum,
        )
    },
    KindSpec {
        duration: FaultDuration::Instant,
        frequency: Frequency::Rare,
        ..plain!("lost-write", LostWrite)
    },
    KindSpec {
        duration: FaultDuration::Instant,
        frequency: Frequency::Rare,
        ..plain!("misdirected-write", MisdirectedWrite)
    },
    plain!("pause", Pause),
    plain!("suspend", Suspend),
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
                Kind::Flap(
                    values.shape(),
                    values.direction(),
                    values.number("period") as u64,
                )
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
    KindSpec {
        duration: FaultDuration::Instant,
        ..plain!("reset", Reset)
    },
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
                Kind::WallJump(if context.stream.chance(500_000) {
                    by_ms
                } else {
                    -by_ms
                })
            },
            |values| Kind::WallJump(values.number("by") / MILLISECOND as i64),
        )
    },
    KindSpec {
        duration: FaultDuration::Instant,
        ..plain!("transfer", Transfer)
    },
    KindSpec {
        duration: FaultDuration::Instant,
        frequency: Frequency::Rare,
        needs_process: false,
        changes_members: true,
        ..plain!("lost-disk", LostDisk)
    },
    KindSpec {
        duration: FaultDuration::Instant,
        frequency: Frequency::Rare,
        changes_members: true,
        ..plain!("replace-member", ReplaceMember)
    },
    KindSpec {
        duration: FaultDuration::Instant,
        changes_members: true,
        ..plain!("update-urls", UpdateUrls)
    },
];

/// The names of the kinds that a random run draws from, as scenarios name them.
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

/// The row of this name.
pub(super) fn spec_by_name(name: &str) -> &'static KindSpec {
    let row = KIND_SPECS.iter().find(|row| row.name == name);
    row.unwrap_or_else(|| panic!("{name} is no kind of fault"))
}

impl Kind {
    /// What is known of its kind.
    pub(crate) fn spec(&self) -> &'static KindSpec {
        let row = KIND_SPECS.iter().find(|row| (row.matches)(self));
        row.expect("every kind has a row")
    }

    /// Its name, as scenarios name it and as it is counted.
    pub fn name(&self) -> &'static str {
        self.spec().name
    }

    /// Whether it is over as soon as it has happened.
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
