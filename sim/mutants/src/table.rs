//! Prints the summary of a mutation testing run.

use std::collections::{BTreeMap, BTreeSet};

use crate::find::Mutant;
use crate::io::emit;
use crate::results::{Outcome, label};

/// One row of the results table. The row counts the mutants (injected code changes) that were
/// detected by one group of checked properties. The properties in a group have the same ID prefix,
/// such as `raft`.
#[derive(Default)]
struct Row {
    /// The number of mutants (injected code changes) that caused a violation of at least one of the
    /// properties that this row covers.
    total: usize,
    /// The number of mutants (injected code changes) whose first violation was of a property in
    /// this row's group.
    first: usize,
    /// The number of mutants (injected code changes) for which every violated property belongs to
    /// this row's group of properties.
    alone: usize,
}

/// Prints how many mutants each checked property killed (detected), and lists the mutants that
/// survived.
pub(crate) fn print(outcomes: &[(&Mutant, &Outcome)], accepted: &[(&Mutant, &str)]) {
    let mut rows: BTreeMap<&str, Row> = BTreeMap::new();
    let mut properties: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, outcome) in outcomes {
        let Outcome::Killed { by, all, .. } = outcome else {
            continue;
        };
        let groups: BTreeSet<_> = all.iter().map(|it| property_group(it)).collect();
        rows.entry(property_group(by)).or_default().first += 1;
        for name in &groups {
            let row = rows.entry(name).or_default();
            row.total += 1;
            row.alone += usize::from(groups.len() == 1);
        }
        for property in all {
            *properties.entry(property).or_default() += 1;
        }
    }
    emit("Mutants that each property group kills: in total, before any other group, and alone.");
    emit("group             total  first  alone");
    for (name, row) in &rows {
        let (name, total, first, alone) = (label(name), row.total, row.first, row.alone);
        emit(format_args!(
            "{name:<14}  {total:>7}  {first:>5}  {alone:>5}"
        ));
    }
    emit("");
    for (property, count) in properties {
        emit(format_args!("{count:>4} killed by {}", label(property)));
    }
    let mut reasons: BTreeMap<&str, Vec<&Mutant>> = BTreeMap::new();
    for (mutant, reason) in accepted {
        reasons.entry(reason).or_default().push(mutant);
    }
    for (reason, mutants) in reasons {
        emit(format_args!("\nexpected to survive: {reason}"));
        mutants
            .iter()
            .for_each(|mutant| emit(format_args!("  {mutant}")));
    }
    emit("");
    for (mutant, outcome) in outcomes.iter().filter(|(_, outcome)| !outcome.is_killed()) {
        emit(format_args!("{outcome}: {mutant}\n  {}", mutant.name()));
    }
}

/// Returns the group of a property ID, such as `raft` for `raft.one-vote`. A name without a dot is
/// its own group.
fn property_group(property: &str) -> &str {
    property.split('.').next().unwrap_or(property)
}
