//! Parses the `[[load]]` tables of a scenario, which define its workload.

use super::sampler::{Choice, Sampler};
use super::slot::FieldRef;
use super::source::{Parsed, ScenarioError};
use super::table::{Table, Value};
use crate::case::load::{Group, KEYS_MAX, Target, WatchStart, Work};
use crate::runtime::units::{Number, Unit};

const SECOND: i64 = 1_000_000_000;

/// A parsed `[[load]]` table from a scenario file, which describes one group of clients. A setting
/// can still be a numeric range or a `one_of` list of alternatives. Each run's seed later selects
/// the actual value.
#[derive(Clone, Debug)]
pub(super) struct LoadSpec {
    work: Work,
    clients: Number,
    keys: Number,
    value_bytes: Number,
    pace: Pace,
    target: Choice<Target>,
    /// The (name, value) pairs of the settings that are specific to this kind of workload, such as
    /// `ttl` for the lease workload.
    extra: Vec<(&'static str, Number)>,
    start: Option<WatchStart>,
}

#[derive(Clone, Debug)]
enum Pace {
    /// The total number of operations per second, across all clients in the group.
    Rate(Number),
    /// Think time between a client's operations, in nanoseconds.
    Pause(Number),
}

pub(super) const TARGETS: &[(&str, Target)] = &[
    ("any", Target::Any),
    ("each-member", Target::Each),
    ("leader", Target::Leader),
    ("follower", Target::Follower),
];
const TTL: Unit = Unit::Seconds(1, 3600);

/// Returns the names and units of the `[[load]]` settings that only this kind of workload accepts.
pub(super) fn extra_keys(work: &Work) -> &'static [(&'static str, Unit)] {
    match work {
        Work::Mixed { .. } => &[
            ("compactions", Unit::Fraction),
            ("leases", Unit::Fraction),
            ("ttl", TTL),
        ],
        Work::Lease(_) => &[("ttl", TTL), ("silent", Unit::Fraction)],
        Work::Lock(_) | Work::Election(_) => &[
            ("ttl", TTL),
            ("hold", Unit::Duration(1)),
            ("silent", Unit::Fraction),
        ],
        Work::Watch(_) => &[
            ("watches", Unit::Count(1, 16)),
            ("restless", Unit::Fraction),
        ],
        Work::Compaction { .. } => &[("behind", Unit::Count(0, 1_000_000))],
        _ => &[],
    }
}

impl LoadSpec {
    pub(super) fn read(mut table: Table<'_>) -> Parsed<Self> {
        let all: Vec<_> = Work::kinds().collect();
        let kind = table.require("kind", "the kind of workload")?;
        let work = kind.one_of(&all)?;
        let is_watch = matches!(work, Work::Watch(_));
        let count = |table: &mut Table<'_>, key, max, default| {
            let number = table.number(key, Unit::Count(1, max))?;
            Ok::<_, ScenarioError>(number.unwrap_or(Number::Fixed(default)))
        };
        let clients = count(&mut table, "clients", 100, 1)?;
        let keys = count(&mut table, "keys", KEYS_MAX as i64, 6)?;
        let value_bytes = table.number("value_bytes", Unit::Bytes(1, 1_000_000))?;
        let target = table.one_of("target", TARGETS)?;
        let pace = read_pace(&mut table, is_watch)?;
        let mut extra = Vec::new();
        for &(key, unit) in extra_keys(&work) {
            if let Some(number) = table.number(key, unit)? {
                extra.push((key, number));
            }
        }
        let mut start = None;
        if is_watch && let Some(value) = table.take("start") {
            start = read_start(value)?;
        }
        table.finish()?;
        Ok(Self {
            work,
            clients,
            keys,
            value_bytes: value_bytes.unwrap_or(Number::Fixed(64)),
            pace,
            target: target.unwrap_or(Choice(vec![Target::Any])),
            extra,
            start,
        })
    }

    /// Returns the `rate` that this table asks for, if it has that setting.
    pub(super) fn rate(&self, sampler: Sampler, name: &str) -> Option<u64> {
        match &self.pace {
            Pace::Rate(rate) => Some(sampler.number(&format!("{name}.rate"), rate) as u64),
            Pace::Pause(_) => None,
        }
    }

    /// Builds the group of clients for one seed, as described by this TOML table of the scenario
    /// file. Each setting is sampled from a separate random number stream, whose name is
    /// `{name}.{setting}`.
    pub(super) fn group(&self, sampler: Sampler, name: &str) -> Group {
        let sample = |key: &str, number: &Number| sampler.number(&format!("{name}.{key}"), number);
        let mut work = self.work.clone();
        for (key, number) in &self.extra {
            extra_field(&mut work, key).set(sample(key, number) as u64);
        }
        if let Work::Watch(watch) = &mut work {
            watch.start = self.start;
        }
        let group = Group {
            work,
            clients: sample("clients", &self.clients) as u64,
            keys: sample("keys", &self.keys) as u64,
            value_bytes_max: sample("value_bytes", &self.value_bytes) as u64,
            think_ns: 0,
            target: sampler.choice(&format!("{name}.target"), &self.target),
        };
        match &self.pace {
            Pace::Rate(rate) => group.with_rate(sample("rate", rate) as u64),
            Pace::Pause(pause) => Group {
                think_ns: sample("pause", pause) as u64,
                ..group
            },
        }
    }
}

fn read_pace(table: &mut Table<'_>, is_watch: bool) -> Parsed<Pace> {
    let pause = table.number("pause", Unit::Duration(1))?;
    if is_watch {
        // A watch workload has no `rate` setting, because its throughput depends on how many events
        // the other clients produce.
        return Ok(Pace::Pause(pause.unwrap_or(Number::Fixed(SECOND / 100))));
    }
    let rate = table.number("rate", Unit::Count(1, 100_000))?;
    match (pause, rate) {
        (Some(_), Some(_)) => {
            Err(table.error("`rate` and `pause` cannot be combined: use only one of them"))
        }
        (Some(pause), None) => Ok(Pace::Pause(pause)),
        (None, Some(rate)) => Ok(Pace::Rate(rate)),
        (None, None) => Ok(Pace::Pause(Number::Fixed(SECOND / 10))),
    }
}

fn read_start(value: Value<'_>) -> Parsed<Option<WatchStart>> {
    let expected =
        "\"any\", \"now\", \"beginning\", \"compacted\", \"head - 30\" or \"head + 50..100\"";
    let text = value.text(expected)?;
    let number = |text: &str| text.trim().parse::<u32>().ok().map(u64::from);
    let after_head = text.strip_prefix("head ");
    let start = match text {
        "any" => return Ok(None),
        "now" => Some(WatchStart::Now),
        "beginning" => Some(WatchStart::Beginning),
        "compacted" => Some(WatchStart::Compacted),
        _ => match after_head.and_then(|rest| rest.split_at_checked(1)) {
            Some(("-", rest)) => number(rest).map(|behind_max| WatchStart::Past { behind_max }),
            Some(("+", rest)) => {
                let (first, last) = rest.split_once("..").unwrap_or((rest, rest));
                let ends = number(first).zip(number(last));
                ends.filter(|(first, last)| 0 < *first && first <= last)
                    .map(|(ahead_min, ahead_max)| WatchStart::Future {
                        ahead_min,
                        ahead_max,
                    })
            }
            _ => None,
        },
    };
    let start = start.ok_or_else(|| value.unexpected(&format!("one of {expected}")));
    start.map(Some)
}

/// Returns the field of `work` that stores a setting from a scenario file. `key` is the setting's
/// name, and must be one of the names that [`extra_keys`] returns.
pub(super) fn extra_field<'a>(work: &'a mut Work, key: &str) -> FieldRef<'a> {
    match (work, key) {
        (Work::Mixed { compaction_ppm, .. }, "compactions") => FieldRef::U32(compaction_ppm),
        (Work::Mixed { lease_ppm, .. }, "leases") => FieldRef::U32(lease_ppm),
        (Work::Mixed { lease_ttl_max, .. }, _) => FieldRef::U64(lease_ttl_max),
        (Work::Lease(session) | Work::Lock(session) | Work::Election(session), key) => match key {
            "ttl" => FieldRef::U64(&mut session.ttl_max),
            "hold" => FieldRef::U64(&mut session.hold_ns),
            _ => FieldRef::U32(&mut session.silent_ppm),
        },
        (Work::Watch(watch), "watches") => FieldRef::U64(&mut watch.watches_max),
        (Work::Watch(watch), _) => FieldRef::U32(&mut watch.restless_ppm),
        (Work::Compaction { behind_max }, _) => FieldRef::U64(behind_max),
        (other, _) => unreachable!("{other:?} has no {key}"),
    }
}
