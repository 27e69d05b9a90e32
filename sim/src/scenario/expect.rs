//! Coverage requirements of a scenario (its `[expect]` table), evaluated over all of its seeds
//! together.
//!
//! These requirements do not select which correctness properties are checked: every run checks all
//! of them, and any violation fails the run. The requirements only guard against vacuous passes.
//! For example, a scenario that tests watches across a compaction proves nothing if no compaction
//! occurred.

use std::collections::BTreeMap;

use super::source::Parsed;
use super::table::Table;
use crate::case::points::POINTS;
use crate::properties::{PROPERTIES, Property};

/// The coverage that a scenario requires: the properties to check, the situations to reach and the
/// faults to inject. Each requirement must be met in at least one run of the scenario.
#[derive(Clone, Debug, Default)]
pub struct Expectations {
    /// The properties that must be checked at least once. Each element is the text from the
    /// scenario file: a property ID, or an ID prefix followed by `*`.
    pub pass: Vec<String>,
    /// Names of coverage points, which are situations such as `leader.changed`. Each must occur
    /// with at least one seed.
    pub sometimes: Vec<&'static str>,
    /// Fault kinds that at least one seed must inject.
    pub faults: Vec<&'static str>,
}

/// The coverage that a scenario reached, summed over all seeds that it was run with.
#[derive(Clone, Copy, Debug)]
pub struct ObservedCoverage<'a> {
    /// How many times each property was checked.
    pub facts: &'a BTreeMap<&'static str, u64>,
    /// How many times each kind of fault was injected, and how many times each named situation,
    /// such as `leader.changed`, occurred.
    pub counts: &'a BTreeMap<&'static str, u64>,
}

impl Expectations {
    pub(super) fn read(table: Option<Table<'_>>, mut faults: Vec<&'static str>) -> Parsed<Self> {
        faults.sort_unstable();
        faults.dedup();
        let mut expectations = Self {
            faults,
            ..Self::default()
        };
        let Some(mut table) = table else {
            return Ok(expectations);
        };
        if let Some(value) = table.take("pass") {
            let expected = "an array of properties such as [\"raft.*\", \"linearizable.read\"]";
            for item in value.array(expected)? {
                let pattern = item.text("a property ID or pattern such as \"watch.*\"")?;
                if matching_properties(pattern).next().is_none() {
                    let known: Vec<_> = PROPERTIES.iter().map(Property::id).collect();
                    return Err(item.error(format!(
                        "\"{pattern}\" matches no property: expected a prefix followed by `*`, or one of {}",
                        known.join(", ")
                    )));
                }
                expectations.pass.push(pattern.to_owned());
            }
        }
        if let Some(value) = table.take("sometimes") {
            let points: Vec<_> = POINTS.iter().map(|it| (it.name, it.name)).collect();
            for item in value.array("an array of coverage points such as [\"leader.changed\"]")? {
                expectations.sometimes.push(item.one_of(&points)?);
            }
        }
        table.finish()?;
        Ok(expectations)
    }

    /// Returns one message for each requirement that was not met.
    pub fn unmet(&self, observed: &ObservedCoverage<'_>) -> Vec<String> {
        let count = |kind: &str| observed.counts.get(kind).copied().unwrap_or_default();
        let unchecked = self.pass.iter().flat_map(|it| matching_properties(it));
        let unchecked = unchecked
            .filter(|name| observed.facts.get(name).copied().unwrap_or_default() == 0)
            .map(|name| format!("property {name} was never checked"));
        let absent = self.faults.iter().filter(|kind| count(kind) == 0);
        let absent = absent.map(|kind| format!("fault {kind} was never injected"));
        let required = POINTS.iter().filter(|it| self.sometimes.contains(&it.name));
        let unreached = required.filter(|it| count(it.count) == 0).map(|it| {
            let (name, meaning) = (it.name, it.meaning);
            format!("coverage point {name} was never reached ({meaning})")
        });
        unchecked.chain(absent).chain(unreached).collect()
    }
}

/// Returns the property IDs that match `pattern`, which is an ID or a prefix followed by `*`.
fn matching_properties(pattern: &str) -> impl Iterator<Item = &'static str> {
    let names = PROPERTIES.iter().map(Property::id);
    names.filter(move |name| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => *name == pattern,
    })
}
