//! Predicts the result of starting Quorate on a data directory from etcd 3.5 or older: the
//! membership that Quorate starts with, and the v2 keys that keep it from starting.
//!
//! These etcd versions build their member list from the v2 store and the WAL, and ignore the
//! `members` bucket in bbolt. Quorate also uses the v2 store and the WAL, so it will start with the
//! member list that etcd currently reports.

use std::collections::BTreeSet;

use super::facts::Facts;
use super::{InspectedMember, known_facts};

/// Maximum number of top-level v2 keys to list, which is enough to identify the application that
/// owns them.
const V2_KEYS_SHOWN: usize = 20;

const DISCARD: &str = "To discard them, pass --v2-deprecation=write-only-skip-check.";

/// Returns messages that predict the outcome of the migration: which membership Quorate will start
/// with, and which v2 keys it rejects. Returns an empty list if no member runs etcd 3.5 or older.
pub(super) fn predict(members: &[InspectedMember]) -> Vec<String> {
    let old: Vec<_> = known_facts(members)
        .filter(|facts| facts.version().is_some_and(|version| version <= (3, 5)))
        .collect();
    if old.is_empty() {
        return Vec::new();
    }
    vec![
        membership(members),
        "etcd's members bucket may list promoted learners as learners (3.5.1 to 3.5.19), removed \
         members, or old URLs. Quorate corrects it from the Raft configuration and logs each \
         correction. Keep member/snap/*.snap: without them Quorate may refuse to start."
            .to_owned(),
        v2_keys(&old),
    ]
}

fn membership(members: &[InspectedMember]) -> String {
    // An unreachable member cannot report whether it is a learner, so also consult the member list
    // from a reachable member.
    let listed = known_facts(members).find_map(|it| it.membership.as_ref());
    let has_learner_role = |it: &InspectedMember| {
        it.is_learner() || listed.is_some_and(|list| list.get(&it.id) == Some(&true))
    };
    let names = |is_learner: bool| {
        let members = members
            .iter()
            .filter(|it| has_learner_role(it) == is_learner);
        let names: Vec<_> = members.map(InspectedMember::display_name).collect();
        match names.is_empty() {
            true => "none".to_owned(),
            false => names.join(", "),
        }
    };
    let (voters, learners) = (names(false), names(true));
    format!("Quorate will start with these voters: {voters}; learners: {learners}.")
}

fn v2_keys(old: &[&Facts]) -> String {
    let mut lists = old.iter().filter_map(|it| it.v2_keys.as_ref()).peekable();
    if lists.peek().is_none() {
        return format!(
            "Quorate refuses to start if it finds v2 keys. They cannot be listed while the v2 API \
             is off; to check a stopped member, run etcd's `etcdutl check v2store --data-dir DIR`. \
             {DISCARD}"
        );
    }
    let keys: BTreeSet<_> = lists.flatten().map(String::as_str).collect();
    if keys.is_empty() {
        return format!(
            "No v2 keys exist, but recently deleted ones can keep Quorate from starting. {DISCARD}"
        );
    }
    let shown: Vec<_> = keys.iter().copied().take(V2_KEYS_SHOWN).collect();
    format!(
        "The v2 keys under {} top-level name(s) keep Quorate from starting: {}. Copy them to the \
         v3 API first. {DISCARD}",
        keys.len(),
        shown.join(", ")
    )
}
