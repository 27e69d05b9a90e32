//! Scenario files for `quorate-sim chaos`, which tests a client program against a real cluster.
//!
//! The syntax, the values and the error messages are those of other scenarios. The program under
//! test replaces the `[[load]]` tables, and its requests can trigger faults.

mod fault;

use std::time::Duration;

use toml::de::DeTable;

pub use self::fault::{Fault, Kind, Node, Traffic, Trigger};
use super::sampler::{Choice, Sampler};
use super::source::{Parsed, Source};
use super::table::{Table, Value};
use super::{ScenarioError, read_header, read_seed};
use crate::runtime::units::{Number, Unit};

const OCCURRENCES: Unit = Unit::Count(1, 1_000_000);

/// A parsed and validated chaos scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Script {
    /// The seed to run unless the command line specifies seeds.
    pub seed: Option<u64>,
    safety: Option<Number>,
    faults: Vec<FaultSpec>,
}

/// A `[[fault]]` table, before the seed resolves its random choices.
#[derive(Clone, Debug)]
struct FaultSpec {
    id: String,
    kind: Kind,
    from: Start,
    node: Choice<Node>,
    duration: Number,
    compact: Choice<bool>,
    p_ppm: Number,
    repeat: Number,
    /// The distance between repetitions, in the unit of `from`: nanoseconds or occurrences.
    every: Number,
}

#[derive(Clone, Debug)]
enum Start {
    At(Number),
    After {
        traffic: Choice<Traffic>,
        prefix: String,
        occurrence: Number,
        since: Number,
    },
}

impl Script {
    /// Parses and validates a scenario. `file` is the name to use in error messages.
    pub fn parse(file: &str, text: &str) -> Result<Self, ScenarioError> {
        let source = Source { file, text };
        let parsed = DeTable::parse(text).map_err(|error| source.syntax_error(&error))?;
        let mut root = Table::new(&source, "the scenario", 0..0, parsed.get_ref());
        read_header(&mut root)?;
        if let Some(load) = root.peek("load") {
            return Err(load.error(
                "a chaos scenario has no [[load]] tables, because the command is the workload",
            ));
        }
        let seed = root.take("seed").map(read_seed).transpose()?;
        let mut safety = None;
        if let Some(mut time) = root.table("time")? {
            safety = time.number("safety", Unit::Duration(1))?;
            time.finish()?;
        }
        let faults = (1..).zip(root.tables("fault")?);
        let faults = faults.map(|(number, table)| FaultSpec::read(table, number));
        let faults = faults.collect::<Parsed<_>>()?;
        root.finish()?;
        Ok(Self {
            seed,
            safety,
            faults,
        })
    }

    /// Parses the keys of a single `[[fault]]` table.
    pub fn parse_fault(text: &str) -> Result<Self, ScenarioError> {
        let source = Source { file: "", text };
        let parsed = DeTable::parse(text).map_err(|error| source.syntax_error(&error))?;
        let table = Table::new(&source, "the fault", 0..0, parsed.get_ref());
        Ok(Self {
            seed: None,
            safety: None,
            faults: vec![FaultSpec::read(table, 1)?],
        })
    }

    /// Returns the kind of each `[[fault]]` table.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> {
        self.faults.iter().map(|spec| spec.kind)
    }

    /// Returns the time after which faults stop, if the scenario sets one.
    pub fn safety(&self, seed: u64) -> Option<Duration> {
        let sampled = Sampler::new(seed).number("time.safety", self.safety.as_ref()?);
        Some(Duration::from_nanos(sampled as u64))
    }

    /// Returns the name and the repeat of each of [`Self::faults`], followed by the faults that
    /// `seed` may have left out.
    pub fn fault_names(&self, seed: u64) -> Vec<(String, i64)> {
        let (mut planned, mut all) = (Vec::new(), Vec::new());
        for (number, spec) in (1..).zip(&self.faults) {
            // The IDs of a chaos scenario need not be unique.
            let name = format!("{} (table {number})", spec.id.escape_debug());
            let repeats = spec.sample(Sampler::new(seed)).len() as i64;
            planned.extend((1..=repeats).map(|it| (name.clone(), it)));
            all.push((name, 1));
        }
        [planned, all].concat()
    }

    /// Resolves the scenario's random choices for `seed`.
    pub fn faults(&self, seed: u64) -> Vec<Fault> {
        let specs = self.faults.iter();
        specs.flat_map(|it| it.sample(Sampler::new(seed))).collect()
    }
}

/// Formats `faults` as a scenario file that has no random choices.
pub fn write(name: &str, faults: &[Fault]) -> String {
    let header = format!("format = 1\nname = {}", serde_json::Value::from(name));
    let parts = std::iter::once(header).chain(faults.iter().map(Fault::to_table));
    parts.collect::<Vec<_>>().join("\n\n") + "\n"
}

impl FaultSpec {
    fn read(mut table: Table<'_>, number: usize) -> Parsed<Self> {
        let kind = table.require("do", "the kind of fault")?;
        let kind = kind.one_of(&Kind::NAMES)?;
        let id = match table.take("id") {
            Some(value) => value.text("an ID such as \"cut\"")?.to_owned(),
            None => format!("{kind}-{number}"),
        };
        let from = match (table.take("from"), kind.acts_on()) {
            (Some(value), _) => read_from(value, kind)?,
            (None, Some(it)) => Start::After {
                traffic: Choice(vec![it]),
                prefix: String::new(),
                occurrence: Number::Fixed(1),
                since: Number::Fixed(0),
            },
            (None, None) => Start::At(Number::Fixed(0)),
        };
        let node = match kind.targets_member() {
            true => table.one_of("node", &Node::NAMES)?,
            false => None,
        };
        let compact = match kind {
            Kind::WatchReset | Kind::WatchStall => table.flag("compact")?,
            _ => None,
        };
        let duration = read_duration(&mut table, kind)?;
        let p_ppm = table.number("p", Unit::Fraction)?;
        let repeat = table.number("repeat", Unit::Count(1, 1000))?;
        let (unit, default_every) = match from {
            Start::At(_) => (Unit::Duration(1), 1_000_000_000),
            Start::After { .. } => (OCCURRENCES, 1),
        };
        let every = table.number("every", unit)?;
        if every.is_some() && repeat.is_none() {
            return Err(table.error("`every` requires `repeat`"));
        }
        table.finish()?;
        Ok(Self {
            id,
            kind,
            from,
            node: node.unwrap_or(Choice(vec![Node::Any])),
            duration,
            compact: compact.unwrap_or(Choice(vec![false])),
            p_ppm: p_ppm.unwrap_or(Number::Fixed(1_000_000)),
            repeat: repeat.unwrap_or(Number::Fixed(1)),
            every: every.unwrap_or(Number::Fixed(default_every)),
        })
    }

    fn sample(&self, sampler: Sampler) -> Vec<Fault> {
        let name = |key: &str| format!("fault.{}.{key}", self.id);
        let number = |key: &str, number: &Number| sampler.number(&name(key), number) as u64;
        let p_ppm = number("p", &self.p_ppm) as u32;
        if !sampler.stream(&name("present")).chance(p_ppm) {
            return Vec::new();
        }
        let repetition = |index: u64| {
            let offset = index * number("every", &self.every);
            let trigger = match &self.from {
                Start::At(time) => Trigger::At(Duration::from_nanos(number("from", time) + offset)),
                Start::After {
                    traffic,
                    prefix,
                    occurrence,
                    ..
                } => Trigger::After {
                    traffic: sampler.choice(&name("after"), traffic),
                    prefix: prefix.clone(),
                    occurrence: number("occurrence", occurrence) + offset,
                },
            };
            Fault {
                kind: self.kind,
                trigger,
                since: match &self.from {
                    Start::At(_) => Duration::ZERO,
                    Start::After { since, .. } => Duration::from_nanos(number("since", since)),
                },
                node: sampler.choice(&name(&format!("node.{index}")), &self.node),
                duration: Duration::from_nanos(number(&format!("for.{index}"), &self.duration)),
                compact: sampler.choice(&name(&format!("compact.{index}")), &self.compact),
            }
        };
        let repetitions = 0..number("repeat", &self.repeat);
        repetitions.map(repetition).collect()
    }
}

fn read_from(value: Value<'_>, kind: Kind) -> Parsed<Start> {
    let table = value.table("the trigger".to_owned()).ok();
    let Some(mut table) = table.filter(|table| table.peek("one_of").is_none()) else {
        if let Some(traffic) = kind.acts_on() {
            return Err(value.error(format!(
                "\"{kind}\" acts on one message, so it cannot start at a time: use \
                 {{ after = \"{traffic}\", occurrence = 1 }}"
            )));
        }
        return Ok(Start::At(value.number(Unit::Duration(0))?));
    };
    let mut names = Traffic::NAMES.to_vec();
    names.retain(|(_, traffic)| kind.accepts(*traffic));
    let after = table.require("after", "the messages to count, such as \"txn\"")?;
    let traffic = after.choice(|value| value.one_of(&names))?;
    let occurrence = table.number("occurrence", OCCURRENCES)?;
    let since = table.number("since", Unit::Duration(0))?;
    let mut prefix = "";
    if let Some(value) = table.take("prefix") {
        let has_no_key = |it: &Traffic| matches!(it, Traffic::KeepAlive | Traffic::LeaseGrant);
        if traffic.0.iter().any(has_no_key) {
            return Err(value.error("lease requests have no key: remove `prefix`"));
        }
        prefix = value.text("a key prefix")?;
    }
    table.finish()?;
    let occurrence = occurrence.unwrap_or(Number::Fixed(1));
    Ok(Start::After {
        traffic,
        prefix: prefix.to_owned(),
        occurrence,
        since: since.unwrap_or(Number::Fixed(0)),
    })
}

fn read_duration(table: &mut Table<'_>, kind: Kind) -> Parsed<Number> {
    let Some(default) = kind.default_duration() else {
        return Ok(Number::Fixed(0));
    };
    let mut duration = table.number("for", Unit::Duration(0))?;
    if duration.is_none() && kind == Kind::Crash {
        duration = table.number("restart_after", Unit::Duration(0))?;
    }
    Ok(duration.unwrap_or(Number::Fixed(default.as_nanos() as i64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIO: &str = r#"
format = 1
name = "example"

[time]
safety = "5s"

[[fault]]
do = "lost-response"
from = { after = "txn", occurrence = 3, prefix = "/a\"b/" }
repeat = 2
every = 4

[[fault]]
do = "crash"
node = "leader"
from = "1s"
restart_after = "250ms"

[[fault]]
do = "watch-reset"
compact = true

[[fault]]
do = "transfer"
p = 0
"#;

    #[test]
    fn tables_resolve_to_faults() {
        let script = Script::parse("example.toml", SCENARIO).unwrap();
        let faults: Vec<_> = script.faults(1).iter().map(Fault::to_string).collect();
        let expected = [
            "lost-response at txn 3 on /a\"b/",
            "lost-response at txn 7 on /a\"b/",
            "crash of the leader at 1s for 250ms",
            "watch-reset with compaction at watch-event 1 for 300ms",
        ];
        assert_eq!(faults, expected);
        assert_eq!(script.safety(1), Some(Duration::from_secs(5)));
    }

    #[test]
    fn written_faults_parse_back() {
        let faults = Script::parse("example.toml", SCENARIO).unwrap().faults(1);
        let script = Script::parse("copy.toml", &write("copy", &faults)).unwrap();
        assert_eq!(script.faults(2), faults);
    }

    #[test]
    fn invalid_faults_are_rejected() {
        for (text, message) in [
            ("do = 'rot'", "expected one of \"lost-response\""),
            ("do = 'delay'\nfrom = '1s'", "cannot start at a time"),
            ("do = 'delay'\nnode = 'm1'", "unknown key `node`"),
            ("do = 'compact'\nfor = '1s'", "unknown key `for`"),
            ("do = 'crash'\nevery = '1s'", "requires `repeat`"),
            (
                "do = 'watch-reset'\nfrom = { after = 'put' }",
                "one of \"watch-event\"",
            ),
            (
                "do = 'crash'\nfrom = { after = 'keep-alive', prefix = 'a' }",
                "have no key",
            ),
        ] {
            let error = Script::parse_fault(text).unwrap_err();
            assert!(error.message.contains(message), "{text}: {error}");
        }
        let error = Script::parse("a", "format = 1\nname = 'a'\n[[load]]\nkind = 'put'");
        assert!(error.unwrap_err().message.contains("is the workload"));
    }
}
