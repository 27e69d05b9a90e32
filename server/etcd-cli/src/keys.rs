//! Selects keys by prefix, wildcard pattern and Kubernetes namespace, and formats them for a terminal.

use crate::go::quote::quote;

/// The default of the API server's `--etcd-prefix`.
const DEFAULT_ROOT: &[u8] = b"/registry/";

/// The names under which the API server stores its built-in resources that have a namespace.
const NAMESPACED_RESOURCES: &str = "configmaps controllerrevisions controllers cronjobs \
    csistoragecapacities daemonsets deployments endpointslices events horizontalpodautoscalers \
    ingress jobs leases limitranges networkpolicies persistentvolumeclaims poddisruptionbudgets \
    pods podtemplates replicasets resourceclaims resourceclaimtemplates resourcequotas \
    rolebindings roles secrets serviceaccounts services statefulsets";

/// The keys that a command line selects.
#[derive(Clone, Debug, Default)]
pub struct KeyFilter {
    /// The key, or the prefix.
    pub key: Vec<u8>,
    /// Whether `key` is a prefix.
    pub is_prefix: bool,
    /// If there are any, a key must also match one of these. `*` matches any sequence of bytes.
    pub patterns: Vec<Vec<u8>>,
    /// If set, a key must also belong to this Kubernetes namespace. `key` is then the API server's
    /// `--etcd-prefix`.
    pub namespace: Option<String>,
}

impl KeyFilter {
    /// Checks that the flags which have set the fields fit together.
    ///
    /// # Errors
    /// Returns a message that names the flags.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.namespace.as_deref() == Some("") {
            Err("--kubernetes-namespace must not be empty")
        } else if self.is_prefix {
            Ok(())
        } else if self.key.is_empty() {
            Err("the key is empty; add --prefix to select all keys")
        } else if !self.patterns.is_empty() {
            Err("--match requires --prefix")
        } else if self.namespace.is_some() {
            Err("--kubernetes-namespace requires --prefix")
        } else {
            Ok(())
        }
    }

    /// Returns whether `key` is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        let is_in_range = key == self.key || self.is_prefix && key.starts_with(&self.key);
        let is_match = |pattern: &Vec<u8>| matches_pattern(pattern, key);
        let is_in_namespace = |name: &String| {
            let paths = [self.kubernetes_path(key), self.custom_resource_path(key)];
            let mut namespaces = paths.into_iter().flatten().filter_map(namespace_of);
            namespaces.any(|namespace| namespace == name.as_bytes())
        };
        is_in_range
            && (self.patterns.is_empty() || self.patterns.iter().any(is_match))
            && self.namespace.as_ref().is_none_or(is_in_namespace)
    }

    /// Returns the key of the selected namespace's own object.
    pub fn namespace_key(&self) -> Option<Vec<u8>> {
        let name = self.namespace.as_ref()?.as_bytes();
        let root = match self.is_for_default_root() {
            true => DEFAULT_ROOT,
            false => &self.key,
        };
        let root = root.strip_suffix(b"/").unwrap_or(root);
        Some([root, b"/namespaces/", name].concat())
    }

    /// Removes the API server's prefix from a key in the range.
    fn kubernetes_path<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        if self.is_for_default_root()
            && let Some(path) = key.strip_prefix(DEFAULT_ROOT)
        {
            return Some(path);
        }
        // `/blue` is not the prefix of the API server at `/blue-2`.
        let root = self.key.strip_suffix(b"/").unwrap_or(&self.key);
        key[root.len()..].strip_prefix(b"/")
    }

    /// Removes the default prefix from a key in the range, if `self.key` may name a custom resource
    /// under it. Only the depth of a key tells that from an API server's prefix with a dot.
    fn custom_resource_path<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let path = self.key.strip_prefix(DEFAULT_ROOT)?;
        let group = &path[..path.iter().position(|byte| *byte == b'/')?];
        key.strip_prefix(DEFAULT_ROOT)
            .filter(|_| group.contains(&b'.'))
    }

    /// Returns whether `self.key` includes the default prefix, or is one resource under it. Any
    /// other path below that prefix belongs to an API server of its own.
    fn is_for_default_root(&self) -> bool {
        let Some(path) = self.key.strip_prefix(DEFAULT_ROOT) else {
            return DEFAULT_ROOT.starts_with(&self.key);
        };
        let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
        first.is_empty() || first == b"namespaces" || is_namespaced_resource(first)
    }
}

/// Returns whether a segment of a key names a built-in Kubernetes resource that has a namespace.
pub fn is_namespaced_resource(segment: &[u8]) -> bool {
    let mut resources = NAMESPACED_RESOURCES.split(' ');
    resources.any(|resource| resource.as_bytes() == segment)
}

/// Returns the namespace of the Kubernetes object at `path`, which follows the API server's prefix.
/// A namespace belongs to itself. No wildcard can do this, because a resource may have the same
/// name as a namespace.
fn namespace_of(path: &[u8]) -> Option<&[u8]> {
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
    // Only the API group of a custom resource has a dot.
    let is_group = segments[0].contains(&b'.');
    match segments[..] {
        [b"namespaces", name] => Some(name),
        [_resource, namespace, _name] if !is_group => Some(namespace),
        [b"services", _resource, namespace, _name] => Some(namespace),
        [_group, _resource, namespace, _name] if is_group => Some(namespace),
        _ => None,
    }
}

fn matches_pattern(pattern: &[u8], key: &[u8]) -> bool {
    let mut literals = pattern.split(|byte| *byte == b'*');
    let Some(mut rest) = key.strip_prefix(literals.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = literals.next_back() else {
        return rest.is_empty();
    };
    for literal in literals.filter(|literal| !literal.is_empty()) {
        let mut windows = rest.windows(literal.len());
        match windows.position(|window| window == literal) {
            Some(at) => rest = &rest[at + literal.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

/// Returns `bytes` as they are if they are printable text, and otherwise as a Go string literal, so
/// that they cannot control a terminal.
pub fn escape_for_terminal(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && quoted.len() == text.len() + 2 => text.to_owned(),
        _ => quoted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_covers_the_whole_key() {
        for (pattern, key, expected) in [
            ("/a", "/a", true),
            ("/a", "/ab", false),
            ("*", "", true),
            ("*/shop/*", "/registry/pods/shop/web", true),
            ("*/shop/*", "/registry/pods/shopping/web", false),
            ("a**b*c", "abbc", true),
            ("ab*ba", "aba", false),
            ("*a*a", "a", false),
        ] {
            let found = matches_pattern(pattern.as_bytes(), key.as_bytes());
            assert_eq!(found, expected, "{pattern} {key}");
        }
    }

    #[test]
    fn a_namespace_is_not_confused_with_a_resource_or_an_object_of_the_same_name() {
        for (prefix, root) in [
            ("/", "/registry"),
            ("/registry/", "/registry"),
            ("/other", "/other"),
            ("/other/", "/other"),
            ("/registry/blue", "/registry/blue"),
            ("/registry/blue/", "/registry/blue"),
            ("/registry/eu.example/a/", "/registry/eu.example/a"),
        ] {
            let filter = KeyFilter {
                key: prefix.into(),
                is_prefix: true,
                namespace: Some("jobs".to_owned()),
                ..KeyFilter::default()
            };
            for (path, expected) in [
                ("namespaces/jobs", true),
                ("jobs/jobs/nightly", true),
                ("services/specs/jobs/web", true),
                ("example.com/queues/jobs/main", true),
                ("jobs/blog/nightly", false),
                ("secrets/blog/jobs", false),
                ("clusterroles/jobs", false),
                ("example.com/jobs/cluster-scoped", false),
                ("example.com/jobs/blog/nightly", false),
                ("namespaces/jobs-2", false),
                ("", false),
            ] {
                let key = format!("{root}/{path}");
                assert_eq!(filter.contains(key.as_bytes()), expected, "{key}");
            }
            let own = format!("{root}/namespaces/jobs");
            assert_eq!(filter.namespace_key(), Some(own.into_bytes()));
        }
    }

    #[test]
    fn a_prefix_may_name_one_resource_but_does_not_reach_into_another_api_server() {
        for (prefix, key, expected) in [
            ("/registry/secrets/", "/registry/secrets/shop/db", true),
            ("/registry/secrets/", "/registry/secrets/blog/shop", false),
            ("/registry/blue", "/registry/blue.2/pods/shop/web", false),
            (
                "/registry/blue/",
                "/registry/blue/shop/cluster-scoped",
                false,
            ),
        ] {
            let filter = KeyFilter {
                key: prefix.into(),
                is_prefix: true,
                namespace: Some("shop".to_owned()),
                ..KeyFilter::default()
            };
            assert_eq!(filter.contains(key.as_bytes()), expected, "{key}");
        }
    }

    #[test]
    fn only_printable_text_stays_unquoted() {
        assert_eq!(escape_for_terminal("/a b/é".as_bytes()), "/a b/é");
        assert_eq!(escape_for_terminal(b""), r#""""#);
        assert_eq!(escape_for_terminal(b"\x1b[2J\xff"), r#""\x1b[2J\xff""#);
    }
}
