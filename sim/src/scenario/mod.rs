//! Parser for scenario files. A scenario is a TOML file that describes a simulated cluster, its
//! workload and its faults. It also lists the situations that must occur when the scenario is run.
//!
//! A run's options are a pure function of the scenario and the seed. The seed decides everything
//! that the file leaves open: it picks a value from each range `[first, last]` and each list
//! `{ one_of = [..] }`, and decides whether a fault with probability `p` occurs. Parsing is strict:
//! an unknown setting, an invalid value or an impossible combination is an error with a file, line
//! and column. `scenarios/README.md` describes the format.
//!
//! [`Scenario::parse`] validates a file once. [`Scenario::options`] then turns the result into the
//! options of a run, once per seed.

pub(crate) mod availability;
#[doc(hidden)]
pub mod chaos;
pub(crate) mod coverage;
mod expect;
mod fault;
mod files;
mod load;
mod plan;
mod sampler;
mod settings;
mod slot;
mod source;
mod table;
pub use crate::compat::scenario::*;
#[cfg(test)]
mod tests;
mod when;
pub(crate) mod write;

use toml::de::DeTable;

use availability::Bounds;
use fault::{FaultContext, FaultSpec};
use load::LoadSpec;
use plan::SwarmSpec;
use sampler::Sampler;
use settings::{Base, Settings};
use source::{Parsed, Source};
use table::{Table, Value};
use when::Names;

use crate::case::options::Case;
use crate::runtime::action::{Spec, VOTERS_MAX};
use crate::runtime::decisions::{RandomSources, SOURCES};
use crate::runtime::units::{Number, Unit};

pub use expect::{Expectations, ObservedCoverage};
pub use files::{find, read};
pub(crate) use settings::plain;
pub use source::ScenarioError;
pub use when::condition;

/// The only supported version of the scenario format.
const FORMAT: i64 = 1;

/// A parsed and validated scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The scenario's name, which equals its file name without `.toml`.
    pub name: String,
    /// The path of the scenario file, as the user gave it.
    pub file: String,
    /// The file's opening comment, which describes what the scenario tests.
    pub about: String,
    /// The reason that `cargo sim` must skip this scenario, if any. That command simulates only
    /// Raft and the store, not the whole server.
    pub skipped_in_simulation: Option<String>,
    /// If set, `cargo sim-shell` skips this scenario, and the string gives the reason.
    /// `cargo sim-shell` simulates the whole server.
    pub skipped_in_shell: Option<String>,
    /// The seed to run unless the command line specifies seeds.
    pub seed: Option<u64>,
    /// The coverage that the scenario requires: properties to check, situations to reach and faults
    /// to inject. Each requirement must be met by at least one run of the scenario.
    pub expectations: Expectations,
    pub(crate) bounds: Bounds,
    random_sources: RandomSources,
    settings: Settings,
    loads: Vec<LoadSpec>,
    faults: Vec<FaultSpec>,
    swarm: Option<SwarmSpec>,
}

impl Scenario {
    /// Parses and validates a scenario. `file` is the name to use in error messages.
    pub fn parse(file: &str, text: &str) -> Result<Self, ScenarioError> {
        let source = Source { file, text };
        let parsed = DeTable::parse(text).map_err(|error| source.syntax_error(&error))?;
        let root = Table::new(&source, "the scenario", 0..0, parsed.get_ref());
        Self::read_table(&source, root)
    }

    fn read_table<'s>(source: &Source<'s>, mut root: Table<'s>) -> Parsed<Self> {
        let name = read_header(&mut root)?;
        let bases = [
            ("steady", Base::Steady),
            ("plain", Base::Plain),
            ("swarm", Base::Swarm),
        ];
        let base = root.take("base").map(|value| value.one_of(&bases));
        let base = base.transpose()?.unwrap_or(Base::Steady);
        let seed = root.take("seed").map(read_seed).transpose()?;
        let sources = root.take("chance").map(read_random_sources).transpose()?;
        let settings = Settings::read(base, &mut root)?;
        let loads = root.tables("load")?;
        let loads = loads.into_iter().map(LoadSpec::read);
        let loads = loads.collect::<Result<Vec<_>, _>>()?;
        let faults = read_faults(&settings, root.tables("fault")?)?;
        let swarm = root.table("swarm")?.map(SwarmSpec::read).transpose()?;
        let mut kinds: Vec<_> = faults.iter().map(FaultSpec::kind_name).collect();
        kinds.extend(swarm.iter().flat_map(|swarm| swarm.kinds.iter().copied()));
        let mut expect = root.table("expect")?;
        let bounds = expect.as_mut().map(Bounds::read).transpose()?;
        let expectations = Expectations::read(expect, kinds)?;
        let (mut simulation, mut shell) = (None, None);
        if let Some(mut skip) = root.table("skip")? {
            let reason = |value: Value<'_>| value.text("a reason").map(str::to_owned);
            simulation = skip.take("simulation").map(reason).transpose()?;
            shell = skip.take("shell").map(reason).transpose()?;
            skip.finish()?;
        }
        let no_load = root.error("the scenario has no workload: add at least one [[load]] table");
        root.finish()?;
        if loads.is_empty() && !expectations.faults.contains(&"backup-script") {
            return Err(no_load);
        }
        Ok(Self {
            name,
            file: source.file.to_owned(),
            about: first_comment(source.text),
            skipped_in_simulation: simulation,
            skipped_in_shell: shell,
            seed,
            random_sources: sources.unwrap_or(RandomSources::ALL),
            expectations,
            bounds: bounds.unwrap_or_default(),
            settings,
            loads,
            faults,
            swarm,
        })
    }

    /// Resolves the scenario's random choices for `seed`.
    #[doc(hidden)]
    pub fn sample(&self, seed: u64) -> Case {
        let sampler = Sampler::new(seed);
        let mut case = self.settings.sample(seed);
        case.chance = self.random_sources;
        let options = &mut case.options;
        let groups = (1..).zip(&self.loads);
        let groups = groups.map(|(number, load)| load.group(sampler, &format!("load.{number}")));
        options.load.groups = groups.collect();
        (options.plan, _) = plan::plan(&self.faults, sampler, options.safety_ns);
        if let Some(swarm) = &self.swarm {
            let swarm_faults = swarm.plan(sampler, options.members, options.safety_ns);
            options.plan.extend(swarm_faults);
        }
        case
    }

    /// Returns the IDs of the faults that the scenario defines, but that `seed` leaves out.
    pub fn absent_faults(&self, seed: u64) -> Vec<String> {
        // The run's duration affects only when faults end.
        plan::plan(&self.faults, Sampler::new(seed), 0).1
    }

    /// Returns the name and the repeat of each fault in the plan of `seed`, followed by the faults
    /// that the seed may have left out.
    #[doc(hidden, alias = "unstable")]
    pub fn fault_names(&self, seed: u64) -> Vec<(String, i64)> {
        let (absent, mut names) = (self.absent_faults(seed), Vec::new());
        for spec in self.faults.iter().filter(|it| !absent.contains(&it.id)) {
            names.extend((1..=spec.repeats(Sampler::new(seed))).map(|it| (spec.id.clone(), it)));
        }
        let random = self.sample(seed).options.plan.split_off(names.len());
        let kinds = random.iter().map(|it| it.action.name());
        let kinds = kinds.chain(self.swarm.iter().flat_map(|it| it.kinds.clone()));
        names.extend(kinds.map(|kind| (format!("{kind} of [swarm]"), 1)));
        names.extend(absent.into_iter().map(|id| (id, 1)));
        names
    }

    /// Returns the warnings to print before running `seeds`: one for each impossible setting, and
    /// one if the scenario has bounds that the caller does not check.
    #[doc(hidden, alias = "unstable")]
    pub fn warnings(&self, seeds: impl Iterator<Item = u64>, checks_bounds: bool) -> Vec<String> {
        /// Enough seeds to reach most values of a range, however many seeds will run.
        const SEEDS_MAX: usize = 100;
        let mut found = std::collections::BTreeMap::new();
        for seed in seeds.take(SEEDS_MAX) {
            for (key, problem) in settings::impossible(&self.settings.sample(seed).options) {
                let text = format!("with seed {seed}, `{key}` {problem}");
                found.entry(key).or_insert(text);
            }
        }
        let mut all = Vec::from_iter(found.values().map(String::as_str));
        if !checks_bounds && self.bounds != Bounds::default() {
            all.push("the bounds in [expect] are not checked here; use plain `quorate-sim run`");
        }
        Vec::from_iter(all.iter().map(|it| format!("warning: {}: {it}", self.file)))
    }
}

/// Checks the format version, and returns the scenario's name.
fn read_header(root: &mut Table<'_>) -> Parsed<String> {
    let format = root.require("format", "`format = 1`")?;
    let expected = Unit::Count(FORMAT, FORMAT);
    format
        .number(expected)
        .map_err(|_| format.unexpected("1, the only format version that this build supports"))?;
    let name = root.require("name", "the scenario's name as a string")?;
    Ok(name.text("the scenario's name as a string")?.to_owned())
}

fn read_seed(value: Value<'_>) -> Parsed<u64> {
    match value.number(Unit::Count(0, i64::MAX))? {
        Number::Fixed(seed) => Ok(seed as u64),
        _ => Err(value.error("found a draw, expected a fixed seed")),
    }
}

/// Parses the scenario's `chance` setting, which lists the parts of the simulation that behave
/// randomly, such as `clients` and `network`. All other parts use fixed values.
fn read_random_sources(value: Value<'_>) -> Parsed<RandomSources> {
    let names: Vec<_> = SOURCES.iter().map(|(name, _)| (*name, *name)).collect();
    let listed = value.array("an array such as [\"clients\", \"network\"]")?;
    let listed = listed.iter().map(|item| item.one_of(&names));
    let listed = listed.collect::<Result<Vec<_>, _>>()?;
    let others = names.iter().filter(|(name, _)| !listed.contains(name));
    Ok(others.fold(RandomSources::ALL, |sources, (name, _)| {
        sources.without(name)
    }))
}

fn read_faults(settings: &Settings, tables: Vec<Table<'_>>) -> Parsed<Vec<FaultSpec>> {
    let mut faults: Vec<FaultSpec> = Vec::new();
    let mut ids = Vec::new();
    for table in tables {
        let adds_members = faults
            .iter()
            .any(|it| Spec::named(it.kind_name()).is_some_and(|it| it.changes_members));
        let context = FaultContext {
            names: Names {
                members: settings.min_members() + u64::from(adds_members) * VOTERS_MAX,
                faults: &ids,
            },
            safety_ns: settings.max_safety_ns(),
        };
        let fault = FaultSpec::read(table, &context)?;
        ids.push(fault.id.clone());
        faults.push(fault);
    }
    Ok(faults)
}

/// Returns the file's opening comment, joined into one line.
fn first_comment(text: &str) -> String {
    let lines = text.lines().map_while(|line| line.strip_prefix('#'));
    lines.map(str::trim).collect::<Vec<_>>().join(" ")
}
