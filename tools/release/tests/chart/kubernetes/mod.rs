//! Tests against a real Kubernetes control plane.

mod control_plane;
mod kubeadm;
mod membership;
mod secrets;
mod upgrades;

use serde_json::Value;

use self::control_plane::Namespace;

/// Asserts that the chart rejects `values` with an error containing `problem`, or that it accepts
/// them if `problem` is empty.
#[track_caller]
fn check_upgrade(live: &Namespace, values: &Value, problem: &str) {
    match live.dry_run(values) {
        Ok(_) => assert_eq!(problem, "", "{values} was accepted"),
        Err(error) => assert!(!problem.is_empty() && error.contains(problem), "{error}"),
    }
}
