//! Checks peer URLs against the committed log. The URLs that a member stores and passes to its
//! transport must be a function of its applied index.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};

use super::{Facts, Violation, show};

/// The peer URLs of each member.
pub type Urls = BTreeMap<MemberId, Vec<String>>;

/// The expected peer URLs of all members after each log entry that changed them.
#[derive(Debug)]
pub struct Addresses {
    by_index: BTreeMap<u64, Urls>,
    removed: Vec<MemberId>,
}

impl Default for Addresses {
    fn default() -> Self {
        Self {
            by_index: BTreeMap::from([(0, Urls::new())]),
            removed: Vec::new(),
        }
    }
}

impl Addresses {
    /// Applies the next committed entry.
    pub fn push(&mut self, entry: &Entry) {
        if entry.kind() != Ok(EntryType::EntryConfChange) {
            return;
        }
        let data = entry.data.clone().unwrap_or_default();
        let change = ConfChange::decode(data).expect("a committed conf change is decodable");
        let mut urls = self.at(entry.index).clone();
        if self.apply_change(&mut urls, &change).is_some() {
            self.by_index.insert(entry.index, urls);
        }
    }

    /// Applies a conf change to `urls`. Returns `None` if no URL changes, for example because the
    /// change promotes an existing member or uses another member's URL.
    fn apply_change(&mut self, urls: &mut Urls, change: &ConfChange) -> Option<()> {
        let member = MemberId(change.node_id);
        if change.kind() == Ok(ConfChangeType::ConfChangeRemoveNode) {
            self.removed.push(member);
            return urls.remove(&member).map(drop);
        }
        let is_update = change.kind() == Ok(ConfChangeType::ConfChangeUpdateNode);
        let context = change.context.clone().unwrap_or_default();
        let record: MemberRecord = serde_json::from_slice(&context).ok()?;
        let mut others = urls.iter().filter(|(id, _)| **id != member);
        let is_taken =
            others.any(|(_, known)| known.iter().any(|it| record.peer_urls.contains(it)));
        if is_taken || urls.contains_key(&member) != is_update || self.removed.contains(&member) {
            return None;
        }
        urls.insert(member, record.peer_urls);
        Some(())
    }

    /// Returns the expected peer URLs after the entry at `index`.
    pub fn at(&self, index: u64) -> &Urls {
        let found = self.by_index.range(..=index).next_back();
        found.expect("index 0 always has an entry").1
    }

    /// Checks the peer URLs that `member` passed to its transport at applied index `applied`. They
    /// must cover every member except `member` itself.
    pub fn check_transport(
        &self,
        facts: &mut Facts,
        member: MemberId,
        applied: u64,
        transport_urls: &Urls,
    ) -> Result<(), Violation> {
        let expected = self.at(applied);
        let mut others = expected.iter().filter(|(id, _)| **id != member);
        let is_same = others
            .by_ref()
            .all(|(id, urls)| transport_urls.get(id) == Some(urls))
            && transport_urls
                .keys()
                .all(|id| expected.contains_key(id) && *id != member);
        facts.expect("members.urls", is_same, || {
            format!(
                "{} gave its transport the peer URLs {} at applied index {applied}, but the \
                 committed log gives {}",
                show::member(member),
                show_urls(transport_urls, None),
                show_urls(expected, Some(member))
            )
        })
    }

    /// Checks the peer URLs in `member`'s member list at applied index `applied`.
    pub fn check(
        &self,
        facts: &mut Facts,
        member: MemberId,
        applied: u64,
        found: &Urls,
    ) -> Result<(), Violation> {
        let expected = self.at(applied);
        facts.expect("members.urls", found == expected, || {
            format!(
                "{} lists the peer URLs {} at applied index {applied}, but the committed log \
                 gives {}",
                show::member(member),
                show_urls(found, None),
                show_urls(expected, None)
            )
        })
    }
}

fn show_urls(urls: &Urls, except: Option<MemberId>) -> String {
    let shown = urls.iter().filter(|(id, _)| Some(**id) != except);
    show::list(shown.map(|(id, urls)| format!("{} at {}", show::member(*id), urls.join(" and "))))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn change(index: u64, kind: ConfChangeType, member: MemberId, url: &str) -> Entry {
        let record = MemberRecord {
            id: member,
            peer_urls: vec![url.to_owned()],
            ..MemberRecord::default()
        };
        let context = Bytes::from(serde_json::to_vec(&record).unwrap());
        let change = ConfChange::new(index, kind, member.0, context);
        Entry::conf_change(1, index, &change)
    }

    #[test]
    fn peer_urls_follow_the_log_and_mismatches_are_detected() {
        use ConfChangeType::{ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode};
        let (a, b) = (MemberId(1), MemberId(2));
        let mut addresses = Addresses::default();
        for entry in [
            change(1, ConfChangeAddNode, a, "http://a"),
            change(2, ConfChangeAddNode, b, "http://b"),
            change(3, ConfChangeUpdateNode, a, "http://b"),
            change(4, ConfChangeUpdateNode, a, "http://c"),
            change(5, ConfChangeAddNode, b, "http://promoted"),
            change(6, ConfChangeRemoveNode, b, ""),
            change(7, ConfChangeUpdateNode, a, "http://b"),
        ] {
            addresses.push(&entry);
        }
        let at = |index, member| addresses.at(index).get(&member).map(|urls| urls[0].clone());
        assert_eq!(
            at(3, a).as_deref(),
            Some("http://a"),
            "the new URL belongs to another member"
        );
        assert_eq!(at(5, a).as_deref(), Some("http://c"));
        assert_eq!(at(5, b).as_deref(), Some("http://b"));
        assert_eq!((at(6, b), at(7, a).as_deref()), (None, Some("http://b")));
        let mut facts = Facts::new();
        let found = addresses.at(5).clone();
        addresses.check(&mut facts, a, 5, &found).unwrap();
        let late = addresses.check(&mut facts, a, 6, &found).unwrap_err();
        assert_eq!(late.property, "members.urls");
        let accepts = |urls: &[(MemberId, &str)]| {
            let urls = urls.iter().map(|(id, url)| (*id, vec![(*url).to_owned()]));
            let accepts = urls.collect();
            let mut facts = Facts::new();
            addresses
                .check_transport(&mut facts, a, 5, &accepts)
                .is_ok()
        };
        assert!(accepts(&[(b, "http://b")]));
        assert!(
            !accepts(&[]) && !accepts(&[(b, "http://a")]),
            "missing or wrong URL"
        );
        assert!(
            !accepts(&[(a, "http://c"), (b, "http://b")]),
            "includes the member itself"
        );
    }
}
