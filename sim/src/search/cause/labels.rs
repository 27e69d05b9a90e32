//! Describes a scheduled fault in a failure report.

use super::seconds;
use crate::case::plan::action::Action;
use crate::case::plan::{Fault, Target, Trigger};
use crate::engine::world::script_name;
use crate::runtime::labels::label_and_preposition;

/// Describes a fault by its kind, target and start, such as "crash of m2 at 0.900 s".
pub fn describe(fault: &Fault) -> String {
    if let Action::BackupScript { number } = fault.action() {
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
    let from = match &fault.from {
        Trigger::At(at_ns) => format!("at {}", seconds(*at_ns)),
        Trigger::When { predicate, .. } => format!("when {}", predicate.text),
    };
    let (label, preposition) = label_and_preposition(fault.kind_name());
    match fault.spec().targets_all {
        _ if fault.is_setting() => label.to_owned(),
        true => format!("{label} {from}"),
        false => format!("{label} {preposition} {target} {from}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::case::plan::{ALTERED, KINDS, LOST_QUORUM};
    use crate::runtime::labels::is_fault;

    #[test]
    fn every_kind_of_fault_has_a_label() {
        for kind in KINDS.iter().chain([&ALTERED, &LOST_QUORUM]) {
            assert!(is_fault(kind), "{kind}");
        }
    }
}
