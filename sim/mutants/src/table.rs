//! What all mutants came to, for people.

use std::collections::{BTreeMap, BTreeSet};

use crate::find::Mutant;
use crate::output::say;
use crate::results::{End, label};

/// What notices mutants in one family of properties.
#[derive(Default)]
struct Row {
    /// Mutants that break one of them.
    broken: usize,
    /// Those that break one of them before all others.
    first: usize,
    /// Those that break nothing else.
    alone: usize,
}

/// Prints how many each property noticed, and the mutants that none did.
pub(crate) fn print(ends: &[(&Mutant, &End)], accepted: &[(&Mutant, &str)]) {
    let mut rows: BTreeMap<&str, Row> = BTreeMap::new();
    let mut properties: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, end) in ends {
        let End::Killed { by, all, .. } = end else {
            continue;
        };
        let families: BTreeSet<_> = all.iter().map(|property| family(property)).collect();
        rows.entry(family(by)).or_default().first += 1;
        for name in &families {
            let row = rows.entry(name).or_default();
            row.broken += 1;
            row.alone += usize::from(families.len() == 1);
        }
        for property in all {
            *properties.entry(property).or_default() += 1;
        }
    }
    say("Mutants that each property group kills: in total, before any other group, and alone.");
    say("group             total  first  alone");
    for (name, row) in &rows {
        let Row {
            broken,
            first,
            alone,
        } = row;
        let name = label(name);
        say(format_args!(
            "{name:<14}  {broken:>7}  {first:>5}  {alone:>5}"
        ));
    }
    say("");
    for (property, count) in properties {
        say(format_args!("{count:>4} killed by {}", label(property)));
    }
    let mut reasons: BTreeMap<&str, Vec<&Mutant>> = BTreeMap::new();
    for (mutant, reason) in accepted {
        reasons.entry(reason).or_default().push(mutant);
    }
    for (reason, mutants) in reasons {
        say(format_args!("\nexpected to survive: {reason}"));
        mutants
            .iter()
            .for_each(|mutant| say(format_args!("  {mutant}")));
    }
    say("");
    for (mutant, end) in ends.iter().filter(|(_, end)| !end.is_killed()) {
        say(format_args!("{end}: {mutant}\n  {}", mutant.name()));
    }
}

/// `raft` of `raft.one-vote`; what is no property stands for itself.
fn family(property: &str) -> &str {
    property.split('.').next().unwrap_or(property)
}
