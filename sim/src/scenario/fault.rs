//! The faults of a scenario as they are written: `[[fault]]`.

use super::draw::Choice;
use super::source::ScenarioError;
use super::table::{Table, Value};
use super::when::{self, Names};
use crate::plan::kinds::{Length, More, ROWS, Row};
use crate::plan::{Alteration, Predicate, RotPlace, Target, Way};
use crate::units::{Number, Unit};

const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1000 * MILLISECOND;

/// A fault, some of whose numbers are still to be drawn. Faults that it speaks of are numbered by their place in the
/// file; they come before it.
#[derive(Clone, Debug)]
pub(super) struct FaultSpec {
    pub(super) id: String,
    pub(super) row: &'static Row,
    pub(super) numbers: Vec<(&'static str, Number)>,
    pub(super) shape: Choice<Cut>,
    pub(super) way: Choice<Way>,
    pub(super) place: Choice<RotPlace>,
    pub(super) alteration: Choice<Alteration>,
    pub(super) node: Choice<Target>,
    pub(super) from: Moment,
    pub(super) until: Until,
    pub(super) p_ppm: i64,
    pub(super) times: Number,
    pub(super) every: Number,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    Isolate,
    Split,
    Halves,
    Bridge,
    Shatter,
}

#[derive(Clone, Debug)]
pub(super) enum Moment {
    At(Number),
    When(Predicate, Option<Number>),
}

#[derive(Clone, Debug)]
pub(super) enum Until {
    /// The end of the safety phase.
    End,
    /// So long after its beginning.
    For(Number),
    /// At this time of the run.
    At(Number),
    When(Predicate, Option<Number>),
}

/// What the faults of a scenario are read against.
pub(super) struct Surroundings<'a> {
    pub(super) names: Names<'a>,
    /// The longest safety phase.
    pub(super) safety_ns: i64,
}

impl FaultSpec {
    pub(super) fn read(
        mut table: Table<'_>,
        around: &Surroundings<'_>,
    ) -> Result<Self, ScenarioError> {
        let kind = table.require("do", "the kind of fault")?;
        let rows: Vec<_> = ROWS.iter().map(|row| (row.name, row)).collect();
        let row = kind.one_of(&rows)?;
        let id = match table.take("id") {
            Some(value) => read_id(value, &around.names)?,
            None => format!("{}-{}", row.name, around.names.faults.len() + 1),
        };
        let mut numbers = Vec::new();
        for setting in row.numbers {
            let number = table.number(setting.key, setting.unit)?;
            numbers.push((setting.key, number.unwrap_or_else(|| setting.usual.clone())));
        }
        let (shape, way) = read_links(&mut table, row, &around.names)?;
        let place = match row.more {
            More::Place => table.named("place", |value| value.one_of(PLACES))?,
            _ => None,
        };
        let alteration = match row.more {
            More::Alteration => table.named("change", |value| value.one_of(ALTERATIONS))?,
            _ => None,
        };
        let node = read_node(&mut table, row, &around.names)?;
        let from = read_from(&mut table, around)?;
        // Its end may depend on the members that it hit.
        let mut faults = around.names.faults.to_vec();
        faults.push(id.clone());
        let names = Names {
            faults: &faults,
            ..around.names
        };
        let until = read_until(&mut table, row, &names, &from)?;
        let p_ppm = match table.take("p") {
            Some(value) => match value.number(Unit::Share)? {
                Number::Fixed(ppm) => ppm,
                _ => {
                    return Err(value.error(
                        "`p` must be a single probability from 0 to 1, not a range or `one_of`",
                    ));
                }
            },
            None => 1_000_000,
        };
        let times = table.number("repeat", Unit::Count(1, 1000))?;
        let every = table.number("every", Unit::Duration(MILLISECOND))?;
        if every.is_some() && (times.is_none() || matches!(from, Moment::When(..))) {
            return Err(table.error(
                "`every` requires `repeat`, and a `from` that is a time rather than a condition",
            ));
        }
        table.finish()?;
        Ok(Self {
            id,
            row,
            numbers,
            shape: shape.unwrap_or(Choice(vec![Cut::Isolate])),
            way: way.unwrap_or(Choice(vec![Way::Both])),
            alteration: alteration.unwrap_or(Choice(Alteration::ALL.to_vec())),
            place: place.unwrap_or(Choice(vec![RotPlace::Log])),
            node,
            from,
            until,
            p_ppm,
            times: times.unwrap_or(Number::Fixed(1)),
            every: every.unwrap_or(Number::Fixed(SECOND)),
        })
    }

    /// The kind of fault, as it is counted when it is injected.
    pub(super) fn kind_name(&self) -> &'static str {
        self.row.name
    }
}

pub(super) const PLACES: &[(&str, RotPlace)] = &[
    ("log", RotPlace::Log),
    ("image", RotPlace::Image),
    ("anywhere", RotPlace::Anywhere),
];
pub(super) const ALTERATIONS: &[(&str, Alteration)] = &[
    ("value", Alteration::Value),
    ("revision", Alteration::Revision),
    ("missing", Alteration::Missing),
    ("extra", Alteration::Extra),
];
pub(super) const CUTS: &[(&str, Cut)] = &[
    ("isolate", Cut::Isolate),
    ("split", Cut::Split),
    ("halves", Cut::Halves),
    ("bridge", Cut::Bridge),
    ("shatter", Cut::Shatter),
];
pub(super) const WAYS: &[(&str, Way)] = &[("both", Way::Both), ("out", Way::Out), ("in", Way::In)];

fn read_id(value: Value<'_>, names: &Names<'_>) -> Result<String, ScenarioError> {
    let expected =
        "an ID such as \"cut\": a lowercase letter, then lowercase letters, digits or hyphens";
    let id = value.text(expected)?;
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_word = id.starts_with(|letter: char| letter.is_ascii_lowercase());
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

type Links = (Option<Choice<Cut>>, Option<Choice<Way>>);

fn read_links(table: &mut Table<'_>, row: &Row, names: &Names<'_>) -> Result<Links, ScenarioError> {
    if row.more != More::Links {
        return Ok((None, None));
    }
    let members = names.members;
    let shape = table.named("shape", |value| {
        let cut = value.one_of(CUTS)?;
        if cut == Cut::Bridge && members < 3 {
            return Err(value.error(
                "the shape \"bridge\" requires at least 3 members in every run: \
                 raise `members` in [cluster]",
            ));
        }
        Ok(cut)
    })?;
    if let Some(value) = table.take("size") {
        let is_split = |choice: &Choice<Cut>| choice.0.contains(&Cut::Split);
        if !shape.as_ref().is_some_and(is_split) {
            return Err(value.error("`size` requires `shape = \"split\"`"));
        }
        let size = value.number(Unit::Count(1, 4))?;
        if size.most() as u64 >= members {
            return Err(value.error(format!(
                "`size` is too large: {} must be less than the smallest cluster size, which is {members}",
                size.most()
            )));
        }
    }
    Ok((shape, table.named("way", |value| value.one_of(WAYS))?))
}

fn read_node(
    table: &mut Table<'_>,
    row: &Row,
    names: &Names<'_>,
) -> Result<Choice<Target>, ScenarioError> {
    if row.hits_all {
        return Ok(Choice(vec![Target::Any]));
    }
    let read = |value: Value<'_>| {
        let expected = format!(
            "\"any\", \"leader\", \"follower\", \"m1\" to \"m{}\", \"ID.target\" or \"not ID.target\", where \
             ID names an earlier fault",
            names.members
        );
        let text = value.text(&expected)?;
        let (is_other, id) = match text.strip_prefix("not ") {
            Some(id) => (true, id),
            None => (false, text),
        };
        let fault = id.strip_suffix(".target").and_then(|id| names.fault(id));
        Ok(match (text, names.member(text), fault) {
            ("any", ..) => Target::Any,
            ("leader", ..) => Target::Leader,
            ("follower", ..) => Target::Follower,
            (_, Some(number), _) => Target::Member(number),
            (_, _, Some(fault)) if is_other => Target::NotSameAs(fault),
            (_, _, Some(fault)) => Target::SameAs(fault),
            _ => return Err(value.unexpected(&expected)),
        })
    };
    let node = table.named("node", read)?;
    Ok(node.unwrap_or(Choice(vec![Target::Any])))
}

/// `{ when = "..", at_most = ".." }`
fn read_when(
    value: Value<'_>,
    names: &Names<'_>,
) -> Result<(Predicate, Option<Number>), ScenarioError> {
    let mut table = value.table("the trigger".to_owned())?;
    let condition = table.require("when", "a condition such as \"leader.last > 20\"")?;
    let predicate = when::read(condition, names)?;
    let at_most = table.number("at_most", Unit::Duration(0))?;
    table.finish()?;
    Ok((predicate, at_most))
}

fn is_when(value: Value<'_>) -> bool {
    let table = value.table(String::new());
    table.is_ok_and(|mut table| table.take("one_of").is_none())
}

fn read_from(table: &mut Table<'_>, around: &Surroundings<'_>) -> Result<Moment, ScenarioError> {
    let expected = "a time such as \"5s\", or { when = \"leader.last > 20\" }";
    let value = table.require("from", expected)?;
    if is_when(value) {
        let (predicate, at_most) = read_when(value, &around.names)?;
        return Ok(Moment::When(predicate, at_most));
    }
    let number = value.number(Unit::Duration(0))?;
    if number.least() >= around.safety_ns {
        return Err(value.error(format!(
            "this fault would never start, because faults stop by {} s: use an earlier `from`, or raise \
             `safety` in [time]",
            around.safety_ns as f64 / 1e9
        )));
    }
    Ok(Moment::At(number))
}

fn read_until(
    table: &mut Table<'_>,
    row: &Row,
    names: &Names<'_>,
    from: &Moment,
) -> Result<Until, ScenarioError> {
    if !row.length.is_said() {
        return Ok(Until::End); // Its keys are unknown then.
    }
    let mut found = Vec::new();
    if let Some(value) = table.take("for") {
        found.push(Until::For(value.number(Unit::Duration(1))?));
    }
    if row.length == Length::Absence
        && let Some(value) = table.take("restart_after")
    {
        found.push(Until::For(value.number(Unit::Duration(1))?));
    }
    if let Some(value) = table.take("until") {
        if is_when(value) {
            let (predicate, at_most) = read_when(value, names)?;
            found.push(Until::When(predicate, at_most));
        } else {
            let until = value.number(Unit::Duration(1))?;
            let Moment::At(from) = from else {
                return Err(value.error(
                    "`until` cannot be a time when `from` is a condition: use `for` with a duration",
                ));
            };
            if until.least() <= from.most() {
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
    Ok(found.pop().unwrap_or(match row.name {
        "crash" | "power-loss" => Until::For(Number::Between(50 * MILLISECOND, 2 * SECOND)),
        "rolling-restart" => Until::For(Number::Fixed(3 * SECOND)),
        _ => Until::End,
    }))
}
