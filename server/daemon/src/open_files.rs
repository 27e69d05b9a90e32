//! Raises the process's limit on open files (`RLIMIT_NOFILE`), and counts its open descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// The soft limit to request if there is no hard limit. macOS can reject a higher one.
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit on open files to the hard limit, as Go's runtime does. Returns the
/// resulting soft limit.
pub fn raise_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum.or(current.map(|current| current.max(OPEN_MAX))),
        maximum,
    };
    if current != raised.current
        && let Err(error) = setrlimit(Resource::Nofile, raised)
    {
        warn!(%error, limit = current, "cannot raise the limit on open files");
    }
    limit()
}

/// Returns the soft limit on open files.
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    limit.unwrap_or(usize::MAX)
}

/// Counts the descriptors that are open now, inherited ones included. Returns 0 if unknown.
pub fn count() -> usize {
    let listed = std::fs::read_dir("/proc/self/fd").or_else(|_| std::fs::read_dir("/dev/fd"));
    listed.map_or(0, Iterator::count)
}
