//! Bug injection: enables known bugs in the core one at a time, to measure how quickly the
//! simulator finds them.
//!
//! The simulator looks for each bug either in a suite or in one scenario. Several searches
//! start at different seeds, and each search tries consecutive seeds until a run fails or a limit
//! is reached. The failure counts only if the same seed passes once the bug is disabled.

mod diagnosis;
mod grouping;
mod required_faults;
mod runs;
mod search;
mod sites;
mod written;

pub use crate::search::parallel::parallel_for_each;
pub use diagnosis::Diagnosis;
pub use grouping::Grouping;
pub use runs::Runs;
pub use search::{BugTarget, Detection, SEARCH_SEED_STRIDE, Search, SearchResult};
pub use sites::{Verdict, site};
