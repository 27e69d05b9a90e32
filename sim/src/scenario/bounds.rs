//! The bounds in `[expect]`, which every group of clients must meet in every run of a scenario.

use std::ops::Range;
use std::time::Duration;

use super::availability::{Availability, Group};
use super::source::Parsed;
use super::table::{Table, Value};
use crate::case::deployment::TrafficWork;
use crate::runtime::record::outage::Focus;
use crate::runtime::units::Unit;

const WRITE_OUTAGE: &str = "expect.max_write_outage";
const FAILED_REQUESTS: &str = "expect.max_failed_requests";
const LATENCY: &str = "expect.max_latency";
const LOST_LEASES: &str = "expect.max_lost_leases";
/// Every scenario on the production base has this bound.
const SEPARATE_FAULTS: &str = "expect.separate_faults";
/// Every scenario with `[[traffic]]` has this bound.
const FIRST_ELECTION: &str = "expect.first_election";

/// The value of `Failure::checker` for each bound, and the name of the anomaly.
const ANOMALIES: [(&str, &str); 6] = [
    (SEPARATE_FAULTS, "Fault without its intended effect"),
    (FIRST_ELECTION, "Fault before the first election"),
    (WRITE_OUTAGE, "Write outage"),
    (FAILED_REQUESTS, "Too many failed requests"),
    (LATENCY, "High latency"),
    (LOST_LEASES, "Lost leases"),
];

/// The keys of `max_latency`, and their percentiles in thousandths.
const PERCENTILES: [(&str, u64); 4] = [("p50", 500), ("p90", 900), ("p99", 990), ("p999", 999)];

/// The bounds of a scenario.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AllBounds {
    /// The bounds in `[expect]`, which apply to each group that measures their figure.
    pub(super) shared: Bounds,
    /// The further bounds of each `[[traffic]]` table.
    pub(super) tables: Vec<Bounds>,
}

/// A bound that a run has missed.
pub(crate) struct Miss {
    pub(crate) bound: &'static str,
    pub(crate) evidence: String,
    /// The period on which the report centers.
    pub(crate) focus: Option<Focus>,
}

/// One set of bounds.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Bounds {
    outage: Option<Duration>,
    pub(super) failed_ppm: Option<i64>,
    /// The bound for each of [`PERCENTILES`].
    latencies: [Option<Duration>; PERCENTILES.len()],
    pub(super) lost_leases: Option<i64>,
}

/// Returns the name of the anomaly, if `checker` is a bound.
pub(crate) fn anomaly(checker: &str) -> Option<&'static str> {
    let found = ANOMALIES.iter().find(|(bound, _)| *bound == checker);
    found.map(|(_, anomaly)| *anomaly)
}

impl AllBounds {
    pub(super) fn is_empty(&self) -> bool {
        self.iter().all(|it| *it == Bounds::default())
    }

    /// Returns the highest bound on an outage.
    pub(super) fn outage_max(&self) -> Option<Duration> {
        self.iter().filter_map(|it| it.outage).max()
    }

    fn iter(&self) -> impl Iterator<Item = &Bounds> {
        self.tables.iter().chain([&self.shared])
    }

    /// Returns the first bound that `seen` does not meet. A run in which nothing was measured meets
    /// no bound.
    pub(crate) fn check(&self, seen: &Availability) -> Option<Miss> {
        let check_group = |(index, group): (usize, &Group)| {
            let mut bounds = self.tables.get(index).into_iter().chain([&self.shared]);
            let mut miss = bounds.find_map(|it| it.check(group))?;
            if seen.groups.len() > 1 {
                let table = if seen.load == Some(index) {
                    "the"
                } else {
                    "traffic"
                };
                miss.evidence = format!("for {table} {}, {}", group.label, miss.evidence);
            }
            Some(miss)
        };
        check_start(seen)
            .or_else(|| check_conflict(seen))
            .or_else(|| self.shared.check_measured(seen))
            .or_else(|| seen.groups.iter().enumerate().find_map(check_group))
    }
}

impl Bounds {
    pub(super) fn read(table: &mut Table<'_>) -> Parsed<Self> {
        let latencies = table.take("max_latency").map(read_latencies).transpose()?;
        Ok(Self {
            outage: read_duration(table, "max_write_outage")?,
            failed_ppm: table.fixed("max_failed_requests", Unit::Fraction)?,
            latencies: latencies.unwrap_or_default(),
            lost_leases: table.fixed("max_lost_leases", Unit::Count(0, 1_000_000))?,
        })
    }

    /// Reads the `expect` of a `[[traffic]]` table, whose `work` must measure each of the bounds.
    pub(super) fn read_for(value: Value<'_>, work: &TrafficWork) -> Parsed<Self> {
        let mut table = value.table("`expect`".to_owned())?;
        let bounds = Self::read(&mut table)?;
        table.finish()?;
        let is_measured = match work {
            TrafficWork::Leases(_) => !bounds.needs_requests(),
            TrafficWork::Requests(requests) => {
                let has_outage = requests.value_bytes.is_some() || bounds.outage.is_none();
                has_outage && bounds.lost_leases.is_none()
            }
        };
        match is_measured {
            true => Ok(bounds),
            false => Err(value.error(format!(
                "\"{}\" traffic does not measure one of these bounds: move it to another table",
                work.kind()
            ))),
        }
    }

    /// Returns whether a bound is on a share of the requests, which an unreached rate distorts.
    pub(super) fn counts_requests(&self) -> bool {
        self.failed_ppm.is_some() || self.latencies.iter().any(Option::is_some)
    }

    pub(super) fn needs_requests(&self) -> bool {
        self.outage.is_some() || self.counts_requests()
    }

    /// Fails if no group has measured the figure of one of the bounds.
    fn check_measured(&self, seen: &Availability) -> Option<Miss> {
        let has_requests = seen.failed_share().is_some();
        let (bound, what) = if self.outage.is_some() && seen.write_outage().is_none() {
            (WRITE_OUTAGE, "write")
        } else if self.failed_ppm.is_some() && !has_requests {
            (FAILED_REQUESTS, "request")
        } else if self.counts_requests() && !has_requests {
            (LATENCY, "request")
        } else {
            return None;
        };
        Some(Miss {
            bound,
            evidence: format!("no client sent a {what}; add a [[load]] or [[traffic]] that does"),
            focus: None,
        })
    }

    fn check(&self, seen: &Group) -> Option<Miss> {
        self.check_outage(seen)
            .or_else(|| self.check_failures(seen))
            .or_else(|| self.check_latencies(seen))
            .or_else(|| self.check_leases(seen))
    }

    fn check_outage(&self, seen: &Group) -> Option<Miss> {
        let (max, outage) = (self.outage?, seen.write_outage()?);
        let [length, from] = [outage.length_ns, outage.from_ns].map(Duration::from_nanos);
        let end = if outage.is_unfinished {
            ", when the run ended"
        } else {
            ""
        };
        let times_ns = outage.from_ns..outage.from_ns + outage.length_ns;
        (length > max).then(|| Miss {
            bound: WRITE_OUTAGE,
            evidence: format!(
                "no write succeeded for {length:.3?} from {from:.3?}{end}; `max_write_outage` is {max:?}"
            ),
            focus: focus("the write outage", Some(times_ns), true),
        })
    }

    fn check_failures(&self, seen: &Group) -> Option<Miss> {
        let (max, share) = (self.failed_ppm? as f64 / 1e6, seen.failed_share()?);
        let (failed, all) = (seen.failed, seen.requests());
        (share > max).then(|| Miss {
            bound: FAILED_REQUESTS,
            evidence: format!(
                "{failed} of {all} requests failed ({share:.4}); `max_failed_requests` is {max}"
            ),
            focus: focus("the failed requests", seen.failures_ns.clone(), false),
        })
    }

    fn check_latencies(&self, seen: &Group) -> Option<Miss> {
        let mut bounds = PERCENTILES.into_iter().zip(self.latencies);
        let evidence = bounds.find_map(|((name, per_mille), max)| {
            let max = max.filter(|_| seen.requests() > 0)?;
            let Some(latency) = seen.latencies.percentile(per_mille) else {
                return Some("no request succeeded, so no latency was measured".to_owned());
            };
            (latency > max)
                .then(|| format!("the {name} latency is {latency:?}; `max_latency` is {max:?}"))
        })?;
        Some(Miss {
            bound: LATENCY,
            evidence,
            focus: focus("the slowest request", seen.slowest_ns.clone(), false),
        })
    }

    fn check_leases(&self, seen: &Group) -> Option<Miss> {
        let (max, lost) = (self.lost_leases? as u64, seen.lost_leases.len() as u64);
        let (all, gap_ns) = (seen.lease_count(), seen.lost_leases.first().cloned());
        (lost > max).then(|| Miss {
            bound: LOST_LEASES,
            evidence: format!("{lost} of {all} leases were lost; `max_lost_leases` is {max}"),
            focus: focus("the gap in a lease's renewals", gap_ns, true),
        })
    }
}

/// Traffic starts after the first election, so it would miss an earlier fault. Such a fault also has
/// no leader to hit.
fn check_start(seen: &Availability) -> Option<Miss> {
    let at_ns = seen.early_fault_ns?;
    Some(Miss {
        bound: FIRST_ELECTION,
        evidence: format!(
            "a fault began at {:.3?}, before the cluster had its first leader and the traffic had \
             started; set its `from` to at least three election timeouts",
            Duration::from_nanos(at_ns)
        ),
        focus: focus("the cluster's start", Some(0..at_ns), false),
    })
}

fn check_conflict(seen: &Availability) -> Option<Miss> {
    let (at_ns, problem) = seen.conflict.as_ref()?;
    Some(Miss {
        bound: SEPARATE_FAULTS,
        evidence: format!("at {:.3?}, {problem}", Duration::from_nanos(*at_ns)),
        focus: focus("the time before that fault", Some(0..*at_ns), false),
    })
}

fn focus(name: &'static str, times_ns: Option<Range<u64>>, is_outage: bool) -> Option<Focus> {
    Some(Focus {
        name,
        times_ns: times_ns?,
        is_outage,
    })
}

fn read_duration(table: &mut Table<'_>, key: &'static str) -> Parsed<Option<Duration>> {
    let nanos = table.fixed(key, Unit::Duration(1))?;
    Ok(nanos.map(|it| Duration::from_nanos(it as u64)))
}

fn read_latencies(value: Value<'_>) -> Parsed<[Option<Duration>; PERCENTILES.len()]> {
    let unexpected = || value.unexpected("a table of percentiles such as { p99 = \"250ms\" }");
    let table = value.table("`max_latency`".to_owned());
    let mut table = table.map_err(|_| unexpected())?;
    let mut latencies = [None; PERCENTILES.len()];
    for (latency, (key, _)) in latencies.iter_mut().zip(PERCENTILES) {
        *latency = read_duration(&mut table, key)?;
    }
    table.finish()?;
    match latencies.iter().any(Option::is_some) {
        true => Ok(latencies),
        false => Err(unexpected()),
    }
}
