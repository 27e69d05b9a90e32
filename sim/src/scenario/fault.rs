//! Parses the `[[fault]]` tables of a scenario.

use super::calibrated;
use super::deployment::{CHOSEN_REGIONS, read_pair};
use super::sampler::Choice;
use super::source::Parsed;
use super::table::{Table, Value};
use super::when::{self, Names};
use crate::case::deployment::Topology;
use crate::case::plan::{
    Alteration, Direction, Extent, Predicate, RotTarget, Shape, Target, VOTERS_MAX,
};
use crate::case::points::POINTS;
use crate::runtime::action::{ExtraKeys, FaultDuration, SPECS, Spec};
use crate::runtime::units::{Number, Unit};

const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1000 * MILLISECOND;

/// A parsed `[[fault]]` table of a scenario file. A setting can be a range or a `one_of` list,
/// whose concrete value is chosen later from the run's seed. A reference to another fault is stored
/// as that fault's index in the file.
#[derive(Clone, Debug)]
pub(super) struct FaultSpec {
    pub(super) id: String,
    pub(super) kind_spec: &'static Spec,
    pub(super) numbers: Vec<(&'static str, Number)>,
    pub(super) shape: Choice<Shape>,
    pub(super) direction: Choice<Direction>,
    pub(super) rot_target: Choice<RotTarget>,
    pub(super) alteration: Choice<Alteration>,
    pub(super) node: Choice<Target>,
    pub(super) extent: Extent,
    pub(super) hits_clients: bool,
    pub(super) from: Start,
    pub(super) until: Until,
    pub(super) p_ppm: i64,
    pub(super) repeat: Number,
    pub(super) every: Number,
}

#[derive(Clone, Debug)]
pub(super) enum Start {
    At(Number),
    When(Predicate, Option<Number>),
    /// The fault starts right after one of `points` is reached for the `occurrence`th time.
    After {
        points: Choice<&'static str>,
        occurrence: Number,
        at_most: Option<Number>,
    },
}

#[derive(Clone, Debug)]
pub(super) enum Until {
    /// The fault lasts until the workload stops and the simulator heals the cluster.
    End,
    /// The fault lasts for this duration.
    For(Number),
    /// The fault ends at this time, measured from the start of the run.
    At(Number),
    When(Predicate, Option<Number>),
}

/// The parts of a scenario that are needed to validate a fault.
pub(super) struct FaultContext<'a> {
    pub(super) names: Names<'a>,
    /// The longest time for which the workload runs and faults are injected. The actual duration
    /// can vary by seed. Validation rejects a fault that cannot start before this limit, because
    /// that fault would never occur.
    pub(super) safety_ns: i64,
    pub(super) topology: Option<&'a Topology>,
    pub(super) is_production: bool,
}

impl FaultSpec {
    pub(super) fn read(mut table: Table<'_>, context: &FaultContext<'_>) -> Parsed<Self> {
        let kind = table.require("do", "the kind of fault")?;
        let kind_specs: Vec<_> = SPECS.iter().map(|it| (it.name, it)).collect();
        let kind_spec = kind.one_of(&kind_specs)?;
        if context.is_production {
            calibrated::check_kind(kind, kind_spec.name)?;
        }
        let id = match table.take("id") {
            Some(value) => read_id(value, &context.names)?,
            None => format!("{}-{}", kind_spec.name, context.names.faults.len() + 1),
        };
        let mut numbers = Vec::new();
        for parameter in kind_spec.parameters {
            let number = table.number(parameter.key, parameter.unit)?;
            let number = number.unwrap_or_else(|| parameter.default.clone());
            numbers.push((parameter.key, number));
        }
        let (shape, direction) = read_partition_keys(&mut table, kind_spec, &context.names)?;
        let rot_target = match kind_spec.extra_keys {
            ExtraKeys::RotTarget => table.one_of("place", ROT_TARGETS)?,
            _ => None,
        };
        let alteration = match kind_spec.extra_keys {
            ExtraKeys::Alteration => table.one_of("change", ALTERATIONS)?,
            _ => None,
        };
        let (node, extent) = read_targets(&mut table, kind_spec, context)?;
        let isolates = shape
            .iter()
            .flat_map(|it| &it.0)
            .all(|it| *it == Shape::Isolate);
        if extent != Extent::Target && !isolates {
            return Err(table.error(
                "a partition separates a region or a list of members from the rest: remove `shape`",
            ));
        }
        let hits_clients = read_clients(&mut table, kind_spec, &extent)?;
        let is_one_way = direction
            .iter()
            .flat_map(|it| &it.0)
            .any(|it| *it != Direction::Both);
        if (hits_clients || matches!(extent, Extent::Link(_))) && (is_one_way || !isolates) {
            return Err(table.error(
                "a fault with `link` or `clients` cuts both ways around its target: remove `way` and `shape`",
            ));
        }
        let from = match kind_spec.duration {
            FaultDuration::Setting => Start::At(Number::Fixed(0)),
            _ => read_from(&mut table, context)?,
        };
        // Add this fault's ID to the names that its `until` condition can use, because the
        // condition is allowed to refer to the fault itself. For example, `ID.target.last > 20`
        // tests the last log index of the member that the fault `ID` targets.
        let mut faults = context.names.faults.to_vec();
        faults.push(id.clone());
        let names = Names {
            faults: &faults,
            ..context.names
        };
        let until = read_until(
            &mut table,
            kind_spec,
            &names,
            &from,
            context.topology.is_some(),
        )?;
        let p_ppm = match table.take("p") {
            Some(value) => match value.number(Unit::Fraction)? {
                Number::Fixed(ppm) => ppm,
                _ => {
                    return Err(value.error(
                        "`p` must be a single probability from 0 to 1, not a range or `one_of`",
                    ));
                }
            },
            None => 1_000_000,
        };
        let repeat = table.number("repeat", Unit::Count(1, 1000))?;
        let every = table.number("every", Unit::Duration(MILLISECOND))?;
        if every.is_some() && (repeat.is_none() || !matches!(from, Start::At(_))) {
            return Err(table.error(
                "`every` requires `repeat`, and a `from` that is a time rather than a condition",
            ));
        }
        table.finish()?;
        Ok(Self {
            id,
            kind_spec,
            numbers,
            shape: shape.unwrap_or(Choice(vec![Shape::Isolate])),
            direction: direction.unwrap_or(Choice(vec![Direction::Both])),
            alteration: alteration.unwrap_or(Choice(Alteration::ALL.to_vec())),
            rot_target: rot_target.unwrap_or(Choice(vec![RotTarget::Log])),
            node,
            extent,
            hits_clients,
            from,
            until,
            p_ppm,
            repeat: repeat.unwrap_or(Number::Fixed(1)),
            every: every.unwrap_or(Number::Fixed(SECOND)),
        })
    }

    /// Returns the name of the fault's kind, such as `crash`. A run counts its injected faults
    /// under these names.
    pub(super) fn kind_name(&self) -> &'static str {
        self.kind_spec.name
    }
}

/// The value of `for` in a fault that has no end.
pub(super) const FOREVER: &str = "forever";
/// The kinds of fault that can hit the link between two regions, and the clients' connections.
const ROUTE_KINDS: [&str; 4] = ["partition", "flap", "slow-links", "lossy-links"];

pub(super) const ROT_TARGETS: &[(&str, RotTarget)] = &[
    ("log", RotTarget::Log),
    ("image", RotTarget::Checkpoint),
    ("anywhere", RotTarget::Anywhere),
];
pub(super) const ALTERATIONS: &[(&str, Alteration)] = &[
    ("value", Alteration::Value),
    ("revision", Alteration::Revision),
    ("missing", Alteration::Missing),
    ("extra", Alteration::Extra),
];
/// Stands for a split of any size, because the size has its own key.
pub(super) const SPLIT: Shape = Shape::Split(0);
pub(super) const SHAPES: &[(&str, Shape)] = &[
    ("isolate", Shape::Isolate),
    ("split", SPLIT),
    ("halves", Shape::Halves),
    ("bridge", Shape::Bridge),
    ("shatter", Shape::Shatter),
];
pub(super) const DIRECTIONS: &[(&str, Direction)] = &[
    ("both", Direction::Both),
    ("out", Direction::Out),
    ("in", Direction::In),
];

fn read_id(value: Value<'_>, names: &Names<'_>) -> Parsed<String> {
    let expected =
        "an ID such as \"cut\": a lowercase letter, then lowercase letters, digits or hyphens";
    let id = value.text(expected)?;
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_word = id.starts_with(|character: char| character.is_ascii_lowercase());
    if !is_word || !id.bytes().all(is_plain) {
        return Err(value.unexpected(expected));
    }
    let is_member = |id: &str| {
        let number = id.strip_prefix('m').unwrap_or_default();
        !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    };
    if ["cluster", "leader", "follower", "any", "not"].contains(&id) || is_member(id) {
        return Err(value.error(format!("the fault ID \"{id}\" is reserved: choose another")));
    }
    if names.fault(id).is_some() {
        return Err(value.error(format!(
            "duplicate fault ID \"{id}\": each fault needs its own"
        )));
    }
    Ok(id.to_owned())
}

type PartitionKeys = (Option<Choice<Shape>>, Option<Choice<Direction>>);

fn read_partition_keys(
    table: &mut Table<'_>,
    kind_spec: &Spec,
    names: &Names<'_>,
) -> Parsed<PartitionKeys> {
    if kind_spec.extra_keys != ExtraKeys::Partition {
        return Ok((None, None));
    }
    let members = names.members;
    let shape = table.named("shape", |value| {
        let shape = value.one_of(SHAPES)?;
        if shape == Shape::Bridge && members < 3 {
            return Err(value.error(
                "the shape \"bridge\" requires at least 3 members in every run: \
                 raise `members` in [cluster]",
            ));
        }
        Ok(shape)
    })?;
    if let Some(value) = table.take("size") {
        let is_split = |choice: &Choice<Shape>| choice.0.contains(&SPLIT);
        if !shape.as_ref().is_some_and(is_split) {
            return Err(value.error("`size` requires `shape = \"split\"`"));
        }
        let size = value.number(Unit::Count(1, VOTERS_MAX as i64 - 1))?;
        if size.max() as u64 >= members {
            return Err(value.error(format!(
                "`size` is too large: {} must be less than the smallest cluster size, which is {members}",
                size.max()
            )));
        }
    }
    Ok((shape, table.one_of("way", DIRECTIONS)?))
}

/// Parses `clients`. A link between two regions carries their clients' connections by default.
fn read_clients(table: &mut Table<'_>, kind_spec: &Spec, extent: &Extent) -> Parsed<bool> {
    if !ROUTE_KINDS.contains(&kind_spec.name) {
        return Ok(false);
    }
    let given = table.take("clients").map(|it| it.boolean()).transpose()?;
    Ok(given.unwrap_or(matches!(extent, Extent::Link(_))))
}

/// Parses `node`, `region` or `link`.
fn read_targets(
    table: &mut Table<'_>,
    kind_spec: &Spec,
    context: &FaultContext<'_>,
) -> Parsed<(Choice<Target>, Extent)> {
    if kind_spec.targets_all {
        return Ok((Choice(vec![Target::Any]), Extent::Target));
    }
    let (node, region) = (table.take("node"), table.take("region"));
    if ROUTE_KINDS.contains(&kind_spec.name)
        && let Some(link) = table.take("link")
    {
        if node.or(region).is_some() {
            return Err(link.error("use only one of `node`, `region` and `link`"));
        }
        return read_link(link, context.topology);
    }
    let (target, extent) = match (node, region) {
        (Some(_), Some(region)) => return Err(region.error("use either `node` or `region`")),
        (None, Some(region)) => read_region(region, context.topology)?,
        (Some(node), None) if node.is_array() => {
            let numbers = context.names.read_members(node)?;
            (Target::Member(numbers[0]), Extent::Members(numbers))
        }
        (_, None) => return Ok((read_node(table, &context.names)?, Extent::Target)),
    };
    if kind_spec.changes_members {
        return Err(table
            .error("the simulated operator changes one member at a time: name a single `node`"));
    }
    Ok((Choice(vec![target]), extent))
}

fn read_region(value: Value<'_>, topology: Option<&Topology>) -> Parsed<(Target, Extent)> {
    let Some(topology) = topology.filter(|it| !it.regions.is_empty()) else {
        return Err(value.error("the scenario has no regions: add [[region]] tables"));
    };
    let [leader, any] = CHOSEN_REGIONS;
    let mut names = vec![
        (leader, (Target::Leader, Extent::Region)),
        (any, (Target::Any, Extent::Region)),
    ];
    for (index, region) in topology.regions.iter().enumerate() {
        if let Some(first) = topology.first_member_in(&[index]) {
            let all = (first..first + region.members).collect();
            names.push((&region.name, (Target::Member(first), Extent::Members(all))));
        }
    }
    value.one_of(&names)
}

fn read_link(value: Value<'_>, topology: Option<&Topology>) -> Parsed<(Choice<Target>, Extent)> {
    let ends = read_pair(value, topology.map_or(&[], |it| &it.regions))?;
    match topology.and_then(|it| it.first_member_in(&ends)) {
        Some(first) => Ok((Choice(vec![Target::Member(first)]), Extent::Link(ends))),
        None => Err(value.error("neither region has members, so nothing uses this link")),
    }
}

fn read_node(table: &mut Table<'_>, names: &Names<'_>) -> Parsed<Choice<Target>> {
    let read = |value: Value<'_>| {
        let expected = format!(
            "\"any\", \"leader\", \"follower\", \"m1\" to \"m{}\", \"ID.target\" or \"not ID.target\", where \
             ID names an earlier fault",
            names.members
        );
        let text = value.text(&expected)?;
        let id = text.strip_prefix("not ").unwrap_or(text);
        let fault = id.strip_suffix(".target").and_then(|id| names.fault(id));
        Ok(match (text, names.member(text), fault) {
            ("any", ..) => Target::Any,
            ("leader", ..) => Target::Leader,
            ("follower", ..) => Target::Follower,
            (_, Some(number), _) => Target::Member(number),
            (_, _, Some(fault)) if id != text => Target::NotSameAs(fault),
            (_, _, Some(fault)) => Target::SameAs(fault),
            _ => return Err(value.unexpected(&expected)),
        })
    };
    let node = table.named("node", read)?;
    Ok(node.unwrap_or(Choice(vec![Target::Any])))
}

/// Parses the start or end trigger of a fault, in the form that has a condition and an optional
/// timeout: `{ when = "..", at_most = ".." }`.
fn read_when(value: Value<'_>, names: &Names<'_>) -> Parsed<(Predicate, Option<Number>)> {
    let mut table = value.table("the trigger".to_owned())?;
    let condition = table.require("when", "a condition such as \"leader.last > 20\"")?;
    let predicate = when::read(condition, names)?;
    let at_most = table.number("at_most", Unit::Duration(0))?;
    table.finish()?;
    Ok((predicate, at_most))
}

/// Parses a start trigger of the form `{ after = "..", occurrence = .., at_most = ".." }`. Returns
/// `None` if `value` has another form.
fn read_after(value: Value<'_>) -> Parsed<Option<Start>> {
    let Ok(mut table) = value.table("the trigger".to_owned()) else {
        return Ok(None);
    };
    let names: Vec<_> = POINTS.iter().map(|it| (it.name, it.name)).collect();
    let Some(points) = table.one_of("after", &names)? else {
        return Ok(None);
    };
    let occurrence = table.number("occurrence", Unit::Count(1, 1_000_000))?;
    let at_most = table.number("at_most", Unit::Duration(0))?;
    table.finish()?;
    Ok(Some(Start::After {
        points,
        occurrence: occurrence.unwrap_or(Number::Fixed(1)),
        at_most,
    }))
}

fn is_when(value: Value<'_>) -> bool {
    let table = value.table(String::new());
    table.is_ok_and(|mut table| table.take("one_of").is_none())
}

fn read_from(table: &mut Table<'_>, context: &FaultContext<'_>) -> Parsed<Start> {
    let expected = "a time such as \"5s\", or { when = \"leader.last > 20\" }";
    let value = table.require("from", expected)?;
    if let Some(after) = read_after(value)? {
        return Ok(after);
    }
    if is_when(value) {
        let (predicate, at_most) = read_when(value, &context.names)?;
        return Ok(Start::When(predicate, at_most));
    }
    let number = value.number(Unit::Duration(0))?;
    if number.min() >= context.safety_ns {
        return Err(value.error(format!(
            "this fault would never start, because faults stop by {} s: use an earlier `from`, or raise \
             `safety` in [time]",
            context.safety_ns as f64 / 1e9
        )));
    }
    Ok(Start::At(number))
}

fn read_length(value: Value<'_>, kind_spec: &Spec) -> Parsed<Until> {
    if value.text("") != Ok(FOREVER) {
        return Ok(Until::For(value.number(Unit::Duration(1))?));
    }
    match kind_spec.name {
        "rolling-restart" => Err(value.unexpected("the time in which all members restart")),
        _ => Ok(Until::End),
    }
}

fn read_until(
    table: &mut Table<'_>,
    kind_spec: &Spec,
    names: &Names<'_>,
    from: &Start,
    is_deployment: bool,
) -> Parsed<Until> {
    if !kind_spec.duration.is_configurable() {
        return Ok(Until::End); // This kind of fault has no duration to configure. Return without reading `for` and `until`, so that `Table::finish` rejects them as unknown settings.
    }
    let mut found = Vec::new();
    if let Some(value) = table.take("for") {
        found.push(read_length(value, kind_spec)?);
    }
    if kind_spec.duration == FaultDuration::Downtime
        && let Some(value) = table.take("restart_after")
    {
        found.push(read_length(value, kind_spec)?);
    }
    if let Some(value) = table.take("until") {
        if is_when(value) {
            let (predicate, at_most) = read_when(value, names)?;
            found.push(Until::When(predicate, at_most));
        } else {
            let until = value.number(Unit::Duration(1))?;
            let Start::At(from) = from else {
                return Err(value.error(
                    "`until` cannot be a time when `from` is a condition: use `for` with a duration",
                ));
            };
            if until.min() <= from.max() {
                return Err(value
                    .error("`until` must be later than `from`, for every value in their ranges"));
            }
            found.push(Until::At(until));
        }
    }
    if found.len() > 1 {
        return Err(table.error(
            "the fault has more than one end: use only one of `for`, `until` and `restart_after`",
        ));
    }
    // The short default downtime would make the loss of a region look harmless.
    if is_deployment && found.is_empty() && kind_spec.duration == FaultDuration::Downtime {
        return Err(table.error(
            "say how long the members stay down: set `for`, such as \"30s\", or \"forever\"",
        ));
    }
    Ok(found.pop().unwrap_or(match kind_spec.name {
        "crash" | "stop" | "power-loss" => {
            Until::For(Number::Between(50 * MILLISECOND, 2 * SECOND))
        }
        "rolling-restart" => Until::For(Number::Fixed(3 * SECOND)),
        _ => Until::End,
    }))
}
