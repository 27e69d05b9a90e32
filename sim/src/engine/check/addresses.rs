//! Checks peer URLs against the committed Raft log. A member stores the URLs of its peers and
//! passes them to its transport. Those URLs must be determined only by the entries that the member
//! has applied.

use std::collections::BTreeMap;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, Entry};

use super::members::conf_change_of;
use super::{Checked, Facts, show};

/// The peer URLs of each member.
pub type Urls = BTreeMap<MemberId, Vec<String>>;

/// The history of the members' expected peer URLs. For each Raft entry that changed a URL, it
/// stores the URLs of all members after that entry.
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
    /// Updates the expected peer URLs with the next committed Raft entry, if it is a conf change.
    pub fn push(&mut self, entry: &Entry) {
        let Some(change) = conf_change_of(entry) else {
            return;
        };
        let mut urls = self.at(entry.index).clone();
        if self.apply_change(&mut urls, &change).is_some() {
            self.by_index.insert(entry.index, urls);
        }
    }

    /// Applies a Raft configuration change to `urls`, which holds each member's peer URLs. Returns
    /// `None` if `urls` is unaffected. That is the case for a learner promotion, for example, and
    /// for a change that is ignored because another member already has one of its URLs.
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

    /// Checks the peer URLs that `member` passed to its transport at applied index `applied`. The
    /// transport must get the URLs of all other members, but not those of `member` itself.
    pub(crate) fn check_transport(
        &self,
        facts: &mut Facts,
        member: MemberId,
        applied: u64,
        transport_urls: &Urls,
    ) -> Checked {
        let expected = self.at(applied);
        let mut others = expected.iter().filter(|(id, _)| **id != member);
        let is_peer = |id: &MemberId| expected.contains_key(id) && *id != member;
        let is_same = others.all(|(id, urls)| transport_urls.get(id) == Some(urls))
            && transport_urls.keys().all(is_peer);
        facts.check("members.urls", is_same, || {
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
    ) -> Checked {
        let expected = self.at(applied);
        facts.check("members.urls", found == expected, || {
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

    use super::*;
    use crate::engine::check::fixtures::*;

    fn change(index: u64, kind: ConfChangeType, member: MemberId, url: &str) -> Entry {
        let record = MemberRecord {
            id: member,
            peer_urls: vec![url.to_owned()],
            ..MemberRecord::default()
        };
        let context = serde_json::to_vec(&record).unwrap().into();
        let change = ConfChange::new(index, kind, member.0, context);
        Entry::conf_change(1, index, &change)
    }

    #[test]
    fn peer_urls_follow_the_log_and_mismatches_are_detected() {
        use ConfChangeType::{ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode};
        let mut addresses = Addresses::default();
        for entry in [
            change(1, ConfChangeAddNode, A, "http://a"),
            change(2, ConfChangeAddNode, B, "http://b"),
            change(3, ConfChangeUpdateNode, A, "http://b"),
            change(4, ConfChangeUpdateNode, A, "http://c"),
            change(5, ConfChangeAddNode, B, "http://promoted"),
            change(6, ConfChangeRemoveNode, B, ""),
            change(7, ConfChangeUpdateNode, A, "http://b"),
        ] {
            addresses.push(&entry);
        }
        let at = |index, member| addresses.at(index).get(&member).map(|urls| &*urls[0]);
        assert_eq!(at(3, A), Some("http://a"), "B has the requested URL");
        assert_eq!((at(5, A), at(5, B)), (Some("http://c"), Some("http://b")));
        assert_eq!((at(6, B), at(7, A)), (None, Some("http://b")));
        let check = |applied| addresses.check(&mut Facts::new(), A, applied, addresses.at(5));
        check(5).unwrap();
        assert_eq!(violated(check(6)), "members.urls");
        let accepts = |urls: &[(MemberId, &str)]| {
            let urls = urls.iter().map(|(id, url)| (*id, vec![(*url).to_owned()]));
            let checked = addresses.check_transport(&mut Facts::new(), A, 5, &urls.collect());
            checked.is_ok()
        };
        assert!(accepts(&[(B, "http://b")]));
        assert!(!accepts(&[]) && !accepts(&[(B, "http://a")]));
        assert!(!accepts(&[(A, "http://c"), (B, "http://b")]), "own URL");
    }
}
