//! Finds the members, entries, keys and other identifiers in a violation's message.

use std::collections::BTreeSet;

use quorate_core::primitives::types::MemberId;

/// The identifiers that a violation's message mentions.
#[derive(Debug, Default)]
pub(super) struct Mentions {
    pub(super) members: Vec<MemberId>,
    pub(super) entries: Vec<u64>,
    pub(super) terms: Vec<u64>,
    pub(super) leases: Vec<u64>,
    pub(super) clients: Vec<u64>,
    pub(super) watchers: Vec<u64>,
    pub(super) requests: Vec<u64>,
    pub(super) revisions: Vec<u64>,
    pub(super) keys: Vec<Vec<u8>>,
}

impl Mentions {
    pub(super) fn parse(text: &str) -> Self {
        let numbers = |words: &[&str]| -> Vec<u64> {
            let all = words.iter().flat_map(|word| numbers_after(text, word));
            let distinct: BTreeSet<u64> = all.collect();
            distinct.into_iter().collect()
        };
        let keys = text.split("key \"").skip(1);
        let keys = keys.filter_map(|rest| rest.split_once('"'));
        let requests = text.split("request ").skip(1).filter_map(|rest| {
            let end = rest.find(|character: char| !character.is_ascii_hexdigit());
            u64::from_str_radix(&rest[..end.unwrap_or(rest.len())], 16).ok()
        });
        Self {
            members: numbers(&["MemberId("]).into_iter().map(MemberId).collect(),
            entries: numbers(&["entry ", "index ", "index: "]),
            terms: numbers(&["term ", "term: "]),
            leases: numbers(&["lease ", "lease: "]),
            clients: numbers(&["client ", "client: "]),
            watchers: numbers(&["watcher "]),
            requests: requests.collect(),
            revisions: numbers(&["mod_revision: ", "revision "]),
            keys: keys.map(|(key, _)| key.as_bytes().to_vec()).collect(),
        }
    }
}

fn numbers_after(text: &str, prefix: &str) -> impl Iterator<Item = u64> {
    text.split(prefix).skip(1).filter_map(|rest| {
        let end = rest.find(|character: char| !character.is_ascii_digit());
        rest[..end.unwrap_or(rest.len())].parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_parsed_from_a_violation_message() {
        let mentions = Mentions::parse(
            "MemberId(12) votes in term 7 for entry 31, request 1f is pending, lease 5, key \"cell-1\"",
        );
        assert_eq!(mentions.members, [MemberId(12)]);
        assert_eq!((mentions.terms, mentions.entries), (vec![7], vec![31]));
        assert_eq!((mentions.leases, mentions.requests), (vec![5], vec![0x1f]));
        assert_eq!(mentions.keys, [b"cell-1"]);
    }
}
