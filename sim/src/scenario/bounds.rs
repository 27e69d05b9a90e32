//! The bounds in `[expect]`, which every run of a scenario must meet.

use std::time::Duration;

use super::availability::Availability;
use super::source::Parsed;
use super::table::{Table, Value};
use crate::runtime::record::outage::Focus;
use crate::runtime::units::Unit;

const WRITE_OUTAGE: &str = "expect.max_write_outage";
const FAILED_REQUESTS: &str = "expect.max_failed_requests";
const LATENCY: &str = "expect.max_latency";
const LOST_LEASES: &str = "expect.max_lost_leases";
/// Every scenario with `[[traffic]]` has this bound.
const FIRST_ELECTION: &str = "expect.first_election";

/// The value of `Failure::checker` for each bound, and the name of the anomaly.
const ANOMALIES: [(&str, &str); 5] = [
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
pub(crate) struct Bounds {
    pub(super) outage: Option<Duration>,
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

/// Returns the period on which the report of a missed `bound` centers.
pub(crate) fn focus(bound: &str, seen: &Availability) -> Option<Focus> {
    let (name, times_ns) = match bound {
        FIRST_ELECTION => ("the cluster's start", 0..seen.early_fault_ns?),
        FAILED_REQUESTS => ("the failed requests", seen.failures_ns.clone()?),
        LATENCY => ("the slowest request", seen.slowest_ns.clone()?),
        LOST_LEASES => (
            "the gap in a lease's renewals",
            seen.lost_leases.first()?.clone(),
        ),
        _ => {
            let outage = seen.outage?;
            (
                "the write outage",
                outage.from_ns..outage.from_ns + outage.length_ns,
            )
        }
    };
    let is_outage = [WRITE_OUTAGE, LOST_LEASES].contains(&bound);
    Some(Focus {
        name,
        times_ns,
        is_outage,
    })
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

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether a bound is on a share of the requests, which an unreached rate distorts.
    pub(crate) fn counts_requests(&self) -> bool {
        self.failed_ppm.is_some() || self.latencies.iter().any(Option::is_some)
    }

    /// Returns the first bound that `seen` does not meet, and the evidence. A run in which nothing
    /// was measured meets no bound.
    pub(crate) fn check(&self, seen: &Availability) -> Option<(&'static str, String)> {
        let results = [
            (FIRST_ELECTION, check_start(seen)),
            (WRITE_OUTAGE, self.check_outage(seen)),
            (FAILED_REQUESTS, self.check_failures(seen)),
            (LATENCY, self.check_latencies(seen)),
            (LOST_LEASES, self.check_leases(seen)),
        ];
        let mut results = results.into_iter();
        results.find_map(|(bound, evidence)| Some((bound, evidence?)))
    }

    fn check_outage(&self, seen: &Availability) -> Option<String> {
        let max = self.outage?;
        let Some(outage) = seen.outage else {
            return Some(
                "no client sent a write; add a [[load]] or [[traffic]] that does".to_owned(),
            );
        };
        let [length, from] = [outage.length_ns, outage.from_ns].map(Duration::from_nanos);
        let end = if outage.is_unfinished {
            ", when the run ended"
        } else {
            ""
        };
        (length > max).then(|| {
            format!(
                "no write succeeded for {length:.3?} from {from:.3?}{end}; `max_write_outage` is {max:?}"
            )
        })
    }

    fn check_failures(&self, seen: &Availability) -> Option<String> {
        let max = self.failed_ppm? as f64 / 1e6;
        let Some(share) = seen.failed_share() else {
            return Some(
                "no client sent a request; add a [[load]] or [[traffic]] that does".to_owned(),
            );
        };
        let (failed, all) = (seen.failed, seen.requests);
        (share > max).then(|| {
            format!(
                "{failed} of {all} requests failed ({share:.4}); `max_failed_requests` is {max}"
            )
        })
    }

    fn check_latencies(&self, seen: &Availability) -> Option<String> {
        let mut bounds = PERCENTILES.into_iter().zip(self.latencies);
        bounds.find_map(|((name, per_mille), max)| {
            let max = max?;
            let Some(latency) = seen.latencies.percentile(per_mille) else {
                return Some("no request succeeded, so no latency was measured".to_owned());
            };
            (latency > max)
                .then(|| format!("the {name} latency is {latency:?}; `max_latency` is {max:?}"))
        })
    }

    fn check_leases(&self, seen: &Availability) -> Option<String> {
        let (max, lost) = (self.lost_leases? as u64, seen.lost_leases.len() as u64);
        let all = lost + seen.leases.len() as u64;
        if all == 0 {
            return Some("no client obtained a lease".to_owned());
        }
        (lost > max)
            .then(|| format!("{lost} of {all} leases were lost; `max_lost_leases` is {max}"))
    }
}

/// Traffic starts after the first election, so it would miss an earlier fault. Such a fault also has
/// no leader to hit.
fn check_start(seen: &Availability) -> Option<String> {
    let at = Duration::from_nanos(seen.early_fault_ns?);
    Some(format!(
        "a fault began at {at:.3?}, before the cluster had its first leader and the traffic had \
         started; set its `from` to at least three election timeouts"
    ))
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
