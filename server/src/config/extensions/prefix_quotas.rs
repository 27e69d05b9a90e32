//! Parses `--prefix-quota-bytes`, a list of `PREFIX=SIZE` items.

use std::collections::BTreeMap;

use quorate_etcd_cli::units::parse_size;

use crate::config::ConfigError;

/// Splits the value of a flag, a variable or a YAML string into items.
pub(crate) fn split(text: &str) -> Vec<String> {
    text.split([',', '\n'])
        .flat_map(split_after_sizes)
        .collect()
}

/// Splits `text` wherever a separator follows `=SIZE`. A space is a separator, because YAML folds
/// line breaks into spaces. Any other separator is part of a prefix.
pub(crate) fn split_after_sizes(text: &str) -> Vec<String> {
    let (mut items, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let (item, after) = rest.split_at(end_of_first_size(rest).unwrap_or(rest.len()));
        items.push(item.to_owned());
        rest = after.trim_start_matches(is_separator);
    }
    items
}

fn end_of_first_size(text: &str) -> Option<usize> {
    text.match_indices('=').find_map(|(equals, _)| {
        let after = &text[equals + 1..];
        let ends = after.match_indices(is_separator).map(|(end, _)| end);
        // The longest match wins, because a size can contain a space: `100 kB`.
        let ends = ends.chain([after.len()]);
        let end = ends.filter(|end| size(&after[..*end]).is_some()).max()?;
        Some(equals + 1 + end)
    })
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || matches!(character, ',' | ';')
}

/// A plain number is always decimal here, even with a leading zero.
pub(crate) fn size(text: &str) -> Option<u64> {
    let text = text.trim();
    text.parse().ok().or_else(|| parse_size(text).ok())
}

/// Returns the quotas, sorted by prefix. A prefix can contain `=`, so the size follows the last one.
pub(crate) fn parse(items: &[String]) -> Result<Vec<(String, u64)>, ConfigError> {
    let mut quotas = BTreeMap::new();
    for item in items {
        let parts = item.rsplit_once('=');
        let problem = match parts.and_then(|(prefix, bytes)| Some((prefix, size(bytes)?))) {
            None => "is not PREFIX=BYTES, such as /jobs/=1000000 or /jobs/=1GiB",
            Some((prefix, _)) if prefix.trim() != prefix => "has spaces around its prefix",
            Some(("", _)) => "has no prefix; use --quota-backend-bytes to limit all keys",
            Some((_, 0)) => "has a quota of 0; omit the prefix to leave it unlimited",
            Some((prefix, bytes)) => match quotas.insert(prefix.to_owned(), bytes) {
                Some(_) => "repeats a prefix",
                None => continue,
            },
        };
        return Err(format!("--prefix-quota-bytes: {item:?} {problem}").into());
    }
    Ok(quotas.into_iter().collect())
}

/// Whether `prefix` seems to include a wildcard, quotes, list syntax or another quota.
pub(super) fn is_suspicious(prefix: &str) -> bool {
    // Small numbers are common in real prefixes, as in `/year=2024/`.
    let starts_with_quota = |text: &str| {
        let word = text
            .split(|it: char| !it.is_alphanumeric() && it != '.')
            .next();
        word.and_then(size).is_some_and(|bytes| bytes >= 10_000)
    };
    prefix.contains(|it| is_separator(it) || "*\"'“”‘’".contains(it))
        || prefix.starts_with(['-', '#', '[', '^'])
        || prefix.ends_with('=')
        || prefix.split('=').skip(1).any(starts_with_quota)
}
