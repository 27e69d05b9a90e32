//! Parses and writes the cluster and environment settings in a scenario file: `[cluster]`,
//! `[storage]`, `[disk]`, `[network]`, `[comparisons]` (corruption checks), `[clocks]` and
//! `[time]`.
//!
//! The file's `base` setting determines the values of the settings that the file omits:
//!
//! - `"steady"`: fixed, fault-free defaults, except that storage thresholds are random.
//! - `"plain"`: the same defaults, with fixed storage thresholds too.
//! - `"swarm"`: the random values that the seed would choose without a scenario file.

use std::time::Duration;

use quorate_core::internal::interface::APPEND_BYTES_MAX;
use quorate_core::policy::Policies;

use super::sampler::{Choice, Sampler};
use super::slot::FieldRef;
use super::source::Parsed;
use super::table::Table;
use crate::case::load::Load;
use crate::case::options::{ClockOptions, ComparisonOptions, DiskOptions, Options, StorageOptions};
use crate::case::plan::VOTERS_MAX;
use crate::runtime::network::NetworkOptions;
use crate::runtime::units::{Number, Unit};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// The source of default values for settings that a scenario omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Base {
    /// Three members, with a reliable network, disks and clocks.
    Steady,
    /// Like `Steady`, but the storage thresholds are fixed at high values, so that a run never
    /// splits a message, writes a checkpoint or evicts entries from the log cache.
    Plain,
    /// The settings are chosen at random from the seed, as in a run without a scenario file. Unlike
    /// in such a run, no random faults or random workload are added.
    Swarm,
}

/// The settings that a scenario file specifies, keyed by name. A name is not qualified with its
/// TOML table, because setting names are unique across all tables.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    base: Base,
    numbers: Vec<(&'static str, Number)>,
    flags: Vec<(&'static str, Choice<bool>)>,
}

/// The numeric settings of a scenario file, as (TOML table, list of (setting name, unit)).
const NUMBERS: &[(&str, &[(&str, Unit)])] = &[
    (
        "cluster",
        &[
            ("members", Unit::Count(1, VOTERS_MAX as i64)),
            ("tick", Unit::Duration(1_000_000)),
            ("election_ticks", Unit::Count(2, 50)),
            ("request_timeout", Unit::Duration(1_000_000)),
            ("promote_learners_after", Unit::Duration(1_000_000)),
            ("replace_members_after", Unit::Duration(1_000_000)),
            ("leave_slow_disk_after", Unit::Duration(1_000_000)),
        ],
    ),
    (
        "storage",
        &[
            ("checkpoint_bytes", Unit::Bytes(1, 1 << 40)),
            ("log_memory_bytes", Unit::Bytes(0, 1 << 30)),
            ("append_bytes", Unit::Bytes(0, 1 << 30)),
            ("segment_bytes", Unit::Bytes(4096, 64 << 20)),
            ("turn", Unit::Duration(1_000)),
            ("quota", Unit::Bytes(8_000, 1 << 30)),
            ("watch_response_bytes", Unit::Bytes(100, 64 << 20)),
        ],
    ),
    (
        "disk",
        &[
            ("write", Unit::Duration(1_000)),
            ("sync", Unit::Duration(1_000)),
            ("stalls", Unit::Fraction),
            ("torn", Unit::Fraction),
        ],
    ),
    (
        "network",
        &[
            ("delay", Unit::Duration(1_000)),
            ("loss", Unit::Fraction),
            ("repeat", Unit::Fraction),
            ("overtake", Unit::Fraction),
            ("bytes_per_second", Unit::Bytes(1_000, 1 << 30)),
            ("queue", Unit::Count(1, 1 << 20)),
        ],
    ),
    (
        "comparisons",
        &[
            ("everything", Unit::Duration(10_000_000)),
            ("compactions", Unit::Duration(10_000_000)),
        ],
    ),
    ("clocks", &[("deviation", Unit::Drift)]),
    (
        "time",
        &[
            ("safety", Unit::Duration(100_000_000)),
            ("restart", Unit::Duration(1_000_000)),
        ],
    ),
];
/// The boolean settings of a scenario file, as (TOML table, list of setting names).
const FLAGS: &[(&str, &[&str])] = &[
    ("cluster", &["pre_vote"]),
    ("storage", &["prepares_segments"]),
    ("network", &["hold"]),
    ("comparisons", &["at_start"]),
    ("clocks", &["forget"]),
    ("time", &["core_first", "power_loss_at_end"]),
];

impl Settings {
    pub(super) fn read(base: Base, root: &mut Table<'_>) -> Parsed<Self> {
        let (mut numbers, mut flags) = (Vec::new(), Vec::new());
        for (title, keys) in NUMBERS {
            let Some(mut table) = root.table(title)? else {
                continue;
            };
            for &(key, unit) in *keys {
                if let Some(number) = table.number(key, unit)? {
                    numbers.push((key, number));
                }
            }
            let table_flags = FLAGS.iter().find(|(table_name, _)| table_name == title);
            for key in table_flags.map_or(&[][..], |(_, keys)| keys) {
                if let Some(choice) = table.flag(key)? {
                    flags.push((*key, choice));
                }
            }
            table.finish()?;
        }
        Ok(Self {
            base,
            numbers,
            flags,
        })
    }

    fn number(&self, key: &str) -> Option<&Number> {
        let found = self.numbers.iter().find(|(known, _)| *known == key);
        found.map(|(_, number)| number)
    }

    /// Returns the smallest number of members that a run with these settings can have, whatever its
    /// seed.
    pub(super) fn min_members(&self) -> u64 {
        match (self.number("members"), self.base) {
            (Some(number), _) => number.min() as u64,
            (None, Base::Steady | Base::Plain) => 3,
            (None, Base::Swarm) => 1,
        }
    }

    /// Returns the maximum duration, over all seeds, of the phase in which the workload runs and
    /// faults are injected. Scenario files call this duration `safety`.
    pub(super) fn max_safety_ns(&self) -> i64 {
        match (self.number("safety"), self.base) {
            (Some(number), _) => number.max(),
            (None, Base::Steady | Base::Plain) => STEADY_SAFETY_NS as i64,
            (None, Base::Swarm) => i64::MAX,
        }
    }

    /// Returns the policies for automatic membership management. If the scenario gives a range or a
    /// list for a setting, `sampler` chooses the value from the run's seed.
    pub(super) fn policies(&self, sampler: Sampler) -> Policies {
        let after = |key| {
            let number = self.number(key).map(|number| sampler.number(key, number));
            Duration::from_nanos(number.unwrap_or(0) as u64)
        };
        Policies {
            promote_learners_after: after("promote_learners_after"),
            replace_members_after: after("replace_members_after"),
            leave_slow_disk_after: after("leave_slow_disk_after"),
        }
    }

    /// Returns the run options for one seed, without a workload or faults.
    pub(super) fn options(&self, seed: u64, sampler: Sampler) -> Options {
        let mut options = Options::sample_without_faults(seed);
        options.load = Load::of(Vec::new());
        match self.base {
            Base::Steady => steady(&mut options),
            Base::Plain => options = plain(),
            Base::Swarm => {}
        }
        let mut policies = Policies::default();
        for (key, number) in &self.numbers {
            let number = sampler.number(key, number) as u64;
            number_field(&mut options, &mut policies, key).set(number);
        }
        for (key, choice) in &self.flags {
            *flag_field(&mut options, key) = sampler.choice(key, choice);
        }
        if self.number("request_timeout").is_none() {
            options.request_timeout = default_request_timeout(&options);
        }
        options
    }
}

const STEADY_SAFETY_NS: u64 = 10 * SECOND;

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

/// Returns the request timeout to use when a scenario sets none.
fn default_request_timeout(options: &Options) -> Duration {
    Duration::from_secs(2) + 2 * options.election()
}

/// Formats `options` and `policies` as the TOML tables that hold a scenario file's settings. Omits
/// each setting that has its default value. The defaults are those that a scenario file selects
/// with `base = "plain"`.
pub(super) fn write(options: &Options, policies: &Policies) -> String {
    let (mut options, mut policies) = (options.clone(), *policies);
    let (mut plain, mut no_policies) = (plain(), Policies::default());
    plain.request_timeout = default_request_timeout(&options);
    let mut text = String::new();
    for (title, keys) in NUMBERS {
        let mut lines = Vec::new();
        for &(key, unit) in *keys {
            let number = number_field(&mut options, &mut policies, key).get();
            let default = number_field(&mut plain, &mut no_policies, key).get();
            if let Some(number) = number.filter(|_| number != default) {
                lines.push(format!("{key} = {}\n", unit.format(number as i64)));
            }
        }
        let table_flags = FLAGS.iter().filter(|(table_name, _)| table_name == title);
        for key in table_flags.flat_map(|(_, keys)| *keys) {
            let value = *flag_field(&mut options, key);
            if value != *flag_field(&mut plain, key) {
                lines.push(format!("{key} = {value}\n"));
            }
        }
        if !lines.is_empty() {
            text += &format!("\n[{title}]\n{}", lines.concat());
        }
    }
    text
}

/// Returns the field of `options` that stores the boolean scenario setting named `key`.
fn flag_field<'a>(options: &'a mut Options, key: &str) -> &'a mut bool {
    match key {
        "pre_vote" => &mut options.pre_vote,
        "prepares_segments" => &mut options.storage.prepares_segments,
        "hold" => &mut options.network.hold,
        "at_start" => &mut options.comparisons.at_start,
        "forget" => &mut options.clocks.forget,
        "core_first" => &mut options.core_first,
        _ => &mut options.final_power_loss,
    }
}

/// Returns the field of `options` or `policies` that stores a numeric setting. `key` is the name of
/// the setting in a scenario file.
fn number_field<'a>(
    options: &'a mut Options,
    policies: &'a mut Policies,
    key: &str,
) -> FieldRef<'a> {
    match key {
        "members" => FieldRef::U64(&mut options.members),
        "tick" => FieldRef::Time(&mut options.tick),
        "election_ticks" => FieldRef::U32(&mut options.election_ticks),
        "request_timeout" => FieldRef::Time(&mut options.request_timeout),
        "promote_learners_after" => FieldRef::Time(&mut policies.promote_learners_after),
        "replace_members_after" => FieldRef::Time(&mut policies.replace_members_after),
        "leave_slow_disk_after" => FieldRef::Time(&mut policies.leave_slow_disk_after),
        "checkpoint_bytes" => FieldRef::U64(&mut options.storage.checkpoint_bytes_min),
        "log_memory_bytes" => FieldRef::Usize(&mut options.storage.log_bytes_in_memory_max),
        "append_bytes" => FieldRef::U64(&mut options.storage.append_bytes_max),
        "segment_bytes" => FieldRef::U64(&mut options.storage.segment_bytes),
        "quota" => FieldRef::OptionalU64(&mut options.quota_room_bytes),
        "turn" => FieldRef::U64(&mut options.storage.turn_ns),
        "watch_response_bytes" => FieldRef::Usize(&mut options.load.watch_response_bytes_max),
        "write" => FieldRef::U64(&mut options.disk.write_ns),
        "sync" => FieldRef::U64(&mut options.disk.sync_ns),
        "stalls" => FieldRef::U32(&mut options.disk.stall_ppm),
        "torn" => FieldRef::U32(&mut options.disk.torn_ppm),
        "delay" => FieldRef::U64(&mut options.network.delay_ns),
        "loss" => FieldRef::U32(&mut options.network.loss_ppm),
        "repeat" => FieldRef::U32(&mut options.network.repeat_ppm),
        "overtake" => FieldRef::U32(&mut options.network.overtake_ppm),
        "bytes_per_second" => FieldRef::U64(&mut options.network.bandwidth),
        "queue" => FieldRef::U32(&mut options.network.queue_max),
        "everything" => FieldRef::Time(&mut options.comparisons.everything),
        "compactions" => FieldRef::OptionalTime(&mut options.comparisons.compactions),
        "deviation" => FieldRef::U64(&mut options.clocks.rate_ppm),
        "safety" => FieldRef::U64(&mut options.safety_ns),
        "restart" => FieldRef::U64(&mut options.restart_ns),
        other => unreachable!("{other} is not a scenario setting"),
    }
}
