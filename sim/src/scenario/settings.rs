//! Parses and writes the cluster and environment settings in a scenario file: `[cluster]`,
//! `[storage]`, `[disk]`, `[network]`, `[comparisons]` (corruption checks), `[clocks]` and
//! `[time]`.
//!
//! The file's `base` setting determines the values of the settings that the file omits:
//!
//! - `"steady"`: fixed, fault-free defaults, except that storage thresholds are random.
//! - `"plain"`: the same defaults, with fixed storage thresholds too.
//! - `"production"`: the server's own defaults.
//! - `"swarm"`: the random values that the seed would choose without a scenario file.

use std::time::Duration;

use quorate_core::decisions::timeouts;
use quorate_core::protocol::interface::APPEND_BYTES_MAX;

use super::bounds::AllBounds;
use super::calibrated;
use super::sampler::{Choice, Sampler};
use super::slot::FieldRef;
use super::source::Parsed;
use super::table::{Table, Value};
use crate::case::deployment::{Deployment, TrafficWork};
use crate::case::load::Load;
use crate::case::options::{
    Case, ClockOptions, ComparisonOptions, DiskOptions, Options, StorageOptions,
};
use crate::case::plan::VOTERS_MAX;
use crate::runtime::network::NetworkOptions;
use crate::runtime::units::{Number, Unit};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;
const ELECTION_TICKS_MAX: i64 = 1000;

/// The default of `overtime` in a scenario that measures outages.
const OVERTIME_NS: u64 = 60 * SECOND;

/// The server's default `--heartbeat-interval` and `--election-timeout`.
const HEARTBEAT_MS: i64 = 100;
const ELECTION_MS: i64 = 1000;

/// The source of default values for settings that a scenario omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Base {
    /// Three members, with a reliable network, disks and clocks.
    Steady,
    /// Like `Steady`, but the storage thresholds are fixed at high values, so that a run never
    /// splits a message, writes a checkpoint or evicts entries from the log cache.
    Plain,
    /// Like `Plain`, but with the server's default timeouts and thresholds.
    Production,
    /// The settings are chosen at random from the seed, as in a run without a scenario file. Unlike
    /// in such a run, no random faults or random workload are added.
    Swarm,
}

/// The settings that a scenario file specifies, keyed by name. A name is not qualified with its
/// TOML table, because setting names are unique across all tables.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    base: Base,
    values: Vec<(&'static Setting, Number)>,
    pub(super) deployment: Deployment,
}

#[derive(Debug)]
struct Setting {
    key: &'static str,
    /// `None` for a boolean, whose values are 0 and 1.
    unit: Option<Unit>,
    field: fn(&mut Case) -> FieldRef<'_>,
}

/// Declares the settings of each TOML table from rows of `key: Type(field of Case), unit;`.
macro_rules! settings {
    (@unit) => { None };
    (@unit $unit:expr) => { Some($unit) };
    ($([$title:ident] $($key:ident: $type:ident($($path:ident).+) $(, $unit:expr)?;)+)+) => {
        const TABLES: &[(&str, &[Setting])] = &[$((stringify!($title), &[$(Setting {
            key: stringify!($key),
            unit: settings!(@unit $($unit)?),
            field: |case| FieldRef::$type(&mut case.$($path).+),
        }),+])),+];
    };
}

settings! {
    [cluster]
        members: U64(options.members), Unit::Count(1, VOTERS_MAX as i64);
        tick: Time(options.tick), Unit::Duration(1_000_000);
        election_ticks: U32(options.election_ticks), Unit::Count(2, ELECTION_TICKS_MAX);
        request_timeout: Time(options.request_timeout), Unit::Duration(1_000_000);
        promote_learners_after: Time(policies.promote_learners_after), Unit::Duration(1_000_000);
        replace_members_after: Time(policies.replace_members_after), Unit::Duration(1_000_000);
        leave_slow_disk_after: Time(policies.leave_slow_disk_after), Unit::Duration(1_000_000);
        pre_vote: Flag(options.pre_vote);
    [storage]
        checkpoint_bytes: U64(options.storage.checkpoint_bytes_min), Unit::Bytes(1, 1 << 40);
        log_memory_bytes: Usize(options.storage.log_bytes_in_memory_max), Unit::Bytes(0, 1 << 30);
        append_bytes: U64(options.storage.append_bytes_max), Unit::Bytes(0, 1 << 30);
        segment_bytes: U64(options.storage.segment_bytes), Unit::Bytes(4096, 64 << 20);
        turn: U64(options.storage.turn_ns), Unit::Duration(1_000);
        quota: OptionalU64(options.quota_room_bytes), Unit::Bytes(8_000, 1 << 30);
        watch_response_bytes: Usize(options.load.watch_response_bytes_max), Unit::Bytes(100, 64 << 20);
        prepares_segments: Flag(options.storage.prepares_segments);
    [disk]
        write: U64(options.disk.write_ns), Unit::Duration(1_000);
        sync: U64(options.disk.sync_ns), Unit::Duration(1_000);
        stalls: U32(options.disk.stall_ppm), Unit::Fraction;
        torn: U32(options.disk.torn_ppm), Unit::Fraction;
    [network]
        delay: U64(options.network.delay_ns), Unit::Duration(1_000);
        loss: U32(options.network.loss_ppm), Unit::Fraction;
        repeat: U32(options.network.repeat_ppm), Unit::Fraction;
        overtake: U32(options.network.overtake_ppm), Unit::Fraction;
        bytes_per_second: U64(options.network.bandwidth), Unit::Bytes(1_000, 1 << 30);
        queue: U32(options.network.queue_max), Unit::Count(1, 1 << 20);
        hold: Flag(options.network.hold);
    [comparisons]
        everything: Time(options.comparisons.everything), Unit::Duration(10_000_000);
        compactions: OptionalTime(options.comparisons.compactions), Unit::Duration(10_000_000);
        at_start: Flag(options.comparisons.at_start);
    [clocks]
        deviation: U64(options.clocks.rate_ppm), Unit::Drift;
        forget: Flag(options.clocks.forget);
    [time]
        safety: U64(options.safety_ns), Unit::Duration(100_000_000);
        overtime: U64(options.overtime_ns), Unit::Duration(1_000_000);
        restart: U64(options.restart_ns), Unit::Duration(1_000_000);
        core_first: Flag(options.core_first);
        power_loss_at_end: Flag(options.final_power_loss);
}

impl Settings {
    pub(super) fn read(base: Base, root: &mut Table<'_>) -> Parsed<Self> {
        let as_number = |Choice(flags): Choice<bool>| match flags[..] {
            [only] => Number::Fixed(only.into()),
            _ => Number::OneOf(flags.into_iter().map(i64::from).collect()),
        };
        let deployment = super::deployment::read(root, base == Base::Production)?;
        let (mut values, mut leader) = (Vec::new(), None);
        for (title, settings) in TABLES {
            let Some(mut table) = root.table(title)? else {
                continue;
            };
            for setting in *settings {
                let number = match setting.unit {
                    Some(unit) => table.number(setting.key, unit)?,
                    None => table.flag(setting.key)?.map(as_number),
                };
                values.extend(number.map(|it| (setting, it)));
            }
            if *title == "cluster" {
                values.extend(read_timeout_flags(&mut table)?);
                leader = table.take("leader");
            }
            if base == Base::Production {
                calibrated::check_settings(&table)?;
            }
            check_against_topology(&table, &deployment)?;
            table.finish()?;
        }
        let mut settings = Self {
            base,
            values,
            deployment,
        };
        let (regions, members) = (settings.deployment.regions(), settings.min_members());
        let place = leader.map(|it| super::deployment::read_place(it, regions, members));
        settings.deployment.first_leader = place.transpose()?;
        Ok(settings)
    }

    /// Returns whether runs with these settings and `bounds` exist for their figures.
    pub(super) fn are_measured(&self, bounds: &AllBounds) -> bool {
        let Deployment {
            is_production,
            traffic,
            ..
        } = &self.deployment;
        *is_production || !traffic.is_empty() || !bounds.is_empty()
    }

    /// Returns whether the file sets the length of its runs.
    pub(super) fn has_safety(&self) -> bool {
        self.number("safety").is_some()
    }

    fn number(&self, key: &str) -> Option<&Number> {
        let found = self.values.iter().find(|(setting, _)| setting.key == key);
        found.map(|(_, number)| number)
    }

    /// Returns the smallest number of members that a run with these settings can have, whatever its
    /// seed.
    pub(super) fn min_members(&self) -> u64 {
        let topology = self.deployment.topology.as_ref();
        if let Some(members) = topology.and_then(|it| it.members()) {
            return members;
        }
        match (self.number("members"), self.base) {
            (Some(number), _) => number.min() as u64,
            (None, Base::Steady | Base::Plain | Base::Production) => 3,
            (None, Base::Swarm) => 1,
        }
    }

    /// Returns the maximum duration, over all seeds, of the phase in which the workload runs and
    /// faults are injected. Scenario files call this duration `safety`.
    pub(super) fn max_safety_ns(&self) -> i64 {
        match (self.number("safety"), self.base) {
            (Some(number), _) => number.max(),
            (None, Base::Steady | Base::Plain) => STEADY_SAFETY_NS as i64,
            (None, Base::Production) => PRODUCTION_SAFETY_NS as i64,
            (None, Base::Swarm) => i64::MAX,
        }
    }

    /// Returns the test case for `seed`, without a workload or faults.
    pub(super) fn sample(&self, seed: u64) -> Case {
        let mut options = Options::sample_without_faults(seed);
        options.load = Load::of(Vec::new());
        match self.base {
            Base::Steady => steady(&mut options),
            Base::Plain => options = plain(),
            Base::Production => options = production(),
            Base::Swarm => {}
        }
        options.deployment = self.deployment.clone();
        let mut case = Case::new(seed, options);
        for (Setting { key, field, .. }, number) in &self.values {
            field(&mut case).set(Sampler::new(seed).number(key, number) as u64);
        }
        if self.number("request_timeout").is_none() {
            case.options.request_timeout = default_request_timeout(&case.options);
        }
        case.options.apply_topology();
        case
    }

    /// Gives a run the overtime that it needs to measure its traffic and its `bounds`.
    pub(super) fn add_overtime(&self, options: &mut Options, bounds: &AllBounds) {
        if self.are_measured(bounds) && self.number("overtime").is_none() {
            options.overtime_ns = OVERTIME_NS;
        }
        for traffic in &self.deployment.traffic {
            // By then, the request has failed or the lease is lost.
            let result_ns = match traffic.work {
                TrafficWork::Requests(requests) => requests.deadline_ns,
                TrafficWork::Leases(leases) => (leases.ttl.as_secs() + 2) * SECOND,
            };
            options.overtime_ns = options.overtime_ns.max(result_ns);
        }
        // An outage that outlasts the overtime then exceeds its bound.
        if let Some(outage) = bounds.outage_max() {
            let overtime_ns = outage.as_nanos() as u64 + MILLISECOND;
            options.overtime_ns = options.overtime_ns.max(overtime_ns);
        }
    }
}

/// Reads the timeouts under the names of the server's flags, as values of `tick` and
/// `election_ticks`.
fn read_timeout_flags(table: &mut Table<'_>) -> Parsed<Vec<(&'static Setting, Number)>> {
    let milliseconds = |table: &mut Table<'_>, key| {
        let read = |value: Value<'_>| {
            let nanos = value.one_number(Unit::Duration(1)).ok();
            let whole = nanos.filter(|it| it % MILLISECOND as i64 == 0);
            let given = whole.map(|it| it / MILLISECOND as i64);
            let given = given.or(value.one_number(Unit::Count(1, i64::MAX)).ok());
            let expected = "whole milliseconds up to 50 s, such as 1000 or \"1s\"";
            let given = given.filter(|it| *it <= 50_000);
            given.ok_or_else(|| value.unexpected(expected))
        };
        table.take(key).map(read).transpose()
    };
    let heartbeat_ms = milliseconds(table, "heartbeat-interval")?;
    let election_ms = milliseconds(table, "election-timeout")?;
    let Some(given) = table
        .peek("election-timeout")
        .or(table.peek("heartbeat-interval"))
    else {
        return Ok(Vec::new());
    };
    if table
        .peek("tick")
        .or(table.peek("election_ticks"))
        .is_some()
    {
        return Err(given.error(
            "use either `heartbeat-interval` and `election-timeout`, or `tick` and `election_ticks`",
        ));
    }
    let heartbeat_ms = heartbeat_ms.unwrap_or(HEARTBEAT_MS);
    let election_ms = election_ms.unwrap_or(ELECTION_MS);
    let ticks = election_ms / heartbeat_ms;
    if !(5..=ELECTION_TICKS_MAX).contains(&ticks) {
        return Err(given.error(format!(
            "`election-timeout` ({election_ms}) must be 5 to {ELECTION_TICKS_MAX} times \
             `heartbeat-interval` ({heartbeat_ms})"
        )));
    }
    let value = |key, number| {
        let mut settings = TABLES.iter().flat_map(|(_, settings)| *settings);
        let setting = settings.find(|it| it.key == key);
        (setting.expect("the key is declared"), Number::Fixed(number))
    };
    let tick_ns = heartbeat_ms * MILLISECOND as i64;
    Ok(vec![value("tick", tick_ns), value("election_ticks", ticks)])
}

/// Rejects a setting that the topology would override.
fn check_against_topology(table: &Table<'_>, deployment: &Deployment) -> Parsed<()> {
    let Some(topology) = &deployment.topology else {
        return Ok(());
    };
    if let Some(delay) = table.peek("delay") {
        return Err(delay.error(
            "`delay` does not apply with regions, links or the production base: set `rtt` in a [[link]]",
        ));
    }
    if let (Some(given), Some(sum)) = (table.peek("members"), topology.members())
        && given
            .one_number(Unit::Count(sum as i64, sum as i64))
            .is_err()
    {
        return Err(given.unexpected(&format!("{sum}, the number of members in the regions")));
    }
    Ok(())
}

/// Returns the key and the problem of each setting with which a cluster cannot serve its clients.
pub(super) fn impossible(options: &Options) -> Vec<(&'static str, String)> {
    let (election, has_peers) = (options.election(), options.members > 1);
    let delay = Duration::from_nanos(options.network.delay_ns * u64::from(has_peers));
    let [write, sync] = [options.disk.write_ns, options.disk.sync_ns].map(Duration::from_nanos);
    let delay_key = if options.deployment.topology.is_some() {
        "rtt"
    } else {
        "delay"
    };
    let mut found = Vec::new();
    for (key, time) in [(delay_key, delay), ("write", write), ("sync", sync)] {
        let (name, timeout, effect) = match has_peers && time >= election {
            true if options.deployment.is_production => {
                ("`election-timeout`", election, "elections")
            }
            true => ("`tick` times `election_ticks`", election, "elections"),
            false => ("`request_timeout`", options.request_timeout, "writes"),
        };
        if time >= timeout {
            let one_way = if key == "rtt" { " one way" } else { "" };
            let text = format!(
                "({time:?}{one_way}) must be below {name} ({timeout:?}), or {effect} time out"
            );
            found.push((key, text));
        }
    }
    if delay < election && 2 * delay >= election {
        let text = format!(
            "({delay:?} one way) makes a round trip exceed the election timeout ({election:?})"
        );
        found.push((delay_key, text));
    }
    if has_peers && options.network.loss_ppm >= 1_000_000 {
        found.push(("loss", "must be below 1, or no message arrives".to_owned()));
    }
    found
}

const STEADY_SAFETY_NS: u64 = 10 * SECOND;
const PRODUCTION_SAFETY_NS: u64 = 20 * SECOND;

/// Applies the defaults of a scenario with `base = "steady"`: three members, with a reliable
/// network, disks and clocks.
fn steady(options: &mut Options) {
    options.members = 3;
    options.tick = Duration::from_millis(50);
    options.election_ticks = 10;
    options.pre_vote = true;
    options.safety_ns = STEADY_SAFETY_NS;
    options.final_power_loss = false;
    options.core_first = false;
    options.restart_ns = 500 * MILLISECOND;
    options.disk = DiskOptions {
        write_ns: 10_000,
        sync_ns: MILLISECOND,
        stall_ppm: 0,
        torn_ppm: 0,
    };
    options.network = NetworkOptions {
        delay_ns: MILLISECOND,
        loss_ppm: 0,
        repeat_ppm: 0,
        overtake_ppm: 0,
        hold: false,
        bandwidth: 0,
        queue_max: u32::MAX,
    };
    options.clocks = ClockOptions {
        rate_ppm: 0,
        forget: false,
    };
    options.comparisons = ComparisonOptions::NEVER;
}

/// Returns the default options for a scenario file that sets `base = "plain"`: three members in a
/// reliable environment. The thresholds for writing a checkpoint and for evicting Raft entries from
/// memory are so high that a run never reaches them.
pub(crate) fn plain() -> Options {
    let mut options = Options::sample_without_faults(0);
    options.load = Load::of(Vec::new());
    steady(&mut options);
    options.request_timeout = default_request_timeout(&options);
    options.storage = StorageOptions {
        checkpoint_bytes_min: 1 << 40,
        log_bytes_in_memory_max: 1 << 30,
        append_bytes_max: APPEND_BYTES_MAX,
        segment_bytes: 65_536,
        prepares_segments: true,
        turn_ns: 50_000,
    };
    options
}

/// Returns the default options for `base = "production"`. WAL segments stay small, because their
/// size changes only the simulator's use of memory.
fn production() -> Options {
    let mut options = plain();
    options.tick = Duration::from_millis(HEARTBEAT_MS as u64);
    options.election_ticks = (ELECTION_MS / HEARTBEAT_MS) as u32;
    options.safety_ns = PRODUCTION_SAFETY_NS;
    options.overtime_ns = OVERTIME_NS;
    options.storage.checkpoint_bytes_min = 64 << 20;
    options.storage.log_bytes_in_memory_max = 16 << 20;
    options
}

/// Returns the request timeout to use when a scenario sets none.
fn default_request_timeout(options: &Options) -> Duration {
    match options.deployment.is_production {
        true => timeouts::request(options.election()),
        false => Duration::from_secs(2) + 2 * options.election(),
    }
}

/// Formats the settings of `case` as TOML tables. Omits those that its base implies.
pub(super) fn write(mut case: Case) -> String {
    let deployment = case.options.deployment.clone();
    let base = if deployment.is_production {
        production()
    } else {
        plain()
    };
    let (mut plain, mut text) = (Case::new(0, base), String::new());
    plain.options.deployment = deployment;
    plain.options.apply_topology();
    plain.options.request_timeout = default_request_timeout(&case.options);
    for (title, settings) in TABLES {
        let lines = settings.iter().filter_map(|Setting { key, unit, field }| {
            let default = field(&mut plain).get();
            let number = field(&mut case).get().filter(|it| Some(*it) != default)?;
            let value = unit.map_or((number == 1).to_string(), |it| it.format(number as i64));
            Some(format!("{key} = {value}\n"))
        });
        let mut lines: String = lines.collect();
        let deployment = &case.options.deployment;
        if let Some(place) = deployment.first_leader.filter(|_| *title == "cluster") {
            lines += &format!("leader = \"{}\"\n", deployment.name_of(place));
        }
        if !lines.is_empty() {
            text += &format!("\n[{title}]\n{lines}");
        }
    }
    text + &super::deployment::write(&case.options.deployment)
}
