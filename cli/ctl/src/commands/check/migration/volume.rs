//! Decides whether a member's volume is large enough for Quorate, which keeps two checkpoints while
//! it writes one. etcd does not report its free space.

use std::fs;
use std::path::Path;

use quorate_net::internal::volume_bytes_min;

use super::facts::Facts;
use super::flags;

/// Returns the smallest volume for the member's data. etcd's file, with its free pages, stays until
/// the first checkpoint.
pub(super) fn bytes_needed(facts: &Facts) -> u64 {
    let (file, in_use) = (facts.status.db_size, facts.status.db_size_in_use);
    volume_bytes_min(in_use.max(0) as u64).saturating_add((file - in_use).max(0) as u64)
}

/// Returns the space that the member's files can use, if its data directory is on this host.
pub(super) fn local_bytes(facts: &Facts) -> Option<u64> {
    let directory = flags::value(facts.command_line.as_ref()?, "data-dir")?;
    let member = Path::new(directory).join("member");
    // Another member can have the same path on this host, but hardly a file of the same size too.
    if fs::metadata(member.join("snap/db")).ok()?.len() != facts.status.db_size as u64 {
        return None;
    }
    let volume = rustix::fs::statvfs(&member).ok()?;
    let listings = ["snap", "wal"].map(|name| fs::read_dir(member.join(name)));
    let files = listings.into_iter().flatten().flatten().flatten();
    let used: u64 = files.filter_map(|it| Some(it.metadata().ok()?.len())).sum();
    Some(
        volume
            .f_bavail
            .saturating_mul(volume.f_frsize)
            .saturating_add(used),
    )
}
