//! Storage version check. Quorate accepts the same versions as etcd 3.7.

use super::DatabaseError;
use super::schema::Contents;

/// The storage schema version that Quorate writes.
pub const STORAGE_VERSION: &str = "3.7.0";

/// Rejects the same storage versions as etcd, and uses etcd's error messages. A file that has no
/// version was written by etcd 3.5 or older. Both etcd and this function accept such a file.
pub(super) fn check(contents: &Contents) -> Result<(), DatabaseError> {
    let Some(text) = &contents.storage_version else {
        return Ok(());
    };
    let Some((major, minor)) = parse(text) else {
        return Err(DatabaseError::record(
            "meta",
            b"storageVersion",
            format!("{text:?} is not a version such as {STORAGE_VERSION}"),
        ));
    };
    let message = match (major, minor) {
        (3, 5..=7) => return Ok(()),
        (3, 8..) => format!("version \"3.{minor}.0\" is not supported"),
        // The file's version is older than 3.5. Match etcd's error, which names the next minor
        // version instead of the file's own version. etcd upgrades one minor version at a time, and
        // reports the first upgrade step that it does not support.
        (3, _) => format!("version \"3.{}.0\" is not supported", minor + 1),
        _ => "changing major storage version is not supported".to_owned(),
    };
    Err(DatabaseError::Version(message))
}

/// Parses `major.minor.patch`, with an optional pre-release suffix, into major and minor.
fn parse(text: &str) -> Option<(u64, u64)> {
    let core = text.split(['-', '+']).next()?;
    let mut parts = core.split('.').map(|part| part.parse::<u64>().ok());
    let version = (parts.next()??, parts.next()??);
    parts.next()??;
    parts.next().is_none().then_some(version)
}
