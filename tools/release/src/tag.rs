//! The image tag for tools that read the tag as etcd's version, such as kubeadm and etcd-operator.

/// Returns a semantic version such as `3.7.4-quorate.1.2.3`. It sorts by etcd's version and then by
/// Quorate's, and after the tag that Kubernetes gives to the same etcd version (`3.7.4-0`).
///
/// Returns `None` unless both versions are `MAJOR.MINOR.PATCH`. The tag of a prerelease would sort
/// after that of its final release, so kubeadm would never replace the prerelease.
pub(crate) fn etcd_tag(etcd_version: &str, version: &str) -> Option<String> {
    (is_release(etcd_version) && is_release(version))
        .then(|| format!("{etcd_version}-quorate.{version}"))
}

fn is_release(version: &str) -> bool {
    let is_number = |part: &str| part.parse().is_ok_and(|it: u32| it.to_string() == part);
    version.split('.').count() == 3 && version.split('.').all(is_number)
}
