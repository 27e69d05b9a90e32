//! Selects keys by prefix, wildcard pattern and Kubernetes namespace, and formats them for a terminal.

use crate::go::quote::quote;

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
        let is_in_namespace =
            |name: &String| namespace_of(self.kubernetes_path(key)) == Some(name.as_bytes());
        is_in_range
            && (self.patterns.is_empty() || self.patterns.iter().any(is_match))
            && self.namespace.as_ref().is_none_or(is_in_namespace)
    }

    /// Removes the API server's prefix. Under the default one, `self.key` may be more specific.
    fn kubernetes_path<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        let in_default = key.strip_prefix(b"/registry/");
        in_default.unwrap_or(&key[self.key.len()..])
    }
}

/// Returns the namespace of the Kubernetes object at `path`, which follows the API server's prefix.
/// A namespace belongs to itself. No wildcard can do this, because a resource may have the same
/// name as a namespace.
fn namespace_of(path: &[u8]) -> Option<&[u8]> {
    let path = path.strip_prefix(b"/").unwrap_or(path);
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
        for prefix in ["/", "/registry/", "/other", "/other/"] {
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
                let root = if prefix.contains("other") {
                    "/other"
                } else {
                    "/registry"
                };
                let key = format!("{root}/{path}");
                assert_eq!(filter.contains(key.as_bytes()), expected, "{key}");
            }
        }
    }

    #[test]
    fn only_printable_text_stays_unquoted() {
        assert_eq!(escape_for_terminal("/a b/é".as_bytes()), "/a b/é");
        assert_eq!(escape_for_terminal(b""), r#""""#);
        assert_eq!(escape_for_terminal(b"\x1b[2J\xff"), r#""\x1b[2J\xff""#);
    }
}
