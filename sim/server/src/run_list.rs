//! Expands the command line's scenarios and seed range into a list of runs.

use std::collections::{BTreeMap, BTreeSet};

use quorate_sim::scenario::{self, Scenario};

use crate::scenario::{approximations, translate};

/// The runs that a command executes, and the scenarios that it skips.
#[derive(Default)]
pub(crate) struct RunList {
    /// Each scenario with its seeds. Random runs have no scenario.
    pub(crate) runs: Vec<(Option<Scenario>, Vec<u64>)>,
    /// The scenarios for which some seeds were skipped, because those runs need a feature that is
    /// unsupported under madsim. Each tuple holds the scenario's name, the number of skipped seeds,
    /// and the reason for the first skip.
    skipped: Vec<(String, u64, String)>,
    /// The kinds of fault that the scenarios expect to be injected at least once. If any seed of a
    /// scenario is skipped, that scenario's expected faults are left out.
    faults: Vec<&'static str>,
    /// The names of the scenarios that each approximation affects.
    approximated: BTreeMap<&'static str, BTreeSet<String>>,
}

impl RunList {
    /// Lists one run per seed for each scenario at `paths`. Skips a run if it needs a feature that
    /// the madsim-based simulator does not support. If `paths` is empty, lists one random run per
    /// seed.
    pub(crate) fn find(paths: &[String], seeds: (u64, u64)) -> Result<Self, String> {
        let mut list = Self::default();
        if paths.is_empty() {
            list.runs = vec![(None, Vec::from_iter(seeds.0..seeds.1))];
            return Ok(list);
        }
        for path in paths {
            for scenario in scenario::find(path).map_err(|error| error.to_string())? {
                let (mut supported, mut count, mut reason) = (Vec::<u64>::new(), 0, None);
                for seed in seeds.0..seeds.1 {
                    match translate(&scenario, seed) {
                        Ok(_) => {
                            supported.push(seed);
                            for how in approximations(&scenario, seed) {
                                list.approximated
                                    .entry(how)
                                    .or_default()
                                    .insert(scenario.name.clone());
                            }
                        }
                        Err(why) => {
                            count += 1;
                            reason.get_or_insert(why);
                        }
                    }
                }
                if count == 0 {
                    list.faults.extend(&scenario.expectations.faults);
                }
                if let Some(reason) = reason {
                    list.skipped.push((scenario.name.clone(), count, reason));
                }
                for warning in scenario.warnings(supported.iter().copied(), false) {
                    eprintln!("{warning}");
                }
                if !supported.is_empty() {
                    list.runs.push((Some(scenario), supported));
                }
            }
        }
        if list.runs.is_empty() {
            return Err(format!(
                "{}no scenario can run on madsim; use `cargo sim run`",
                list.limits()
            ));
        }
        Ok(list)
    }

    /// Returns a line for each skipped scenario and each approximation.
    pub(crate) fn limits(&self) -> String {
        let skipped = self
            .skipped
            .iter()
            .map(|(name, seeds, reason)| format!("{name}: {seeds} seeds skipped: {reason}\n"));
        let approximated = self.approximated.iter().map(|(how, names)| {
            format!(
                "approximated, because {how}: {}\n",
                Vec::from_iter(names.clone()).join(", ")
            )
        });
        skipped.chain(approximated).collect()
    }

    /// Returns the kinds of fault that the scenarios expect but that no run injected.
    pub(crate) fn never_injected(&self, injected: &BTreeMap<String, u64>) -> Vec<&'static str> {
        let mut absent: Vec<_> = self.faults.clone();
        absent.retain(|kind| injected.get(*kind).copied().unwrap_or_default() == 0);
        absent.sort_unstable();
        absent.dedup();
        absent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(name: &str) -> Result<RunList, String> {
        RunList::find(
            &[format!(
                "{}/../../scenarios/{name}",
                env!("CARGO_MANIFEST_DIR")
            )],
            (0, 1),
        )
    }

    #[test]
    fn most_scenarios_run() {
        let list = find("").unwrap();
        assert!(list.runs.len() >= 75, "{}", list.limits());
    }

    #[test]
    fn an_election_timeout_that_the_server_rejects_is_skipped() {
        let list = find("watcher-pauses-past-the-faults.toml");
        assert!(list.is_err_and(|it| it.contains("at least 5 ticks")));
    }

    #[test]
    fn running_no_scenario_is_an_error() {
        assert!(find("clocks-that-forget.toml").is_err_and(|it| it.contains("share one clock")));
    }
}
