//! The museum: known bugs of this field, planted one at a time, to measure how soon the simulator finds them.
//!
//! Each has a hunt: the runs in which it is looked for. A hunt begins at several seeds and goes on from there until a run
//! fails, or for as long as it may. What fails must hold once the bug is taken out.

mod diagnosis;
mod grouping;
mod required_faults;
mod search;
mod written;

use quorate_core::museum::{self, Bug};

pub use crate::compat::museum::*;
pub use diagnosis::Diagnosis;
pub use grouping::Grouping;
pub use search::{
    BugTarget, Detection, SEARCH_SEED_STRIDE, Search, SearchResult, parallel_for_each,
};

/// The bug that a user names.
pub fn parse(name: &str) -> Result<Bug, String> {
    let found = museum::find(name).map(|bug_info| bug_info.bug);
    found.ok_or_else(|| "expected a bug ID from B01 to B40, or a bug name".to_owned())
}

/// What a command line needs to plant the present bug again, with a blank before it.
pub fn argument() -> String {
    let present = museum::active_bug();
    present.map_or_else(String::new, |bug_info| {
        format!(" --inject-bug {}", bug_info.id)
    })
}
