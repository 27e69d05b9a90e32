//! Bug injection: enables known bugs in the core one at a time, to measure how quickly the
//! simulator finds them. The collection of these bugs is called the museum.
//!
//! The simulator looks for each bug either in random runs or in one scenario. Several searches
//! start at different seeds, and each search tries consecutive seeds until a run fails or a limit
//! is reached. The failure counts only if the same seed passes once the bug is disabled.

mod diagnosis;
mod grouping;
mod required_faults;
mod search;
mod sites;
mod written;

use quorate_core::museum::{self, Bug};

pub use crate::search::parallel::parallel_for_each;
pub use diagnosis::Diagnosis;
pub use grouping::Grouping;
pub use search::{BugTarget, Detection, SEARCH_SEED_STRIDE, Search, SearchResult};
pub use sites::{Verdict, site};

/// Parses a bug name, or a bug ID such as `B07`.
pub fn parse(name: &str) -> Result<Bug, String> {
    let found = museum::find(name).map(|bug_info| bug_info.bug);
    found.ok_or_else(|| "expected a bug ID from B01 to B40, or a bug name".to_owned())
}
