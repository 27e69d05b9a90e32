//! Plain names for the kinds of faults. Scenario files and JSON output use the kind itself.

use super::seconds;
use crate::plan::{Fault, Target, Trigger};

/// The kind, its plain name, and the preposition before its target.
const LABELS: &[(&str, &str, &str)] = &[
    ("crash", "crash", "of"),
    ("power-loss", "power loss", "on"),
    ("power-loss-all", "cluster-wide power loss", "on"),
    ("rolling-restart", "rolling restart", "of"),
    ("fuse", "power loss during disk I/O", "on"),
    ("failed-sync", "failed fsync", "on"),
    ("full-disk", "full disk", "on"),
    ("slow-disk", "slow disk", "on"),
    ("stalled-disk", "stalled disk", "on"),
    ("rot", "bit rot", "on"),
    ("altered-data", "silent data corruption", "on"),
    ("lost-quorum", "quorum-loss recovery drill", "on"),
    ("lost-write", "lost disk write", "on"),
    ("misdirected-write", "misdirected disk write", "on"),
    ("pause", "process pause", "on"),
    ("suspend", "machine suspend", "on"),
    ("partition", "network partition", "around"),
    ("flap", "flapping network partition", "around"),
    ("slow-links", "high network latency", "on"),
    ("lossy-links", "packet loss", "on"),
    ("narrow-links", "low network bandwidth", "on"),
    ("reset", "connection reset", "on"),
    ("clock-rate", "clock drift", "on"),
    ("wall-jump", "wall clock jump", "on"),
    ("transfer", "leadership transfer", "targeting"),
    ("lost-disk", "permanent disk loss", "on"),
    ("replace-member", "member replacement", "targeting"),
    ("update-urls", "peer URL change", "on"),
];

fn row(kind: &str) -> (&str, &'static str) {
    let row = LABELS.iter().find(|(known, ..)| *known == kind);
    row.map_or((kind, "on"), |(_, label, word)| (*label, *word))
}

/// The plain name of a kind of fault, such as "bit rot" for `rot`. Other text is returned as it is.
pub fn fault_label(kind: &str) -> &str {
    row(kind).0
}

/// Describes a fault by its kind, target and start, such as "crash of m2 at 0.900 s".
pub fn describe(fault: &Fault) -> String {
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
    let (label, preposition) = row(fault.kind.name());
    match fault.kind.row().hits_all {
        true => format!("{label} {from}"),
        false => format!("{label} {preposition} {target} {from}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{ALTERED, KINDS, LOST_QUORUM};

    #[test]
    fn every_kind_of_fault_has_a_label() {
        for kind in KINDS.iter().chain([&ALTERED, &LOST_QUORUM]) {
            assert!(LABELS.iter().any(|(known, ..)| known == kind), "{kind}");
        }
    }
}
