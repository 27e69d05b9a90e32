//! Chooses the prefixes that a key or a range counts under.

/// Bounds the length of a prefix, because clients choose the keys.
pub(super) const EXAMINED_BYTES_MAX: usize = 256;

/// The default storage prefixes of Kubernetes and OpenShift.
const KUBERNETES_ROOTS: [&[u8]; 3] = [b"/registry/", b"/kubernetes.io/", b"/openshift.io/"];

/// The parts of `ROOT/[GROUP/]RESOURCE/[NAMESPACE/]NAME`. An absent part is empty.
#[derive(Debug, Default)]
pub(super) struct KubernetesKey<'a> {
    pub(super) group: &'a [u8],
    pub(super) resource: &'a [u8],
    pub(super) namespace: &'a [u8],
    resource_end: usize,
}

impl<'a> KubernetesKey<'a> {
    pub(super) fn parse(key: &'a [u8]) -> Option<Self> {
        let mut rest = KUBERNETES_ROOTS
            .iter()
            .find_map(|root| key.strip_prefix(*root))?;
        let (group, resource): (&[u8], &[u8]) = match take_segment(&mut rest)? {
            // The group of a custom resource must contain a dot, and a resource name cannot.
            group if group.contains(&b'.') => (group, take_segment(&mut rest)?),
            // These resources are stored under their historical names.
            b"services" => match take_segment(&mut rest)? {
                b"specs" => (b"", b"services"),
                resource => (b"", resource),
            },
            b"minions" => (b"", b"nodes"),
            b"controllers" => (b"", b"replicationcontrollers"),
            b"ingress" => (b"", b"ingresses"),
            resource => (b"", resource),
        };
        let resource_end = key.len() - rest.len();
        let namespace = take_segment(&mut rest).unwrap_or_default();
        Some(Self {
            group,
            resource,
            namespace,
            resource_end,
        })
    }
}

/// Returns the prefixes of `key` that are one and two levels below its first `base` bytes. They are
/// equal if the key has only one more level.
pub(super) fn levels(key: &[u8], base: usize) -> [&[u8]; 2] {
    let key = &key[..key.len().min(base + EXAMINED_BYTES_MAX)];
    let first = KubernetesKey::parse(key)
        .map(|it| it.resource_end)
        .filter(|end| *end > base)
        .or_else(|| directory_end(key, base))
        .unwrap_or_else(|| base + word_len(&key[base..]));
    let second = directory_end(key, first).unwrap_or(first);
    [&key[..first], &key[..second]]
}

/// Returns a prefix that all keys of a request's range share.
pub(super) fn covering_prefix<'a>(key: &'a [u8], range_end: &[u8]) -> &'a [u8] {
    match range_end {
        [] => key,
        [0] => &[],
        _ => {
            let shared = shared_prefix(key, range_end).len();
            let is_prefix_end = matches!(
                (&key[shared..], &range_end[shared..]),
                ([byte, ..], [end]) if byte.checked_add(1) == Some(*end)
            );
            &key[..shared + usize::from(is_prefix_end)]
        }
    }
}

pub(super) fn shared_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()]
}

fn take_segment<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (segment, after) = rest.split_at(rest.iter().position(|it| *it == b'/')?);
    *rest = &after[1..];
    Some(segment)
}

/// Returns the offset after the next slash, ignoring a leading one at `from`.
fn directory_end(key: &[u8], from: usize) -> Option<usize> {
    let slash = key.get(from + 1..)?.iter().position(|it| *it == b'/')?;
    Some(from + slash + 2)
}

/// Returns the length of the first word with its separator. An ID usually follows that word.
fn word_len(name: &[u8]) -> usize {
    let is_word = |it: &&u8| it.is_ascii_alphabetic() || **it == b'/';
    let len = name.iter().take_while(is_word).count();
    len + usize::from(name.get(len).is_some_and(u8::is_ascii_punctuation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_resource_directory_or_word() {
        for (key, base, first, second) in [
            ("/registry/pods/ns/a", 0, "/registry/pods/", "ns/"),
            ("/registry/a.io/bs/ns/c", 0, "/registry/a.io/bs/", "ns/"),
            (
                "/registry/services/specs/ns/a",
                0,
                "/registry/services/specs/",
                "ns/",
            ),
            ("/registry/minions/a.b", 0, "/registry/minions/", ""),
            ("/registry/health", 0, "/registry/", ""),
            ("/registry/pods/ns/a", 15, "/registry/pods/ns/", ""),
            ("/app/users/7/name", 0, "/app/", "users/"),
            ("/app/users/7/name", 4, "/app/users/", "7/"),
            ("/app/", 5, "/app/", ""),
            ("session:42", 0, "session:", ""),
            ("key0001", 0, "key", ""),
            ("", 0, "", ""),
        ] {
            let second = format!("{first}{second}");
            let expected = [first.as_bytes(), second.as_bytes()];
            assert_eq!(levels(key.as_bytes(), base), expected, "{key}");
        }
        assert_eq!(levels(&[b'a'; 9_999], 0)[1].len(), EXAMINED_BYTES_MAX);
    }

    #[test]
    fn range_counts_under_a_prefix_of_all_its_keys() {
        for (key, end, prefix) in [
            ("/a/b", "", "/a/b"),
            ("/a/", "/a0", "/a/"),
            ("/a/ns/next-page\0", "/a0", "/a/"),
            ("/a/", "/c/", "/"),
            ("/a", "/a/", "/a"),
            ("\0", "\0", ""),
        ] {
            let found = covering_prefix(key.as_bytes(), end.as_bytes());
            assert_eq!(found, prefix.as_bytes(), "{key}");
        }
    }
}
