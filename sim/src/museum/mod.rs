//! The museum: known bugs of this field, planted one at a time, to measure how soon the simulator finds them.
//!
//! Each has a hunt: the runs in which it is looked for. A hunt begins at several seeds and goes on from there until a run
//! fails, or for as long as it may. What fails must hold once the bug is taken out.

mod hunt;
mod needs;
mod sorting;
mod truth;
mod written;

use quorate_core::museum::{self, Bug};

pub use hunt::{Catch, Hunt, Search, TRAIL_SEEDS, Trail, each};
pub use sorting::Sorted;
pub use truth::Explained;

/// The bug that a user names.
pub fn parse(name: &str) -> Result<Bug, String> {
    let found = museum::find(name).map(|exhibit| exhibit.bug);
    found.ok_or_else(|| "expected a bug ID from B01 to B40, or a bug name".to_owned())
}

/// What a command line needs to plant the present bug again, with a blank before it.
pub fn argument() -> String {
    let present = museum::present();
    present.map_or_else(String::new, |exhibit| {
        format!(" --inject-bug {}", exhibit.id)
    })
}
