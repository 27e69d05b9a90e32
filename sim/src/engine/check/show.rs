//! Formats members, keys, responses and differences for the messages that describe property
//! violations.
//!
//! The wording of these messages matters, because other code parses them:
//!
//! - The `evidence` module searches a message for member names and for phrases such as `index 7`,
//!   `term 2` and `key "a"`. It uses them to find the related events of the run.
//! - `Failure::signature` groups failures by the first five lowercase words of the message,
//!   ignoring any text in parentheses, brackets or braces. Text that varies between runs must
//!   therefore come after those words, or be in parentheses.

use std::fmt::{Debug, Display};

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::HardState;

use crate::runtime::record::summary;

/// The maximum number of items that [`list`] shows. For any further items, it shows only how many
/// there are.
const ITEMS_MAX: usize = 8;

/// Formats a member's name: `m1`, `m2` and so on for the initial members, and `member#` with a
/// prefix of the ID for members that joined later.
pub(crate) fn member(member: MemberId) -> String {
    match crate::runtime::initial_members::name(member) {
        _ if member.0 == 0 => "no member".to_owned(),
        name if name.starts_with('m') => name,
        name => format!("member#{name}"),
    }
}

/// Formats items as a comma-separated list in brackets. Items beyond `ITEMS_MAX` are summarized as
/// "and N more".
pub(crate) fn list(items: impl IntoIterator<Item: Display>) -> String {
    let mut items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    if items.len() > ITEMS_MAX {
        let more = items.split_off(ITEMS_MAX).len();
        items.push(format!("and {more} more"));
    }
    format!("[{}]", items.join(", "))
}

/// Formats members as a sorted list of their names.
pub(crate) fn members(members: impl IntoIterator<Item = MemberId>) -> String {
    let mut names: Vec<_> = members.into_iter().map(member).collect();
    names.sort_unstable();
    list(names)
}

/// Formats a count with its noun, such as "1 key" or "2 keys". The noun must have a regular plural.
pub(crate) fn count(count: impl Display, noun: &str) -> String {
    match count.to_string() {
        one if one == "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Formats a simulated time in seconds with microsecond precision, as the simulator's printed event
/// trace does.
pub(crate) fn time(ns: u64) -> String {
    format!("{}.{:06} s", ns / 1_000_000_000, ns / 1000 % 1_000_000)
}

/// Formats the term and vote of a Raft hard state.
pub(crate) fn term_and_vote(&HardState { term, vote, .. }: &HardState) -> String {
    match vote {
        0 => format!("term {term} and no vote"),
        _ => format!("term {term} and a vote for {}", member(MemberId(vote))),
    }
}

/// Formats a key or value in quotes, truncated if it is long.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    format!("{:?}", summary::truncate(bytes))
}

/// Formats a single key or a range of keys. `end` has the meaning of etcd's `range_end`.
pub(crate) fn keys(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => format!("key {}", quoted(key)),
        [0] if key == [0] => "all keys".to_owned(),
        [0] => format!("keys from {} onward", quoted(key)),
        _ => format!("keys from {} to {}", quoted(key), quoted(end)),
    }
}

/// Formats a key with its value and mod revision.
pub(crate) fn key_value(kv: &KeyValue) -> String {
    let (key, value) = (quoted(&kv.key), quoted(&kv.value));
    format!("key {key} = {value} (mod revision {})", kv.mod_revision)
}

/// Formats a store's revision and compact revision. A compact revision of -1 means that the store
/// was never compacted.
pub(crate) fn revisions((revision, compacted): (i64, i64)) -> String {
    format!("revision {revision} ({})", compaction(compacted))
}

/// Formats a compact revision, which is negative if the store was never compacted.
pub(crate) fn compaction(compacted: i64) -> String {
    match compacted {
        ..0 => "never compacted".to_owned(),
        _ => format!("compacted to revision {compacted}"),
    }
}

/// Formats a `HashKV` result.
pub(crate) fn hash(hash: quorate_core::store::mvcc::HashKv) -> String {
    let at = revisions((hash.hash_revision.0, hash.compact_revision.0));
    format!("hash {:08x} at {at}", hash.hash)
}

/// Formats a list of alarms, each with the member that it was raised for.
pub(crate) fn alarms(alarms: &[pb::AlarmMember]) -> String {
    list(alarms.iter().map(|alarm| {
        let target = member(MemberId(alarm.member_id));
        format!("{} for {target}", alarm.alarm().as_str_name())
    }))
}

/// Formats an error with the message that a client would see.
pub(crate) fn error(error: &RequestError) -> String {
    format!("error \"{error}\"")
}

/// Formats the response or error that a request returned.
pub(crate) fn outcome(result: &Result<Response, RequestError>) -> String {
    match result {
        Ok(response) => format!("success ({})", summary::response(response)),
        Err(failed) => error(failed),
    }
}

/// Describes how two results differ. `compare` describes the difference if both are `Ok`.
pub(crate) fn result_difference<T>(
    found: &Result<T, RequestError>,
    expected: &Result<T, RequestError>,
    compare: impl FnOnce(&T, &T) -> String,
) -> String {
    let kind = |result: &Result<T, _>| result.as_ref().err().map_or("success".to_owned(), error);
    match (found, expected) {
        (Ok(found), Ok(expected)) => compare(found, expected),
        _ => format!("got {}, expected {}", kind(found), kind(expected)),
    }
}

/// Describes the first difference between two range responses.
pub(crate) fn range_difference(found: &pb::RangeResponse, expected: &pb::RangeResponse) -> String {
    keys_difference(&found.kvs, &expected.kvs).unwrap_or_else(|| difference(found, expected))
}

/// Describes the first key that is missing, unexpected or different in `found`, if any. Ignores the
/// order of the keys.
pub(crate) fn keys_difference(found: &[KeyValue], expected: &[KeyValue]) -> Option<String> {
    for wanted in expected {
        let Some(kv) = found.iter().find(|kv| kv.key == wanted.key) else {
            return Some(format!("{} is missing", key_value(wanted)));
        };
        if kv != wanted {
            let key = quoted(&kv.key);
            return Some(format!("for key {key}, {}", difference(kv, wanted)));
        }
    }
    let is_unexpected = |kv: &&KeyValue| expected.iter().all(|wanted| wanted.key != kv.key);
    let unexpected = found.iter().find(is_unexpected)?;
    Some(format!("{} should not exist", key_value(unexpected)))
}

/// Describes the first field in which two values differ, such as
/// `header.revision is 5, expected 6`.
///
/// Compares the pretty-printed `Debug` output, so that it covers every field of any type.
pub(crate) fn difference<T: Debug>(found: &T, expected: &T) -> String {
    let (found, expected) = (format!("{found:#?}"), format!("{expected:#?}"));
    // The indentation and name of each field that encloses the current line, outermost first.
    let mut path: Vec<(usize, &str)> = Vec::new();
    for (line, other) in found.lines().zip(expected.lines()) {
        let depth = indentation(line).max(indentation(other));
        path.retain(|(outer, _)| *outer < depth);
        let (name, value) = field(line);
        path.extend(name.map(|name| (depth, name)));
        if line != other {
            let names: Vec<_> = path.iter().map(|(_, name)| *name).collect();
            let subject = match names.is_empty() {
                true => "the value".to_owned(),
                false => names.join("."),
            };
            return match (value, field(other).1) {
                ("]" | "}" | "[]" | "{}", _) => format!("{subject} has too few items"),
                (_, "]" | "}" | "[]" | "{}") => format!("{subject} has too many items"),
                (value, other) => {
                    format!("{subject} is {}, expected {}", plain(value), plain(other))
                }
            };
        }
    }
    "no field differs".to_owned()
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Splits a line of `Debug` output into its field name, if it has one, and its value.
fn field(line: &str) -> (Option<&str>, &str) {
    let line = line.trim().trim_end_matches(',');
    match line.split_once(": ") {
        Some((name, value)) if !name.contains('"') => (Some(name.trim_start_matches("r#")), value),
        _ => (None, line),
    }
}

/// Strips the Rust syntax from a value in `Debug` output. For example, `None` becomes "unset".
fn plain(value: &str) -> String {
    let text = value
        .strip_prefix("b\"")
        .and_then(|it| it.strip_suffix('"'));
    match (value, text) {
        (_, Some(text)) => format!("\"{}\"", summary::truncate(text.as_bytes())),
        ("None", _) => "unset".to_owned(),
        ("Some(", _) => "set".to_owned(),
        _ => value.trim_end_matches([' ', '(', '{']).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, value: &'static str) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            mod_revision: 4,
            ..KeyValue::default()
        }
    }

    fn range(revision: Option<i64>, kvs: &[KeyValue]) -> pb::RangeResponse {
        pb::RangeResponse {
            header: revision.map(crate::oracle::model::header),
            kvs: kvs.to_vec(),
            ..pb::RangeResponse::default()
        }
    }

    #[test]
    fn a_range_difference_names_the_first_wrong_key_or_field() {
        let (a, b) = (|| kv("a", "1"), || kv("b", "2"));
        let expected = range(Some(6), &[a(), b()]);
        let check = |revision, kvs: &[KeyValue], text: &str| {
            assert_eq!(range_difference(&range(revision, kvs), &expected), text);
        };
        let missing = r#"key "b" = "2" (mod revision 4) is missing"#;
        check(Some(6), &[a()], missing);
        let changed = r#"for key "b", value is "3", expected "2""#;
        check(Some(6), &[a(), kv("b", "3")], changed);
        let extra = r#"key "c" = "" (mod revision 4) should not exist"#;
        check(Some(6), &[a(), b(), kv("c", "")], extra);
        check(Some(6), &[b(), a()], r#"kvs.key is "b", expected "a""#);
        check(Some(5), &[a(), b()], "header.revision is 5, expected 6");
        check(None, &[a(), b()], "header is unset, expected set");
    }

    #[test]
    fn a_difference_in_length_names_the_list() {
        let lists = [0, 1, 2].map(|length| range(None, &vec![kv("a", "1"); length]));
        for pair in lists.windows(2) {
            assert_eq!(difference(&pair[0], &pair[1]), "kvs has too few items");
            assert_eq!(difference(&pair[1], &pair[0]), "kvs has too many items");
        }
    }

    #[test]
    fn revisions_and_long_lists_are_readable() {
        assert_eq!(revisions((3, -1)), "revision 3 (never compacted)");
        assert_eq!(revisions((9, 4)), "revision 9 (compacted to revision 4)");
        assert_eq!(list(1..=10), "[1, 2, 3, 4, 5, 6, 7, 8, and 2 more]");
    }
}
