//! Formats events, members, keys, leases and watchers as text for the debugger.

use quorate_core::primitives::types::MemberId;

use crate::runtime::record::history::MemberState;
use crate::runtime::record::summary::truncate;
use crate::runtime::record::{EventIndex, Record};

/// Lists event `at`, with up to `count` events before it and up to `count` events after it. The
/// line of event `at` is marked with `>`.
pub(super) fn around(record: &Record, at: EventIndex, count: usize) -> String {
    let first = at.saturating_sub(count);
    let last = (at + count).min(record.events.len() - 1);
    let lines = (first..=last).map(|event_index| {
        let mark = if event_index == at { ">" } else { " " };
        format!("{mark}{}", record.event_line(event_index))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Formats a member's role, Raft indexes and revision as one line.
pub(super) fn member(record: &Record, id: MemberId, state: Option<&MemberState>) -> String {
    let name = record.name(id);
    let Some(state) = state else {
        return format!("{name}: not running");
    };
    let name_or_none =
        |id: Option<MemberId>| id.map_or_else(|| "none".to_owned(), |id| record.name(id));
    let role = match (state.leads, state.is_learner, state.leader) {
        (true, ..) => "leader".to_owned(),
        (_, true, leader) => format!("learner (leader: {})", name_or_none(leader)),
        (.., Some(leader)) => format!("follower of {}", record.name(leader)),
        _ => "no known leader".to_owned(),
    };
    let compacted = match state.compacted {
        ..0 => String::new(),
        revision => format!(", compact revision {revision}"),
    };
    format!(
        "{name}: {role} in term {}, persisted vote: {}; log indexes: last {}, durable {}, committed {}, applied {}, \
         checkpoint {}; revision {}{compacted}; {} voters",
        state.term,
        name_or_none(state.vote),
        state.last,
        state.durable,
        state.committed,
        state.applied,
        state.checkpoint,
        state.revision,
        state.voters,
    )
}

/// Lists the keys stored as of event `at`, optionally restricted to one member or one key.
pub(super) fn keys(
    record: &Record,
    at: EventIndex,
    only_member: Option<MemberId>,
    key: Option<&[u8]>,
) -> String {
    let mut text = String::new();
    for ((member, name), history) in record.histories.keys.iter() {
        let is_wanted = only_member.is_none_or(|only_member| only_member == *member)
            && key.is_none_or(|key| key == name);
        if let (true, Some(kv)) = (is_wanted, history.at(at)) {
            let lease = match kv.lease {
                0 => String::new(),
                lease => format!(", lease {lease}"),
            };
            text += &format!(
                "{}  {} = {}  (create revision {}, mod revision {}, version {}{lease})\n",
                record.name(*member),
                truncate(name),
                truncate(&kv.value),
                kv.create_revision,
                kv.mod_revision,
                kv.version
            );
        }
    }
    or_none(text, "no such key")
}

/// Lists each member's leases and their attached keys as of event `at`.
pub(super) fn leases(record: &Record, at: EventIndex) -> String {
    let mut text = String::new();
    for ((member, id), history) in record.histories.leases.iter() {
        if let Some(lease) = history.at(at) {
            let remaining = match lease.remaining_ttl {
                0 => String::new(),
                remaining => format!(", {remaining} s left at the last lease checkpoint"),
            };
            let keys = record.histories.keys.iter();
            let keys = keys.filter_map(|((owner, key), history)| {
                let is_attached = owner == member && history.at(at)?.lease == *id;
                is_attached.then(|| truncate(key))
            });
            let keys = keys.collect::<Vec<_>>().join(", ");
            let (member, ttl) = (record.name(*member), lease.ttl);
            text += &format!("{member}  lease {id}: TTL {ttl} s{remaining}; keys: {keys}\n");
        }
    }
    or_none(text, "no leases")
}

/// Lists the watch clients that are connected as of event `at`, each with its open watches.
pub(super) fn watchers(record: &Record, at: EventIndex) -> String {
    let mut text = String::new();
    for (number, history) in record.histories.watchers.iter() {
        if let Some(state) = history.at(at) {
            let (member, watches) = (record.name(state.member), state.follows.join("; "));
            text += &format!("watcher {number} at {member}: {watches}\n");
        }
    }
    or_none(text, "no watcher is connected")
}

fn or_none(text: String, none: &str) -> String {
    match text.is_empty() {
        true => none.to_owned(),
        false => text.trim_end().to_owned(),
    }
}
