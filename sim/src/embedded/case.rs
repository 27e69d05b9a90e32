//! One run of a test, as text: the seed, and what of it is not as the seed says.
//!
//! ```text
//! 7                                       all that seed 7 draws
//! 7,faults=3+9,plain=network,rounds=2     only two of its faults, a network that treats all messages alike, two rounds
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::decisions::{CHANCES, Chance};

/// What of a cluster can be plain.
pub(super) const PLAIN: [&str; 2] = ["network", "disks"];
const FAULTS: &str = "faults";
const PLAINLY: &str = "plain";

/// What a run is made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) seed: u64,
    /// The drawn faults that strike, by their numbers; all of them where this is not said.
    pub(super) faults: Option<BTreeSet<u64>>,
    /// What is left to chance.
    pub(super) chance: Chance,
    /// Numbers that the test draws, by their names, where they are not as the seed says.
    pub(super) draws: BTreeMap<String, u64>,
}

impl From<u64> for Case {
    fn from(seed: u64) -> Self {
        Self {
            seed,
            faults: None,
            chance: Chance::ALL,
            draws: BTreeMap::new(),
        }
    }
}

/// Whether a number of a test can have this name in the text of a case.
pub(super) fn is_name(name: &str) -> bool {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
    !name.is_empty() && name.chars().all(is_word) && name != FAULTS && name != PLAINLY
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
            write!(f, ",{FAULTS}={numbers}")?;
        }
        let left: Vec<_> = self.chance.names().collect();
        let plain: Vec<_> = PLAIN.into_iter().filter(|it| !left.contains(it)).collect();
        if !plain.is_empty() {
            write!(f, ",{PLAINLY}={}", plain.join("+"))?;
        }
        let mut draws = self.draws.iter();
        draws.try_for_each(|(name, value)| write!(f, ",{name}={value}"))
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
            let wrong = |why: &str| format!("{part:?} {why}");
            let (name, value) = part
                .split_once('=')
                .ok_or_else(|| wrong("has no value: expected NAME=VALUE"))?;
            match name {
                FAULTS if value == "none" => case.faults = Some(BTreeSet::new()),
                FAULTS => {
                    let numbers = value.split('+').map(str::parse);
                    let numbers: Result<_, _> = numbers.collect();
                    let expected = "is invalid: expected fault numbers such as 3+9, or none";
                    case.faults = Some(numbers.map_err(|_| wrong(expected))?);
                }
                PLAINLY => {
                    for name in value.split('+') {
                        if !PLAIN.contains(&name) || !CHANCES.iter().any(|(it, _)| *it == name) {
                            return Err(wrong(
                                "is invalid: expected network, disks or network+disks",
                            ));
                        }
                        case.chance = case.chance.without(name);
                    }
                }
                _ => {
                    let value = value
                        .parse()
                        .map_err(|_| wrong("is invalid: expected a number"))?;
                    case.draws.insert(name.to_owned(), value);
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
    fn a_case_is_read_as_it_was_written() {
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
    fn what_is_no_case_is_refused_with_the_part_that_is_wrong() {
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
