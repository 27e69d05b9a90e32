//! Version parsing, and etcd's rules for cluster upgrades and downgrades.
//!
//! Only the major and minor versions matter. As in etcd, a downgrade goes down one minor version at
//! a time.

use crate::files::checkpoint::Downgrade;
use crate::primitives::error::RequestError;

/// A (major, minor) version.
pub type MajorMinor = (u64, u64);

/// Parses the major and minor version: both `3.7.4` and `3.7.0` yield `(3, 7)`.
pub fn major_minor(version: &str) -> Option<MajorMinor> {
    // Split the string as bytes, which is faster than splitting it as chars. Speed matters, because
    // the leader calls this on every Raft step.
    let mut parts = version.as_bytes().split(|byte| *byte == b'.');
    let mut number = || str::from_utf8(parts.next()?).ok()?.parse().ok();
    Some((number()?, number()?))
}

/// Parses a downgrade target such as `3.6` or `3.6.0`.
///
/// # Errors
/// Fails if `text` is not a valid version.
pub fn downgrade_target(text: &str) -> Result<MajorMinor, RequestError> {
    let error = RequestError::WrongDowngradeVersionFormat;
    parse_semver(text)
        .or_else(|| parse_semver(&format!("{text}.0")))
        .ok_or(error)
}

/// Parses `X.Y.Z` with an optional pre-release and build metadata.
fn parse_semver(text: &str) -> Option<MajorMinor> {
    let (text, metadata) = text.split_once('+').unwrap_or((text, ""));
    let (numbers, release) = text.split_once('-').unwrap_or((text, ""));
    let is_identifier = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    if !release.bytes().chain(metadata.bytes()).all(is_identifier) {
        return None;
    }
    let mut parts = numbers.splitn(3, '.').map(|part| {
        let is_number = !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| part.parse::<u64>().ok()).flatten()
    });
    let (major, minor, _patch) = (parts.next()??, parts.next()??, parts.next()??);
    Some((major, minor))
}

/// Whether `to` is exactly one minor version below `from`.
pub(crate) fn is_one_minor_lower(from: MajorMinor, to: MajorMinor) -> bool {
    from.0 == to.0 && from.1 == to.1 + 1
}

/// Checks that a cluster at version `cluster` may start a downgrade to `target`.
///
/// # Errors
/// Returns the same errors as etcd, checked in the same order.
pub fn check_downgrade(
    cluster: MajorMinor,
    target: MajorMinor,
    in_progress: Option<&Downgrade>,
) -> Result<(), RequestError> {
    if !is_one_minor_lower(cluster, target) {
        return Err(RequestError::InvalidDowngradeTargetVersion);
    }
    if in_progress.is_some_and(|downgrade| downgrade.enabled) {
        return Err(RequestError::DowngradeInProcess);
    }
    Ok(())
}

/// Returns the cluster version that the leader should propose, or `None` to keep the current one.
/// `lowest` is the lowest version among all members.
pub(crate) fn next_cluster_version(
    cluster: MajorMinor,
    lowest: MajorMinor,
    downgrade: Option<&Downgrade>,
) -> Option<MajorMinor> {
    match downgrade.filter(|downgrade| downgrade.enabled) {
        Some(downgrade) => {
            let target = major_minor(&downgrade.target_version)?;
            let is_possible =
                is_one_minor_lower(cluster, target) && is_one_minor_lower(lowest, target);
            (target != cluster && is_possible).then_some(target)
        }
        None => (cluster < lowest).then_some(lowest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(target: &str) -> Downgrade {
        Downgrade {
            target_version: target.into(),
            enabled: true,
        }
    }

    #[test]
    fn downgrade_target_has_two_or_three_components() {
        for (text, want) in [
            ("3.6", Some((3, 6))),
            ("3.6.0", Some((3, 6))),
            ("3.6.9", Some((3, 6))),
            ("3.6.0-rc.1", Some((3, 6))),
            ("3.6.0+a", Some((3, 6))),
            ("3", None),
            ("3.6.0.1", None),
            ("3.6-rc", None),
            ("", None),
            ("v3.6.0", None),
            ("3..0", None),
            ("3.6.0-_", None),
        ] {
            assert_eq!(downgrade_target(text).ok(), want, "{text:?}");
        }
    }

    #[test]
    fn a_downgrade_goes_one_minor_version_down_and_one_at_a_time() {
        let check =
            |target, in_progress: Option<&Downgrade>| check_downgrade((3, 7), target, in_progress);
        let finished = Downgrade::default();
        let invalid = Err(RequestError::InvalidDowngradeTargetVersion);
        assert_eq!(check((3, 6), None), Ok(()));
        assert_eq!(check((3, 6), Some(&finished)), Ok(()));
        for target in [(3, 5), (3, 7), (3, 8), (2, 6), (4, 6)] {
            assert_eq!(check(target, None), invalid, "{target:?}");
        }
        let active = to("3.6.0");
        assert_eq!(
            check((3, 5), Some(&active)),
            invalid,
            "the target is validated first"
        );
        assert_eq!(
            check((3, 6), Some(&active)),
            Err(RequestError::DowngradeInProcess)
        );
    }

    #[test]
    fn cluster_version_follows_the_lowest_member_and_drops_only_in_a_downgrade() {
        let next = next_cluster_version;
        assert_eq!(next((3, 0), (3, 7), None), Some((3, 7)));
        assert_eq!(next((3, 7), (3, 7), None), None);
        assert_eq!(next((3, 7), (3, 6), None), None);
        let target = to("3.6.0");
        assert_eq!(next((3, 7), (3, 7), Some(&target)), Some((3, 6)));
        assert_eq!(
            next((3, 6), (3, 7), Some(&target)),
            None,
            "the target is already reached"
        );
        assert_eq!(
            next((3, 7), (3, 6), Some(&target)),
            None,
            "a member already runs 3.6, which etcd treats as an invalid downgrade target"
        );
        assert_eq!(
            next((3, 6), (3, 7), Some(&Downgrade::default())),
            Some((3, 7))
        );
    }
}
