//! Reference model of the membership changes that are committed, but rejected when they are
//! applied.

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{ConfChangeType, Entry};

use super::addresses::Urls;
use super::members::{Members, conf_change_of};

/// The `--max-learners` setting of simulated members.
pub(crate) const LEARNERS_MAX: usize = 3;

/// Returns whether `entry` is a membership change that every member must reject. `members` and
/// `urls` describe the cluster before the entry.
pub(super) fn is_rejected(
    entry: &Entry,
    members: &Members,
    urls: &Urls,
    learners_max: usize,
) -> bool {
    let Some(change) = conf_change_of(entry) else {
        return false;
    };
    let member = MemberId(change.node_id);
    if change.kind() == Ok(ConfChangeType::ConfChangeRemoveNode) {
        return !urls.contains_key(&member) || members.voters.iter().eq([&member]);
    }
    let context = change.context.clone().unwrap_or_default();
    let record = serde_json::from_slice::<MemberRecord>(&context).ok();
    let Some(record) = record.filter(|it| !it.peer_urls.is_empty()) else {
        // Only a promotion has no URLs.
        let is_promotion = change.kind() == Ok(ConfChangeType::ConfChangeAddNode);
        return !is_promotion || !members.learners.contains(&member);
    };
    let others = urls.iter().filter(|(id, _)| **id != member);
    let is_taken = |url: &String| others.clone().any(|(_, known)| known.contains(url));
    let is_usable = |url: &String| url.starts_with("http") && !is_taken(url);
    !record.peer_urls.iter().all(is_usable)
        || match change.kind() {
            Ok(ConfChangeType::ConfChangeUpdateNode) => false,
            _ if urls.contains_key(&member) => true,
            _ => record.is_learner && members.learners.len() >= learners_max,
        }
}
