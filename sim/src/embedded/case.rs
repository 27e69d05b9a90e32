//! Text encoding of a test case. A case is a seed plus optional overrides. The shrinker, which
//! minimizes failing runs, adds overrides to make a run simpler. For example:
//!
//! - `7` is seed 7 without overrides.
//! - `7,faults=3+9,plain=network,rounds=2` is seed 7 with three overrides. Of the random faults,
//!   only numbers 3 and 9 are injected. The network latency is fixed. The test parameter `rounds`
//!   is 2.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::runtime::decisions::RandomSources;

/// The sources of randomness that a test case can replace with fixed values. The text form of a
/// case lists the replaced sources after `plain=`. For example, `7,plain=network+disks` runs seed 7
/// without network or disk randomness.
pub(super) const FIXABLE_SOURCES: [&str; 2] = ["network", "disks"];
const FAULTS_KEY: &str = "faults";
const PLAIN_KEY: &str = "plain";

/// The inputs that determine one run of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) seed: u64,
    /// IDs of the random faults to inject, or `None` to inject all of them.
    pub(super) faults: Option<BTreeSet<u64>>,
    /// The parts of the simulation, such as the network and the disks, that behave randomly in this
    /// run. The other parts use fixed values.
    pub(super) random_sources: RandomSources,
    /// Fixed values for test parameters, by name. `Cluster::draw` returns these values instead of
    /// choosing them from the seed.
    pub(super) parameters: BTreeMap<String, u64>,
}

impl From<u64> for Case {
    fn from(seed: u64) -> Self {
        Self {
            seed,
            faults: None,
            random_sources: RandomSources::ALL,
            parameters: BTreeMap::new(),
        }
    }
}

/// Returns whether `name` is valid as the name of a test parameter. The name appears in the text
/// form of a `Case`, as `rounds` does in `7,faults=3+9,rounds=2`. The name therefore must not
/// contain a separator such as `,` or `=`, and must not be one of the reserved words `faults` and
/// `plain`.
pub(super) fn is_valid_name(name: &str) -> bool {
    let is_word = |character: char| character.is_ascii_alphanumeric() || "_-.".contains(character);
    !name.is_empty() && name.chars().all(is_word) && name != FAULTS_KEY && name != PLAIN_KEY
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        if let Some(faults) = &self.faults {
            let numbers: Vec<_> = faults.iter().map(u64::to_string).collect();
            let numbers = match numbers.is_empty() {
                true => "none".to_owned(),
                false => numbers.join("+"),
            };
            write!(f, ",{FAULTS_KEY}={numbers}")?;
        }
        let random: Vec<_> = self.random_sources.names().collect();
        let plain: Vec<_> = FIXABLE_SOURCES
            .into_iter()
            .filter(|it| !random.contains(it))
            .collect();
        if !plain.is_empty() {
            write!(f, ",{PLAIN_KEY}={}", plain.join("+"))?;
        }
        let mut parameters = self.parameters.iter();
        parameters.try_for_each(|(name, value)| write!(f, ",{name}={value}"))
    }
}

impl FromStr for Case {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split(',');
        let seed = parts.next().unwrap_or_default();
        let seed: u64 = seed
            .parse()
            .map_err(|_| format!("{seed:?} is not a valid seed: expected a number"))?;
        let mut case = Self::from(seed);
        for part in parts {
            let invalid = |reason: &str| format!("{part:?} {reason}");
            let (name, value) = part
                .split_once('=')
                .ok_or_else(|| invalid("has no value: expected NAME=VALUE"))?;
            match name {
                FAULTS_KEY if value == "none" => case.faults = Some(BTreeSet::new()),
                FAULTS_KEY => {
                    let numbers = value.split('+').map(str::parse);
                    let numbers: Result<_, _> = numbers.collect();
                    let expected = "is invalid: expected fault numbers such as 3+9, or none";
                    case.faults = Some(numbers.map_err(|_| invalid(expected))?);
                }
                PLAIN_KEY => {
                    for name in value.split('+') {
                        if !FIXABLE_SOURCES.contains(&name) {
                            return Err(invalid(
                                "is invalid: expected network, disks or network+disks",
                            ));
                        }
                        case.random_sources = case.random_sources.without(name);
                    }
                }
                _ => {
                    let value = value
                        .parse()
                        .map_err(|_| invalid("is invalid: expected a number"))?;
                    case.parameters.insert(name.to_owned(), value);
                }
            }
        }
        Ok(case)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_round_trips_through_text() {
        for text in [
            "7",
            "0,faults=none",
            "18446744073709551615,faults=3+9,plain=network+disks,rounds=2,workers=1",
            "4,plain=disks",
        ] {
            assert_eq!(text.parse::<Case>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn parse_error_names_the_invalid_part() {
        for (text, part) in [
            ("", "\"\" is not a valid seed"),
            ("x", "\"x\" is not a valid seed"),
            ("7,", "\"\" has no value"),
            ("7,faults=a", "\"faults=a\" is invalid"),
            ("7,plain=clients", "\"plain=clients\" is invalid"),
            ("7,rounds=many", "\"rounds=many\" is invalid"),
        ] {
            let error = text.parse::<Case>().expect_err(text);
            assert!(error.starts_with(part), "{error}");
        }
    }
}
