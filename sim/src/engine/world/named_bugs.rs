//! Injects a known backup, rejoin or availability bug into every run of this process. Their
//! switches are thread-local, but the shrinker and the analysis of a failure use many threads.

use std::sync::OnceLock;

use quorate_backup::museum::{self, Bug};
use quorate_core::museum::availability::{self, AvailabilityBug};
use quorate_core::museum::rejoin::{self, RejoinBug};

static INJECTED: OnceLock<String> = OnceLock::new();

/// Returns the names of the bugs.
pub fn names() -> Vec<&'static str> {
    let rejoin = RejoinBug::ALL.iter().map(|it| it.0);
    let availability = AvailabilityBug::ALL.iter().map(|it| it.0);
    let backup = Bug::ALL.iter().map(|it| it.0);
    backup.chain(rejoin).chain(availability).collect()
}

/// Injects the bug with this name. Only the first call has an effect.
pub fn inject_globally(name: &str) {
    INJECTED.get_or_init(|| name.to_owned());
}

/// Returns the argument that injects the same bug, with a leading space, or an empty string.
pub fn argument() -> String {
    INJECTED
        .get()
        .map_or_else(String::new, |name| format!(" --bug {name}"))
}

/// Enables the injected bug on the current thread.
pub(super) fn enable() {
    if let Some(name) = INJECTED.get() {
        museum::inject(find(Bug::ALL, name));
        rejoin::inject(find(RejoinBug::ALL, name));
        availability::inject(find(AvailabilityBug::ALL, name));
    }
}

fn find<T: Copy>(bugs: &[(&str, T)], name: &str) -> Option<T> {
    bugs.iter().find(|it| it.0 == name).map(|it| it.1)
}
