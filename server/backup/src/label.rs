//! The label in the name of an encrypted object: `NAME.age-<key ID>-<tag>.EXTENSION`. The key ID
//! selects the key, and the tag authenticates the rest of the path.
//!
//! The label precedes the extension for the sake of releases without encryption. They ignore such
//! snapshots and segments, so they never delete them. But they report such heads as damaged, so
//! they never mistake the unencrypted objects for the whole backup.

use std::borrow::Cow;

const MARKER: &str = ".age-";
pub(crate) const KEY_ID_CHARS: usize = 8;
pub(crate) const TAG_CHARS: usize = 32;

/// Returns the key ID in `path`, or `None` if the path has no label.
pub(crate) fn key_id(path: &str) -> Option<&str> {
    split(path).map(|(_, key_id, _)| key_id)
}

/// Returns `path` without its label.
pub(crate) fn strip(path: &str) -> Cow<'_, str> {
    split(path).map_or(path.into(), |(name, _, rest)| [name, rest].concat().into())
}

#[cfg(feature = "storage")]
pub(crate) fn insert(path: &str, key_id: &str, tag: &str) -> String {
    let extension = path.rfind('.').filter(|at| !path[*at..].contains('/'));
    let (name, extension) = path.split_at(extension.unwrap_or(path.len()));
    format!("{name}{MARKER}{key_id}-{tag}{extension}")
}

/// Returns the text before the label, the key ID, and the text after the label.
fn split(path: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = path.rsplit_once(MARKER)?;
    let (key_id, rest) = rest.split_at_checked(KEY_ID_CHARS)?;
    let (tag, rest) = rest.strip_prefix('-')?.split_at_checked(TAG_CHARS)?;
    let is_word = |text: &str| text.bytes().all(|it| it.is_ascii_alphanumeric());
    (is_word(key_id) && is_word(tag) && !rest.contains('/')).then_some((name, key_id, rest))
}
