//! Storage version check. Quorate accepts the same versions as etcd 3.7.

use super::DatabaseError;
use super::schema::Contents;

/// The storage schema version that Quorate writes.
pub const STORAGE_VERSION: &str = "3.7.0";

/// The minor versions of etcd 3 whose storage schema is supported.
const SUPPORTED_MINORS: std::ops::RangeInclusive<u64> = 5..=7;

/// Rejects the storage versions that etcd rejects, with etcd's error messages. A file without a
/// version comes from etcd 3.5 or older, and is accepted as in etcd.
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
    if major != 3 {
        return Err(DatabaseError::Version(
            "changing major storage version is not supported".to_owned(),
        ));
    }
    if minor > *SUPPORTED_MINORS.end() {
        return Err(DatabaseError::Version(format!(
            "version \"{major}.{minor}.0\" is not supported"
        )));
    }
    if minor < *SUPPORTED_MINORS.start() {
        // etcd upgrades one minor version at a time, and its error names the first unsupported
        // step.
        return Err(DatabaseError::Version(format!(
            "version \"{major}.{}.0\" is not supported",
            minor + 1
        )));
    }
    Ok(())
}

/// Parses `major.minor.patch`, with an optional pre-release suffix, into major and minor.
fn parse(text: &str) -> Option<(u64, u64)> {
    let core = text.split(['-', '+']).next()?;
    let mut parts = core.split('.').map(|part| part.parse::<u64>().ok());
    let version = (parts.next()??, parts.next()??);
    parts.next()??;
    parts.next().is_none().then_some(version)
}
