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

pub mod availability;
pub(crate) mod bounds;
pub mod calibrated;
pub mod chaos;
pub mod coverage;
mod deployment;
mod expect;
mod fault;
mod files;
pub(crate) mod histogram;
mod load;
mod plan;
mod sampler;
mod settings;
mod slot;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod traffic;
pub mod variants;
mod when;
pub mod write;

use std::path::Path;

use toml::de::DeTable;

use bounds::{AllBounds, Bounds};
use fault::{FaultContext, FaultSpec, Until};
use load::LoadSpec;
use plan::SwarmSpec;
use sampler::Sampler;
use settings::{Base, Settings};
use source::{Parsed, Source};
use table::{Table, Value};
use variants::{Selection, Variant};
use when::Names;

use crate::case::deployment::{Deployment, TrafficWork};
use crate::case::options::Case;
use crate::case::options::length::ENDLESS_NS;
use crate::case::plan::FOREVER_NS;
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

/// The most requests that `[[traffic]]` may send in one run. The checkers keep all of them.
const REQUESTS_MAX: u64 = 400_000;

/// Enough seeds to reach most values of a range, however many seeds will run.
const SAMPLED_SEEDS: u64 = 100;

/// The source of a scenario's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Naming {
    /// A copy of a file must not overwrite the reports of the original.
    ByFile,
    /// The key `name`, if the text has one.
    ByKey,
}

/// A parsed and validated scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The scenario's name, which is its file name without `.toml`. For a variant, the name and
    /// the file end in `@` and the variant's number.
    pub name: String,
    /// The path of the scenario file, as the user gave it.
    pub file: String,
    /// The file's opening comment, which describes what the scenario tests.
    pub about: String,
    /// The reason that `cargo sim` must skip this scenario, if any. That command simulates only
    /// Raft and the store, not the whole server.
    pub skipped_in_simulation: Option<String>,
    /// If set, `cargo sim-server` skips this scenario, and the string gives the reason.
    /// `cargo sim-server` simulates the whole server.
    pub skipped_in_server_tier: Option<String>,
    /// The seed to run unless the command line specifies seeds.
    pub seed: Option<u64>,
    /// The coverage that the scenario requires: properties to check, situations to reach and faults
    /// to inject. Each requirement must be met by at least one run of the scenario.
    pub expectations: Expectations,
    pub(crate) bounds: AllBounds,
    variant: Option<Variant>,
    random_sources: RandomSources,
    settings: Settings,
    loads: Vec<LoadSpec>,
    faults: Vec<FaultSpec>,
    swarm: Option<SwarmSpec>,
}

impl Scenario {
    /// Parses and validates a scenario. `file` is the name to use in error messages. Of a scenario
    /// with variants, this returns the first; [`find`] returns all.
    pub fn parse(file: &str, text: &str) -> Result<Self, ScenarioError> {
        Ok(Self::parse_variants(file, text, Naming::ByKey)?.swap_remove(0))
    }

    /// Returns each variant of a scenario, or the scenario alone.
    fn parse_variants(file: &str, text: &str, naming: Naming) -> Parsed<Vec<Self>> {
        let source = Source { file, text };
        let parsed = DeTable::parse(text).map_err(|error| source.syntax_error(&error))?;
        let mut scenarios = Vec::new();
        loop {
            let mut table = parsed.get_ref().clone();
            let selection = Selection::apply(&source, &mut table, scenarios.len())?;
            let root = Table::new(&source, "the scenario", 0..0, &table);
            let mut scenario = Self::read_table(&source, root, naming)?;
            let Some(count) = selection.count else {
                return Ok(vec![scenario]);
            };
            scenario.variant = Some(Variant {
                scenario: scenario.name.clone(),
                label: selection.settings.join(", "),
            });
            let suffix = format!("@{}", scenarios.len() + 1);
            scenario.name += &suffix;
            scenario.file += &suffix;
            scenarios.push(scenario);
            if scenarios.len() == count {
                return Ok(scenarios);
            }
        }
    }

    fn read_table<'s>(source: &Source<'s>, mut root: Table<'s>, naming: Naming) -> Parsed<Self> {
        let given_name = read_header(&mut root)?.filter(|_| naming == Naming::ByKey);
        let stem = Path::new(source.file).file_stem().unwrap_or_default();
        let name = given_name.unwrap_or_else(|| stem.to_string_lossy().into_owned());
        let base = read_base(&mut root)?;
        let seed = root.take("seed").map(read_seed).transpose()?;
        let sources = root.take("chance").map(read_random_sources).transpose()?;
        let mut settings = Settings::read(base, &mut root)?;
        let mut bounds = AllBounds::default();
        for table in root.tables("traffic")? {
            let regions = settings.deployment.regions();
            let (traffic, own) = traffic::read(table, regions, settings.min_members())?;
            settings.deployment.traffic.push(traffic);
            bounds.tables.push(own);
        }
        let loads = root.tables("load")?;
        let loads = loads.into_iter().map(LoadSpec::read);
        let loads = loads.collect::<Result<Vec<_>, _>>()?;
        let (fault_tables, swarm) = (root.tables("fault")?, root.table("swarm")?);
        let mut expect = root.table("expect")?;
        if let Some(expect) = &mut expect {
            bounds.shared = Bounds::read(expect)?;
        }
        let faults = read_faults(&settings, &bounds, fault_tables)?;
        let swarm = swarm.map(|it| SwarmSpec::read(it, base == Base::Production));
        let swarm = swarm.transpose()?;
        let mut kinds: Vec<_> = faults.iter().map(FaultSpec::kind_name).collect();
        kinds.extend(swarm.iter().flat_map(|swarm| swarm.kinds.iter().copied()));
        let expectations = Expectations::read(expect, kinds)?;
        let (mut simulation, mut server_tier) = (None, None);
        if let Some(mut skip) = root.table("skip")? {
            let reason = |value: Value<'_>| value.text("a reason").map(str::to_owned);
            simulation = skip.take("simulation").map(reason).transpose()?;
            server_tier = skip.take("shell").map(reason).transpose()?;
            skip.finish()?;
        }
        let no_load = root
            .error("the scenario has no workload: add at least one [[load]] or [[traffic]] table");
        let (traffic, expect) = (root.peek("traffic"), root.peek("expect"));
        root.finish()?;
        let has_workload = !loads.is_empty() || !settings.deployment.traffic.is_empty();
        if !has_workload && !expectations.faults.contains(&"backup-script") {
            return Err(no_load);
        }
        let scenario = Self {
            name,
            file: source.file.to_owned(),
            about: first_comment(source.text),
            skipped_in_simulation: simulation,
            skipped_in_server_tier: server_tier,
            seed,
            random_sources: sources.unwrap_or(RandomSources::ALL),
            expectations,
            bounds,
            variant: None,
            settings,
            loads,
            faults,
            swarm,
        };
        expect.map_or(Ok(()), |it| scenario.check_lease_bound(it))?;
        traffic.map_or(Ok(()), |it| scenario.check_traffic_volume(it))?;
        Ok(scenario)
    }

    fn check_lease_bound(&self, expect: Value<'_>) -> Parsed<()> {
        let mut traffic = self.settings.deployment.traffic.iter();
        let has_leases = traffic.any(|it| matches!(it.work, TrafficWork::Leases(_)));
        if self.bounds.shared.lost_leases.is_some() && !has_leases {
            return Err(
                expect.error("`max_lost_leases` needs a [[traffic]] of kind \"keep-alive\"")
            );
        }
        Ok(())
    }

    fn check_traffic_volume(&self, traffic: Value<'_>) -> Parsed<()> {
        let lengths = (0..SAMPLED_SEEDS).map(|seed| self.sample(seed).options.safety_ns);
        let seconds = lengths.max().unwrap_or(0).div_ceil(1_000_000_000);
        let requests = self.settings.deployment.request_rate() * seconds;
        for seed in 0..SAMPLED_SEEDS {
            calibrated::check_throughput(traffic, &self.sample(seed).options)?;
        }
        if requests > REQUESTS_MAX {
            return Err(traffic.error(format!(
                "the traffic sends {requests} requests in a run of {seconds} s, and the limit is \
                 {REQUESTS_MAX}: lower `rate` or `safety`, or shorten the faults. For a fault that \
                 never ends, set `for = \"forever\"`"
            )));
        }
        Ok(())
    }

    /// Resolves the scenario's random choices for `seed`.
    pub fn sample(&self, seed: u64) -> Case {
        let sampler = Sampler::new(seed);
        let mut case = self.settings.sample(seed);
        case.chance = self.random_sources;
        let options = &mut case.options;
        self.settings.add_overtime(options, &self.bounds);
        let groups = (1..).zip(&self.loads);
        let groups = groups.map(|(number, load)| load.group(sampler, &format!("load.{number}")));
        options.load.groups = groups.collect();
        // Only a measured run can outlast its planned end.
        let endless_ns = match options.is_measured() {
            true => FOREVER_NS,
            false => options.safety_ns,
        };
        let (faults, _) = plan::plan(&self.faults, sampler, endless_ns);
        options.plan = faults;
        if let Some(swarm) = &self.swarm {
            let swarm_faults = swarm.plan(sampler, options.members, options.safety_ns);
            options.plan.extend(swarm_faults);
        }
        options.fit_to_faults();
        case
    }

    /// Returns the values that distinguish this scenario from the other variants of its file.
    pub fn variant(&self) -> Option<&Variant> {
        self.variant.as_ref()
    }

    /// Returns whether `[expect]` has bounds.
    pub fn has_bounds(&self) -> bool {
        !self.bounds.is_empty()
    }

    /// Returns whether `[expect]` bounds the failed requests or their latency.
    pub fn bounds_requests(&self) -> bool {
        self.bounds.shared.counts_requests()
    }

    /// Returns whether a bound applies to the closed-loop clients, because no traffic measures it.
    pub fn bounds_load(&self) -> bool {
        self.bounds.shared.needs_requests() && self.settings.deployment.request_rate() == 0
    }

    /// Returns whether the scenario is run for its figures, and not only for its verdict.
    pub fn is_measured(&self) -> bool {
        let has_deployment = self.settings.deployment != Deployment::default();
        has_deployment || self.has_bounds() || self.variant.is_some()
    }

    /// Returns the number of operations that each `[[load]]` with a `rate` asks for in `seed`.
    pub fn requested_operations(&self, seed: u64) -> Vec<Option<f64>> {
        let seconds = self.sample(seed).options.safety_ns as f64 / 1e9;
        let rates = (1..).zip(&self.loads);
        let rates =
            rates.map(|(number, it)| it.rate(Sampler::new(seed), &format!("load.{number}")));
        rates.map(|rate| Some(rate? as f64 * seconds)).collect()
    }

    /// Returns the IDs of the faults that the scenario defines, but that `seed` leaves out.
    pub fn absent_faults(&self, seed: u64) -> Vec<String> {
        // The run's duration affects only when faults end.
        plan::plan(&self.faults, Sampler::new(seed), 0).1
    }

    /// Returns the name and the repeat of each fault in the plan of `seed`, followed by the faults
    /// that the seed may have left out.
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
    pub fn warnings(&self, seeds: impl Iterator<Item = u64>, checks_bounds: bool) -> Vec<String> {
        let mut found = std::collections::BTreeMap::new();
        for seed in seeds.take(SAMPLED_SEEDS as usize) {
            for (key, problem) in settings::impossible(&self.settings.sample(seed).options) {
                let text = format!("with seed {seed}, `{key}` {problem}");
                found.entry(key).or_insert(text);
            }
        }
        let mut all = Vec::from_iter(found.values().map(String::as_str));
        if !checks_bounds && self.has_bounds() {
            all.push("the bounds in [expect] are not checked here; use plain `quorate-sim run`");
        }
        let deployment = &self.settings.deployment;
        if !deployment.traffic.is_empty() && !deployment.is_production {
            all.push("only `base = \"production\"` yields figures that match real processes");
        }
        if self.bounds.shared.failed_ppm.is_some() && deployment.request_rate() == 0 {
            all.push(
                "`max_failed_requests` understates an outage, because a [[load]] sends nothing \
                 while it waits; use [[traffic]]",
            );
        }
        Vec::from_iter(all.iter().map(|it| format!("warning: {}: {it}", self.file)))
    }

    /// Returns the warning for a command that reports figures, if a fault's length is ignored.
    pub fn length_warning(&self) -> Option<String> {
        let text = "a fault of an hour or more never ends; to say so, set `for = \"forever\"`";
        self.has_endless_length()
            .then(|| format!("warning: {}: {text}", self.file))
    }

    /// Returns whether a fault has a length that a measured run treats as endless.
    fn has_endless_length(&self) -> bool {
        let endless_ns = (ENDLESS_NS as i64).max(self.settings.max_safety_ns());
        let mut faults = self
            .faults
            .iter()
            .filter(|it| it.kind_name() != "rolling-restart");
        let is_long = |it: &FaultSpec| match &it.until {
            Until::For(length) | Until::At(length) => length.max() >= endless_ns,
            Until::End | Until::When(..) => false,
        };
        self.settings.are_measured(&self.bounds) && faults.any(is_long)
    }
}

/// A file that describes a deployment expects the server's defaults.
fn read_base(root: &mut Table<'_>) -> Parsed<Base> {
    let bases = [
        ("steady", Base::Steady),
        ("plain", Base::Plain),
        ("production", Base::Production),
        ("swarm", Base::Swarm),
    ];
    let mut keys = ["region", "link", "traffic"].into_iter();
    match root.take("base") {
        Some(value) => value.one_of(&bases),
        None if keys.any(|key| root.peek(key).is_some()) => Ok(Base::Production),
        None => Ok(Base::Steady),
    }
}

/// Checks the format version, and returns the scenario's `name`.
fn read_header(root: &mut Table<'_>) -> Parsed<Option<String>> {
    let format = root.require("format", "`format = 1`")?;
    let expected = Unit::Count(FORMAT, FORMAT);
    format
        .number(expected)
        .map_err(|_| format.unexpected("1, the only format version that this build supports"))?;
    let name = root.take("name");
    let name = name.map(|it| it.text("the scenario's name as a string"));
    Ok(name.transpose()?.map(str::to_owned))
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

fn read_faults(
    settings: &Settings,
    bounds: &AllBounds,
    tables: Vec<Table<'_>>,
) -> Parsed<Vec<FaultSpec>> {
    // A measured run lasts as long as its faults need.
    let safety_ns = match settings.are_measured(bounds) && !settings.has_safety() {
        true => i64::MAX,
        false => settings.max_safety_ns(),
    };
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
            safety_ns,
            is_production: settings.deployment.is_production,
            topology: settings.deployment.topology.as_ref(),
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
