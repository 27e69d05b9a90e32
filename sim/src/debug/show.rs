//! What a moment looks like: events, members, keys, leases and watchers as text.

use std::fmt::Write as _;

use quorate_core::types::MemberId;

use crate::record::history::MemberState;
use crate::record::words::short;
use crate::record::{Moment, Record};

/// An event on a line.
pub(super) fn event(record: &Record, moment: Moment) -> String {
    record.event_line(moment)
}

/// The events around a moment, which has a mark.
pub(super) fn around(record: &Record, at: Moment, count: usize) -> String {
    let first = at.saturating_sub(count);
    let last = (at + count).min(record.events.len() - 1);
    let lines = (first..=last).map(|moment| {
        let mark = if moment == at { ">" } else { " " };
        format!("{mark}{}", event(record, moment))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// A member in one line.
pub(super) fn member(record: &Record, id: MemberId, state: Option<&MemberState>) -> String {
    let name = record.name(id);
    let Some(state) = state else {
        return format!("{name}: not running");
    };
    let somebody =
        |id: Option<MemberId>| id.map_or_else(|| "none".to_owned(), |id| record.name(id));
    let role = match (state.leads, state.is_learner, state.leader) {
        (true, ..) => "leader".to_owned(),
        (_, true, leader) => format!("learner (leader: {})", somebody(leader)),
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
        somebody(state.vote),
        state.last,
        state.durable,
        state.committed,
        state.applied,
        state.image,
        state.revision,
        state.voters,
    )
}

/// The keys that a member has, or one of them on all members.
pub(super) fn keys(
    record: &Record,
    at: Moment,
    of: Option<MemberId>,
    key: Option<&[u8]>,
) -> String {
    let mut text = String::new();
    for ((member, name), history) in record.histories.keys.iter() {
        let is_wanted = of.is_none_or(|of| of == *member) && key.is_none_or(|key| key == name);
        if let (true, Some(kv)) = (is_wanted, history.at(at)) {
            let lease = match kv.lease {
                0 => String::new(),
                lease => format!(", lease {lease}"),
            };
            writeln!(
                text,
                "{}  {} = {}  (create revision {}, mod revision {}, version {}{lease})",
                record.name(*member),
                short(name),
                short(&kv.value),
                kv.create_revision,
                kv.mod_revision,
                kv.version
            )
            .expect("a string takes everything");
        }
    }
    or_none(text, "no such key")
}

/// The leases that members know.
pub(super) fn leases(record: &Record, at: Moment) -> String {
    let mut text = String::new();
    for ((member, id), history) in record.histories.leases.iter() {
        if let Some(lease) = history.at(at) {
            let left = match lease.remaining_ttl {
                0 => String::new(),
                left => format!(", {left} s left at the last lease checkpoint"),
            };
            let mut keys = record
                .histories
                .keys
                .iter()
                .filter_map(|((of, key), history)| {
                    let is_attached = of == member && history.at(at)?.lease == *id;
                    is_attached.then(|| short(key))
                });
            let keys = keys.by_ref().collect::<Vec<_>>().join(", ");
            writeln!(
                text,
                "{}  lease {id}: TTL {} s{left}; keys: {keys}",
                record.name(*member),
                lease.ttl
            )
            .expect("a string takes everything");
        }
    }
    or_none(text, "no leases")
}

/// The watchers, and what they wait for.
pub(super) fn watchers(record: &Record, at: Moment) -> String {
    let mut text = String::new();
    for (number, history) in record.histories.watchers.iter() {
        if let Some(state) = history.at(at) {
            let (member, follows) = (record.name(state.member), state.follows.join("; "));
            writeln!(text, "watcher {number} at {member}: {follows}")
                .expect("a string takes everything");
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
