//! Describes a scheduled fault in a failure report.

use super::seconds;
use crate::case::plan::{Action, Fault, Target};
use crate::engine::world::script_name;

/// Describes a fault by its kind, target and start, such as "crash of m2 at 0.900 s".
pub fn describe(fault: &Fault) -> String {
    if let Action::BackupScript { number } = fault.action {
        return format!("backup {}", script_name(number));
    }
    let target = match &fault.target {
        Target::Any => "a random member".to_owned(),
        Target::Leader => "the leader".to_owned(),
        Target::Follower => "a follower".to_owned(),
        Target::Member(number) => format!("m{number}"),
        Target::SameAs(_) => "the same member".to_owned(),
        Target::NotSameAs(_) => "another member".to_owned(),
    };
    let from = match fault.from.condition() {
        None => format!("at {}", seconds(fault.from.latest_ns())),
        Some(condition) => format!("when {condition}"),
    };
    let (label, preposition) = fault.action.spec().label;
    match fault.action.spec().targets_all {
        _ if fault.action.is_setting() => label.to_owned(),
        true => format!("{label} {from}"),
        false => format!("{label} {preposition} {target} {from}"),
    }
}
