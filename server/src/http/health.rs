//! The `/health`, `/livez` and `/readyz` endpoints: runs the health checks and formats the results
//! as etcd does.

use http::header::{HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{StatusCode, Uri};
use tracing::{debug, error, warn};

use super::{HttpResponse, Member, error as error_response, plain, query};
use crate::telemetry::metrics::{Gauges, Metrics};

/// One check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    /// Not in etcd, where a hung disk fails the linearizable read.
    DurableWrite,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::DurableWrite => "durable_write",
        }
    }

    fn run(
        self,
        gauges: &Gauges,
        member: &impl Member,
        read: &Result<(), String>,
    ) -> Result<(), String> {
        match self {
            Self::DataCorruption if gauges.alarms.iter().any(|(_, alarm)| *alarm == "CORRUPT") => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if !member.is_voter() => Err("not supported for learner".to_owned()),
            Self::LinearizableRead => read.clone(),
            Self::DurableWrite => member.can_write_durably(),
            // `DataCorruption` and `NonLearner` reach this arm only if they passed the conditions
            // above. `SerializableRead` always passes, because a serializable read of the in-memory
            // store cannot fail.
            Self::DataCorruption | Self::NonLearner | Self::SerializableRead => Ok(()),
        }
    }
}

const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
    Check::DurableWrite,
];

/// The health checks to run for one `/livez` or `/readyz` URL path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checks {
    /// `livez` or `readyz`.
    kind: &'static str,
    checks: &'static [Check],
    /// Whether the path names a single check, in which case the `exclude` parameter is ignored.
    is_single: bool,
}

/// Returns the checks for a `/livez` or `/readyz` path, or `None` for any other path.
pub(super) fn checks_at(path: &str) -> Option<Checks> {
    let path = path.strip_prefix('/')?;
    let (kind, name) = path.split_once('/').unwrap_or((path, ""));
    let (kind, checks) = match kind {
        "livez" => ("livez", LIVEZ),
        "readyz" => ("readyz", READYZ),
        _ => return None,
    };
    let is_single = path != kind;
    let checks = match is_single {
        true => std::slice::from_ref(checks.iter().find(|check| check.name() == name)?),
        false => checks,
    };
    Some(Checks {
        kind,
        checks,
        is_single,
    })
}

/// Handles `/livez` and `/readyz`: runs the checks that the query string does not exclude and
/// reports the results.
pub(super) async fn check(
    metrics: &Metrics,
    checks: Checks,
    uri: &Uri,
    member: &impl Member,
) -> HttpResponse {
    let excluded = if checks.is_single {
        Vec::new()
    } else {
        excluded(uri)
    };
    let is_known = |name: &String| checks.checks.iter().any(|check| check.name() == name);
    let unknown: Vec<_> = excluded
        .iter()
        .filter(|name| !is_known(name))
        .map(|name| format!("{name:?}"))
        .collect();
    if !unknown.is_empty() {
        warn!(
            "missing-health-checks" = unknown.join(","),
            "some health checks cannot be excluded"
        );
    }
    let mut report = String::new();
    let mut failed = false;
    let is_included = |check: &&Check| !excluded.iter().any(|name| name == check.name());
    let included = || checks.checks.iter().filter(is_included);
    // The read comes first, so that the other checks see a member that has caught up.
    let read = match included().any(|it| matches!(it, Check::LinearizableRead)) {
        true => member.linearizable_read().await,
        false => Ok(()),
    };
    let gauges = member.gauges();
    for check in included() {
        let name = check.name();
        let result = check.run(&gauges, member, &read);
        metrics.record_health_check(checks.kind, name, result.is_ok());
        match result {
            // The report of a healthy member is the same as etcd's.
            Ok(()) if *check == Check::DurableWrite && !checks.is_single => {}
            Ok(()) => report.push_str(&format!("[+]{name} ok\n")),
            Err(reason) => {
                report.push_str(&format!("[-]{name} failed: {reason}\n"));
                failed = true;
            }
        }
    }
    // As in etcd, NOSPACE fails no check: an unready member would get no reads or deletes either.
    if checks.checks.contains(&Check::DurableWrite) && member.has_shortage() {
        report.push_str("[!]space warning: disk space or memory is short, so puts can fail\n");
    }
    let path = uri.path();
    if failed {
        error!(
            path,
            reason = report,
            "status-code" = 503,
            "Health check error"
        );
        return error_response(StatusCode::SERVICE_UNAVAILABLE, &report);
    }
    debug!(
        path,
        reason = report,
        "status-code" = 200,
        "Health check OK"
    );
    let is_verbose = !query::values(uri.query(), "verbose").is_empty();
    let mut response = plain(if is_verbose {
        report + "ok\n"
    } else {
        "ok\n".to_owned()
    });
    response
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Handles `/health`.
pub(super) async fn health(metrics: &Metrics, uri: &Uri, member: &impl Member) -> HttpResponse {
    let serializable = query::values(uri.query(), "serializable")
        .first()
        .is_some_and(|value| value == "true");
    let result = evaluate_health(&excluded(uri), serializable, member).await;
    let (health, reason) = match &result {
        Ok(()) => ("true", ""),
        Err(reason) => ("false", reason.as_str()),
    };
    let reason = serde_json::to_string(reason).expect("a string serializes to JSON");
    let body = format!("{{\"health\":\"{health}\",\"reason\":{reason}}}");
    if result.is_ok() {
        metrics.health_success.increment();
        return plain(body);
    }
    metrics.health_failures.increment();
    warn!(output = body, "status-code" = 503, "/health error");
    error_response(StatusCode::SERVICE_UNAVAILABLE, &body)
}

async fn evaluate_health(
    excluded: &[String],
    serializable: bool,
    member: &impl Member,
) -> Result<(), String> {
    let gauges = member.gauges();
    let is_excluded = |alarm: &str| excluded.iter().any(|name| name == alarm);
    if let Some((_, alarm)) = gauges.alarms.iter().find(|(_, alarm)| !is_excluded(alarm)) {
        warn!(alarm, "serving /health false due to an alarm");
        return Err(match *alarm {
            "NOSPACE" => "ALARM NOSPACE",
            "CORRUPT" => "ALARM CORRUPT",
            _ => "ALARM UNKNOWN",
        }
        .to_owned());
    }
    if serializable {
        return Ok(());
    }
    if !gauges.has_leader {
        warn!("serving /health false; no leader");
        return Err("RAFT NO LEADER".to_owned());
    }
    let writable = member.can_write_durably();
    writable.map_err(|reason| format!("DISK ERROR:{reason}"))?;
    member.linearizable_read().await.map_err(|reason| {
        warn!(error = reason, "serving /health false; Range fails");
        format!("RANGE ERROR:{reason}")
    })
}

/// Logs a health request that was rejected because its method is not GET.
pub(super) fn log_method_not_allowed(path: &str) {
    match path {
        "/health" => warn!("status-code" = 405, "/health error"),
        path => warn!(path, "status-code" = 405, "Health request error"),
    }
}

fn excluded(uri: &Uri) -> Vec<String> {
    let mut names = query::values(uri.query(), "exclude");
    names.retain(|name| !name.is_empty());
    names
}
