//! The suites of random runs. All run on the same engine and face the same properties.

use super::Case;

/// A function from a seed to a test case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Suite {
    /// Any mix of features and faults.
    Random,
    /// Like `Random`, but every run damages data that the members must repair by themselves.
    Repair,
    /// Runs with automatic backups: scripts, and random runs with faults of the object store.
    Backup,
    /// Like `Random`, but every run tries to recover from a loss of quorum.
    Recover,
}

impl Suite {
    /// All suites.
    pub const ALL: &[Self] = &[Self::Random, Self::Repair, Self::Backup, Self::Recover];

    /// Returns the suite's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Random => "random",
            Self::Repair => "repair",
            Self::Backup => "backup",
            Self::Recover => "recover",
        }
    }

    /// Returns the suite with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|suite| suite.name() == name)
    }

    /// Generates the test case of `seed`.
    pub fn sample(self, seed: u64) -> Case {
        match self {
            Self::Random => Case::sample(seed),
            Self::Repair => Case::sample_with(seed, true),
            Self::Backup => super::backup::backup_case(seed),
            Self::Recover => super::backup::recover_case(seed),
        }
    }
}
