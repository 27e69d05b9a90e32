//! [`Action`], the effect of a fault, and the specification of each kind of action.

mod arguments;
mod table;

pub(crate) use arguments::Arguments;
pub use arguments::{Alteration, Direction, RotTarget, Shape};
use arguments::{Argument, Milliseconds};
pub use table::{Action, engine_only};
pub(crate) use table::{BACKUP_SCRIPTS, SPECS};

use super::random::Stream;
use super::units::{Number, Unit};

const MILLISECOND: u64 = 1_000_000;

/// The largest cluster that a run starts with or grows to.
pub(crate) const VOTERS_MAX: u64 = 7;

/// The specification of one kind of action.
#[derive(Debug)]
pub(crate) struct Spec {
    /// The name in scenario files, JSON output and run statistics.
    pub(crate) name: &'static str,
    /// The display name, and the preposition that reports put before the affected member, as in
    /// "crash of m1".
    pub(crate) label: (&'static str, &'static str),
    /// The numeric parameters that a scenario can set.
    pub(crate) parameters: &'static [Parameter],
    pub(crate) extra_keys: ExtraKeys,
    pub(crate) duration: FaultDuration,
    pub(crate) frequency: Frequency,
    /// Whether the fault is skipped if its target is not running.
    pub(crate) needs_process: bool,
    /// Whether the fault affects the whole cluster instead of one target.
    pub(crate) targets_all: bool,
    /// Whether the fault is a membership change rather than a failure.
    pub(crate) changes_members: bool,
    /// Creates an action with random parameters. `None` if there are no parameters to sample.
    sample: Option<fn(&mut SampleContext<'_>) -> Action>,
    /// Creates an action from a scenario's values. Returns `None` if a number is missing.
    pub(crate) build: fn(&mut Arguments) -> Option<Action>,
}

/// A numeric parameter of an action.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) key: &'static str,
    pub(crate) unit: Unit,
    pub(crate) default: Number,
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
pub(crate) enum Frequency {
    Normal,
    /// Reduced weight, for faults that are very disruptive.
    Rare,
    /// Excluded from random fault mixes.
    Never,
}

impl Spec {
    const DEFAULT: Self = Self {
        name: "",
        label: ("", ""),
        parameters: &[],
        extra_keys: ExtraKeys::None,
        duration: FaultDuration::Instant,
        frequency: Frequency::Never,
        needs_process: false,
        targets_all: false,
        changes_members: false,
        sample: None,
        build: |_| None,
    };

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        SPECS.iter().find(|spec| spec.name == name)
    }
}

impl Parameter {
    const fn new(key: &'static str, unit: Unit, default: Number) -> Self {
        Self { key, unit, default }
    }
}

impl FaultDuration {
    /// Returns whether a scenario can specify when the fault ends.
    pub(crate) fn is_configurable(self) -> bool {
        matches!(self, Self::Interval | Self::Downtime)
    }
}

impl Action {
    /// Returns an action of the kind `name`, with random parameters. `length_ns` is the typical
    /// duration of a fault. Panics if that kind cannot be sampled.
    pub(crate) fn sample(stream: &mut Stream, name: &str, members: u64, length_ns: u64) -> Self {
        let context = &mut SampleContext {
            stream,
            members,
            length_ns,
        };
        let action = Spec::named(name).and_then(|spec| match spec.sample {
            Some(sample) => Some(sample(context)),
            None => (spec.build)(&mut Arguments::numeric(Vec::new())),
        });
        action.unwrap_or_else(|| panic!("unknown fault kind {name}"))
    }

    /// Returns the action's name in scenario files and run statistics.
    pub fn name(&self) -> &'static str {
        self.spec().name
    }

    /// Returns whether this action configures the whole run, and has no start or target.
    pub fn is_setting(&self) -> bool {
        self.spec().duration == FaultDuration::Setting
    }

    /// Returns whether the action has no end.
    pub fn is_momentary(&self) -> bool {
        self.is_setting() || self.spec().duration == FaultDuration::Instant
    }

    /// Returns the numeric parameters as lines of a scenario file.
    pub(crate) fn parameter_lines(&self) -> Vec<String> {
        let line = |(key, value): (&str, Option<i64>)| {
            let parameter = self.spec().parameters.iter().find(|it| it.key == key)?;
            Some(format!("{key} = {}", parameter.unit.format(value?)))
        };
        self.numbers().into_iter().filter_map(line).collect()
    }

    /// Describes the action's parameters, if it has any.
    pub fn details(&self) -> Option<String> {
        Some(match self {
            Self::Fuse(operations) => format!("after {operations} more disk operations"),
            Self::FullDisk(bytes) => format!("{bytes} bytes free"),
            Self::SlowDisk(factor) | Self::SlowLinks(factor) => format!("{factor} times slower"),
            Self::Rot(RotTarget::Anywhere) => "any file".to_owned(),
            Self::Rot(RotTarget::Log) => "WAL".to_owned(),
            Self::Rot(RotTarget::Checkpoint) => "checkpoint".to_owned(),
            Self::Alter(Alteration::Value) => "wrong value".to_owned(),
            Self::Alter(Alteration::Revision) => "wrong revision".to_owned(),
            Self::Alter(Alteration::Missing) => "missing key".to_owned(),
            Self::Alter(Alteration::Extra) => "extra key".to_owned(),
            Self::Partition(shape, direction) => partition(*shape, *direction),
            Self::Flap(shape, direction, period_ns) => {
                let (partition, period_ms) =
                    (partition(*shape, *direction), period_ns / MILLISECOND);
                format!("{partition}, toggles every {period_ms} ms")
            }
            Self::LossyLinks(ppm) => format!("{:.1}%", f64::from(*ppm) / 1e4),
            Self::NarrowLinks(bytes) => format!("{bytes} bytes/s"),
            Self::ClockRate(ppm) => format!("rate {}", *ppm as f64 / 1e6),
            Self::WallJump(ms) => format!("{ms:+} ms"),
            Self::Resize { voters } => format!("to {voters} voters"),
            _ if self.spec().parameters.is_empty() => return None,
            _ => self.parameter_lines().join(", "),
        })
    }
}

fn partition(shape: Shape, direction: Direction) -> String {
    let shape = match shape {
        Shape::Isolate => "one member isolated".to_owned(),
        Shape::Split(size) => format!("a group of {size} isolated"),
        Shape::Halves => "two halves".to_owned(),
        Shape::Bridge => "two halves with a bridge member".to_owned(),
        Shape::Shatter => "all members isolated".to_owned(),
    };
    match direction {
        Direction::Both => shape,
        Direction::Out => format!("{shape}, outbound only"),
        Direction::In => format!("{shape}, inbound only"),
    }
}

/// The inputs for sampling a fault's parameters in a random run.
struct SampleContext<'a> {
    stream: &'a mut Stream,
    members: u64,
    /// The typical duration of a fault.
    length_ns: u64,
}

impl SampleContext<'_> {
    fn shape(&mut self) -> Shape {
        match self.stream.below(10) {
            0..=3 => Shape::Isolate,
            4 | 5 => Shape::Halves,
            6 | 7 => Shape::Split(self.stream.between(1, self.members)),
            8 => Shape::Bridge,
            _ => Shape::Shatter,
        }
    }

    fn direction(&mut self) -> Direction {
        match self.stream.below(10) {
            0..=6 => Direction::Both,
            7 | 8 => Direction::Out,
            _ => Direction::In,
        }
    }

    fn flap(&mut self) -> Action {
        let period_ns = (self.length_ns / self.stream.between(4, 12)).max(MILLISECOND);
        Action::Flap(self.shape(), self.direction(), period_ns)
    }

    fn rot_target(&mut self) -> RotTarget {
        let targets = [RotTarget::Anywhere, RotTarget::Log, RotTarget::Checkpoint];
        *self.stream.pick(&targets)
    }

    fn clock_rate(&mut self) -> u64 {
        *self.stream.pick(&[950_000, 990_000, 1_010_000, 1_050_000])
    }

    fn wall_jump(&mut self) -> Milliseconds {
        let by_ms = *self.stream.pick(&[1, 1000, 3_600_000, 86_400_000]);
        let is_forward = self.stream.chance(500_000);
        if is_forward { by_ms } else { -by_ms }
    }
}

/// Returns the display name of a kind of fault, and the preposition that follows it.
pub(crate) fn label_and_preposition(kind: &str) -> (&str, &'static str) {
    Spec::named(kind).map_or((kind, "on"), |spec| spec.label)
}

/// Returns the display name of a kind of fault, such as "bit rot" for `rot`. Any other string is
/// returned unchanged.
pub fn fault_label(kind: &str) -> &str {
    label_and_preposition(kind).0
}
