//! Prints the summary of a mutation testing run.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_cli::table::Table;

use crate::find::Mutant;
use crate::io::emit;
use crate::results::{Outcome, label};

/// A mutant and its result.
pub(crate) struct Tested<'a> {
    pub(crate) mutant: &'a Mutant,
    pub(crate) outcome: &'a Outcome,
    /// Why the mutant behaves like the original code, if it is listed as equivalent.
    pub(crate) equivalence: Option<&'a str>,
}

/// The mutants that a group of properties, such as `raft`, has killed.
#[derive(Default)]
struct Kills {
    total: usize,
    /// The mutants whose first violation was in this group.
    first: usize,
    /// The mutants that violated no other group.
    alone: usize,
}

/// The results of the mutants in one layer of the core.
#[derive(Default)]
struct Share {
    total: usize,
    killed: usize,
    equivalent: usize,
}

/// Prints what each group of properties has killed, the survivors, and the share of each layer.
pub(crate) fn print(tested: &[Tested<'_>]) {
    emit(kills_by_group(tested));
    for it in tested.iter().filter(|it| !it.outcome.is_killed()) {
        match it.equivalence {
            Some(reason) => emit(format_args!("equivalent: {}\n  {reason}", it.mutant)),
            None => emit(format_args!(
                "{}: {}\n  {}",
                it.outcome,
                it.mutant,
                it.mutant.name()
            )),
        }
    }
    emit(format_args!("\n{}", shares_by_layer(tested).trim_end()));
}

/// Fails if a run has killed a mutant that is listed as equivalent.
pub(crate) fn check_equivalence(tested: &[Tested<'_>]) -> Result<(), String> {
    let is_refuted = |it: &&Tested<'_>| it.equivalence.is_some() && it.outcome.is_killed();
    match tested.iter().find(is_refuted) {
        Some(it) => Err(format!(
            "{} is listed as equivalent, but was {}",
            it.mutant, it.outcome
        )),
        None => Ok(()),
    }
}

fn kills_by_group(tested: &[Tested<'_>]) -> String {
    let mut rows: BTreeMap<&str, Kills> = BTreeMap::new();
    for it in tested {
        let Outcome::Killed { by, all, .. } = it.outcome else {
            continue;
        };
        let groups: BTreeSet<_> = all.iter().map(|it| property_group(it)).collect();
        rows.entry(property_group(by)).or_default().first += 1;
        for name in &groups {
            let row = rows.entry(name).or_default();
            row.total += 1;
            row.alone += usize::from(groups.len() == 1);
        }
    }
    let rows = Vec::from_iter(rows);
    let table = Table::new(&rows)
        .left("killed by", |(name, _)| label(name).to_owned())
        .right("total", |(_, it)| it.total)
        .right("first", |(_, it)| it.first)
        .right("alone", |(_, it)| it.alone);
    table.text()
}

fn shares_by_layer(tested: &[Tested<'_>]) -> String {
    let (mut layers, mut all) = (BTreeMap::<String, Share>::new(), Share::default());
    for it in tested {
        for share in [layers.entry(it.mutant.layer()).or_default(), &mut all] {
            share.total += 1;
            share.killed += usize::from(it.outcome.is_killed());
            share.equivalent += usize::from(it.equivalence.is_some());
        }
    }
    let rows = Vec::from_iter(layers.into_iter().chain([("all".to_owned(), all)]));
    let table = Table::new(&rows)
        .left("layer", |(name, _)| name.clone())
        .right("mutants", |(_, it)| it.total)
        .right("killed", |(_, it)| it.killed)
        .right("equivalent", |(_, it)| it.equivalent)
        .right("share", |(_, it)| percent(it.killed, it.total))
        .right("without equivalents", |(_, it)| {
            percent(it.killed, it.total - it.equivalent)
        });
    table.text()
}

fn percent(part: usize, whole: usize) -> String {
    match whole {
        0 => "-".to_owned(),
        _ => format!("{:.1} %", part as f64 * 100.0 / whole as f64),
    }
}

/// Returns the group of a property ID, such as `raft` for `raft.one-vote`. A name without a dot is
/// its own group.
fn property_group(property: &str) -> &str {
    property.split('.').next().unwrap_or(property)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::find::in_file;

    fn killed() -> Outcome {
        Outcome::Killed {
            by: "raft.one-vote".to_owned(),
            all: Vec::new(),
            run: "7".to_owned(),
        }
    }

    #[test]
    fn equivalent_mutants_count_only_in_the_raw_share() {
        let mutants = in_file("store/x.rs".as_ref(), "fn f() { a(); b(); c(); d(); }").unwrap();
        let (killed, survived) = (killed(), Outcome::Unchanged);
        let results = [
            (&killed, None),
            (&survived, None),
            (&survived, Some("same")),
            (&survived, Some("same")),
        ];
        let tested = mutants.iter().zip(results);
        let tested = Vec::from_iter(tested.map(|(mutant, (outcome, equivalence))| Tested {
            mutant,
            outcome,
            equivalence,
        }));
        let table = shares_by_layer(&tested);
        let row = table.lines().find(|it| it.starts_with("store")).unwrap();
        let row = Vec::from_iter(row.split_whitespace()).join(" ");
        assert_eq!(row, "store 4 1 2 25.0 % 50.0 %");
        assert_eq!(check_equivalence(&tested), Ok(()));
    }

    #[test]
    fn killed_mutant_cannot_be_equivalent() {
        let mutants = in_file("x.rs".as_ref(), "fn f() { a(); }").unwrap();
        let tested = Tested {
            mutant: &mutants[0],
            outcome: &killed(),
            equivalence: Some("same"),
        };
        let error = check_equivalence(&[tested]).unwrap_err();
        assert!(error.contains("killed by raft.one-vote"), "{error}");
    }
}
