//! The allowlist of known differences between etcd and Quorate. Any other difference is a bug in
//! one of them.

use std::fmt;

use prost_reflect::{Kind, MessageDescriptor};
use tonic::Code;

use super::calls::Call;
use super::schema::Method;
use super::wire::{Field, Value, parse};

/// The result of a call on one server.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Succeeded(String),
    Rejected(Code, String),
    /// The server process exited. Holds its exit status and last output.
    Exited(String),
}

impl Outcome {
    pub(super) fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(..))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Succeeded(response) => write!(f, "{response}"),
            Self::Rejected(code, message) => write!(f, "{code:?}: {message}"),
            Self::Exited(output) => write!(f, "exited: {output}"),
        }
    }
}

/// An accepted difference between the behavior of etcd and Quorate. The fuzzer does not fail on a
/// mismatch that such a difference explains.
struct KnownDifference {
    reason: &'static str,
    /// Returns whether this known difference explains a mismatch that the test observed. The
    /// arguments are the call, its method, etcd's outcome and Quorate's outcome.
    applies: fn(&Call, &Method, &Outcome, &Outcome) -> bool,
}

const KNOWN_DIFFERENCES: [KnownDifference; 7] = [
    KnownDifference {
        reason: "both reject a malformed message, but their protobuf libraries word the error differently",
        applies: |_, _, etcd, ours| {
            let is_decode_error =
                |outcome: &Outcome| matches!(outcome, Outcome::Rejected(Code::Internal, _));
            is_decode_error(etcd) && is_decode_error(ours)
        },
    },
    KnownDifference {
        reason: "etcd can crash on a put that keeps the value or the lease of a key after an open-ended delete; \
             Quorate rejects it",
        applies: |call, method, etcd, ours| {
            let is_cause = call.method == "KV/Txn"
                && contains_message(call, method, &is_open_ended_delete)
                && contains_message(call, method, &keeps_value_or_lease);
            is_cause && (exited_with(etcd, "panic") || rejected_with(ours, "duplicate key"))
        },
    },
    KnownDifference {
        reason: "etcd crashes on a user or role name that is too long for its database; Quorate rejects it",
        applies: |call, method, etcd, _| {
            call.service() == "Auth"
                && contains_message(call, method, &is_long_name)
                && exited_with(etcd, "")
        },
    },
    KnownDifference {
        reason: "etcd crashes on a member update with peer URLs that it cannot parse; Quorate rejects it",
        applies: |call, _, etcd, _| {
            call.method == "Cluster/MemberUpdate" && exited_with(etcd, "failed NewURLs")
        },
    },
    KnownDifference {
        reason: "etcd accepts a peer URL with a port above 65535; Quorate rejects it",
        applies: |call, method, _, ours| {
            let is_cause = contains_message(call, method, &|_, fields| {
                has_bytes_field(fields, 1, &|url| url.ends_with(b":65536"))
                    || has_bytes_field(fields, 2, &|url| url.ends_with(b":65536"))
            });
            is_cause && rejected_with(ours, "given member URLs are invalid")
        },
    },
    KnownDifference {
        reason: "for a range with a sort target but no sort order, etcd applies the limit before sorting and \
             miscounts a streamed range; Quorate sorts first",
        applies: |call, method, etcd, ours| {
            let is_success = |outcome: &Outcome| matches!(outcome, Outcome::Succeeded(_));
            is_success(etcd)
                && is_success(ours)
                && contains_message(call, method, &has_sort_target_without_order)
        },
    },
    KnownDifference {
        reason: "etcd 3.7 omits the leases from a keys-only range; Quorate keeps them, like etcd 3.6",
        applies: |call, method, etcd, ours| {
            let (Outcome::Succeeded(etcd), Outcome::Succeeded(ours)) = (etcd, ours) else {
                return false;
            };
            contains_message(call, method, &is_keys_only) && only_adds_leases(etcd, ours)
        },
    },
];

/// Whether `ours` equals `etcd`, except for `lease` fields that only `ours` has.
fn only_adds_leases(etcd: &str, ours: &str) -> bool {
    let mut expected = etcd.split([',', '}']).peekable();
    let mut parts = ours.split([',', '}']);
    parts.all(|part| expected.next_if_eq(&part).is_some() || part.starts_with(" lease: "))
        && expected.next().is_none()
}

fn exited_with(outcome: &Outcome, text: &str) -> bool {
    matches!(outcome, Outcome::Exited(output) if output.contains(text))
}

fn rejected_with(outcome: &Outcome, text: &str) -> bool {
    matches!(outcome, Outcome::Rejected(_, message) if message.contains(text))
}

/// Whether `predicate` holds for the request or for any message nested in it. `predicate` receives
/// a message's type name and its fields.
fn contains_message(
    call: &Call,
    method: &Method,
    predicate: &dyn Fn(&str, &[Field]) -> bool,
) -> bool {
    let fields = parse(&call.message, Some(&method.request));
    fields.is_some_and(|fields| any_message(&fields, &method.request, predicate))
}

fn any_message(
    fields: &[Field],
    descriptor: &MessageDescriptor,
    predicate: &dyn Fn(&str, &[Field]) -> bool,
) -> bool {
    let mut inner = fields.iter().filter_map(|field| {
        let kind = descriptor.get_field(field.number)?.kind();
        match (&field.value, kind) {
            (Value::Message(inner), Kind::Message(message)) => Some((inner, message)),
            _ => None,
        }
    });
    predicate(descriptor.name(), fields)
        || inner.any(|(inner, message)| any_message(inner, &message, predicate))
}

/// Whether a length-delimited field with this number satisfies `predicate`.
fn has_bytes_field(fields: &[Field], number: u32, predicate: &dyn Fn(&[u8]) -> bool) -> bool {
    fields.iter().any(|field| match &field.value {
        Value::Bytes(content) => field.number == number && predicate(content),
        _ => false,
    })
}

fn is_open_ended_delete(message: &str, fields: &[Field]) -> bool {
    message == "DeleteRangeRequest" && has_bytes_field(fields, 2, &|range_end| range_end == b"\x00")
}

fn keeps_value_or_lease(message: &str, fields: &[Field]) -> bool {
    message == "PutRequest" && (varint_field(fields, 5) != 0 || varint_field(fields, 6) != 0)
}

/// Whether field 1, which holds the name of a new user or role, is too long for etcd's database.
fn is_long_name(_: &str, fields: &[Field]) -> bool {
    has_bytes_field(fields, 1, &|name| name.len() > 32_768)
}

/// Returns the effective value of a varint field: its last occurrence, or 0.
fn varint_field(fields: &[Field], number: u32) -> u64 {
    let last = fields.iter().rev().find_map(|field| match field.value {
        Value::Varint(value) if field.number == number => Some(value),
        _ => None,
    });
    last.unwrap_or(0)
}

fn is_keys_only(message: &str, fields: &[Field]) -> bool {
    message == "RangeRequest" && varint_field(fields, 8) != 0
}

fn has_sort_target_without_order(message: &str, fields: &[Field]) -> bool {
    let (order, target) = (varint_field(fields, 5), varint_field(fields, 6));
    message == "RangeRequest" && order == 0 && target != 0
}

/// Returns the explanation of the known difference that matches the two outcomes, or `None` if the
/// difference is unexpected.
pub(super) fn reason(
    call: &Call,
    method: &Method,
    etcd: &Outcome,
    ours: &Outcome,
) -> Option<&'static str> {
    let mut known = KNOWN_DIFFERENCES.iter();
    let found = known.find(|known| (known.applies)(call, method, etcd, ours));
    found.map(|known| known.reason)
}

#[cfg(test)]
mod tests {
    use super::super::schema::methods;
    use super::*;

    #[test]
    fn known_difference_matches_only_its_cause() {
        let methods = methods();
        let reason = |text: &str, etcd: &Outcome, ours: &Outcome| {
            let call = Call::parse(text).unwrap();
            reason(&call, &methods[&call.method], etcd, ours)
        };
        let succeeded = Outcome::Succeeded(String::new());
        let duplicate = "etcdserver: duplicate key given in txn request".to_owned();
        let rejected = Outcome::Rejected(Code::InvalidArgument, duplicate);
        let exited = Outcome::Exited("panicked".to_owned());
        // Each transaction deletes a range from "a", and then puts "a". Only an open-ended delete
        // with `ignore_value` in the put is excused.
        let open_ended = "KV/Txn=12081a060a0161120100120712050a01612801";
        let bounded = "KV/Txn=12081a060a0161120162120712050a01612801";
        let plain_put = "KV/Txn=12081a060a0161120100120512030a0161";
        assert!(reason(open_ended, &succeeded, &rejected).is_some());
        assert!(reason(bounded, &succeeded, &rejected).is_none());
        assert!(reason(plain_put, &succeeded, &rejected).is_none());
        // etcd and Quorate are known to respond differently to a range request that sorts by
        // version but sets no sort order.
        assert!(reason("KV/Range=0a01613001", &succeeded, &succeeded).is_some());
        // A keys-only range may differ in nothing but the leases that etcd omits.
        let row = |fields| Outcome::Succeeded(format!("{{kvs: {{{fields}}}, count: 1}}"));
        let (bare, leased) = (row("version: 1"), row("version: 1, lease: 7"));
        let keys_only = "KV/Range=0a01614001";
        assert!(reason(keys_only, &bare, &leased).is_some());
        assert!(reason(keys_only, &leased, &bare).is_none());
        assert!(reason(keys_only, &bare, &row("version: 2, lease: 7")).is_none());
        assert!(reason("KV/Range=0a0161", &bare, &leased).is_none());
        for call in [open_ended, bounded, "KV/Range=0a01613001", "KV/Put=0a0161"] {
            assert!(reason(call, &succeeded, &exited).is_none(), "{call}");
        }
    }
}
