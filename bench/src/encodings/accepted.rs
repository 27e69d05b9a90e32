//! What may differ between etcd and Quorate, each with its reason. Anything else is a fault of one of them.

use std::fmt;

use prost_reflect::{Kind, MessageDescriptor};
use tonic::Code;

use super::calls::Call;
use super::schema::Method;
use super::wire::{Field, Value, parse};

/// What became of a call at one server.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Answered(String),
    Refused(Code, String),
    /// The server has ended; with what it last printed.
    Ended(String),
}

impl Outcome {
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(..))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered(told) => write!(f, "{told}"),
            Self::Refused(code, message) => write!(f, "{code:?}: {message}"),
            Self::Ended(words) => write!(f, "exited: {words}"),
        }
    }
}

/// A difference that is meant.
struct Accepted {
    reason: &'static str,
    /// Whether it is this one: the call, etcd's outcome, Quorate's.
    is: fn(&Call, &Method, &Outcome, &Outcome) -> bool,
}

/// All of them.
const ACCEPTED: [Accepted; 6] = [
    Accepted {
        reason: "both reject a malformed message, but their protobuf libraries word the error differently",
        is: |_, _, etcd, ours| {
            let is_unread =
                |outcome: &Outcome| matches!(outcome, Outcome::Refused(Code::Internal, _));
            is_unread(etcd) && is_unread(ours)
        },
    },
    Accepted {
        reason: "etcd accepts a put after an open-ended delete in one transaction, which can crash its members; \
             Quorate rejects it",
        is: |call, method, etcd, ours| {
            let is_cause = call.method == "KV/Txn" && holds(call, method, &is_deletion_without_end);
            is_cause && (ends(etcd, "panic") || refused(ours, "duplicate key"))
        },
    },
    Accepted {
        reason: "etcd crashes on a user or role name that is too long for its database; Quorate rejects it",
        is: |call, method, etcd, _| {
            call.service() == "Auth" && holds(call, method, &is_long_name) && ends(etcd, "")
        },
    },
    Accepted {
        reason: "etcd crashes on a member update with peer URLs that it cannot parse; Quorate rejects it",
        is: |call, _, etcd, _| {
            call.method == "Cluster/MemberUpdate" && ends(etcd, "failed NewURLs")
        },
    },
    Accepted {
        reason: "etcd accepts a peer URL with a port above 65535; Quorate rejects it",
        is: |call, method, _, ours| {
            let is_cause = holds(call, method, &|_, fields| {
                has(fields, 1, &|url| url.ends_with(b":65536"))
                    || has(fields, 2, &|url| url.ends_with(b":65536"))
            });
            is_cause && refused(ours, "given member URLs are invalid")
        },
    },
    Accepted {
        reason: "for a range with a sort target but no sort order, etcd applies the limit before sorting and \
             miscounts a streamed range; Quorate sorts first",
        is: |call, method, etcd, ours| {
            let is_answered = |outcome: &Outcome| matches!(outcome, Outcome::Answered(_));
            is_answered(etcd) && is_answered(ours) && holds(call, method, &is_without_order)
        },
    },
];

fn ends(outcome: &Outcome, with: &str) -> bool {
    matches!(outcome, Outcome::Ended(words) if words.contains(with))
}

fn refused(outcome: &Outcome, with: &str) -> bool {
    matches!(outcome, Outcome::Refused(_, message) if message.contains(with))
}

/// Whether the request is such a message or has one in it, by its name and fields.
fn holds(call: &Call, method: &Method, is: &dyn Fn(&str, &[Field]) -> bool) -> bool {
    let fields = parse(&call.message, Some(&method.request));
    fields.is_some_and(|fields| any(&fields, &method.request, is))
}

fn any(
    fields: &[Field],
    descriptor: &MessageDescriptor,
    is: &dyn Fn(&str, &[Field]) -> bool,
) -> bool {
    let mut inner = fields.iter().filter_map(|field| {
        let kind = descriptor.get_field(field.number)?.kind();
        match (&field.value, kind) {
            (Value::Message(inner), Kind::Message(message)) => Some((inner, message)),
            _ => None,
        }
    });
    is(descriptor.name(), fields) || inner.any(|(inner, message)| any(inner, &message, is))
}

/// Whether a field of this number holds such bytes.
fn has(fields: &[Field], number: u32, is: &dyn Fn(&[u8]) -> bool) -> bool {
    fields.iter().any(|field| match &field.value {
        Value::Bytes(content) => field.number == number && is(content),
        _ => false,
    })
}

fn is_deletion_without_end(message: &str, fields: &[Field]) -> bool {
    message == "DeleteRangeRequest" && has(fields, 2, &|range_end| range_end == b"\x00")
}

/// Names are the first field of a user or role that is added.
fn is_long_name(_: &str, fields: &[Field]) -> bool {
    has(fields, 1, &|name| name.len() > 32_768)
}

fn is_without_order(message: &str, fields: &[Field]) -> bool {
    let number = |number| {
        let mut fields = fields.iter().rev();
        fields.find_map(|field| match field.value {
            Value::Varint(value) if field.number == number => Some(value),
            _ => None,
        })
    };
    let (order, target) = (number(5).unwrap_or(0), number(6).unwrap_or(0));
    message == "RangeRequest" && order == 0 && target != 0
}

/// The reason for a difference, if there is one.
pub(super) fn reason(
    call: &Call,
    method: &Method,
    etcd: &Outcome,
    ours: &Outcome,
) -> Option<&'static str> {
    let mut accepted = ACCEPTED.iter();
    let found = accepted.find(|accepted| (accepted.is)(call, method, etcd, ours));
    found.map(|accepted| accepted.reason)
}

#[cfg(test)]
mod tests {
    use super::super::schema::methods;
    use super::*;

    #[test]
    fn a_difference_is_accepted_for_its_cause_only() {
        let methods = methods();
        let reason = |text: &str, etcd: &Outcome, ours: &Outcome| {
            let call = Call::parse(text).expect("a call");
            reason(&call, &methods[&call.method], etcd, ours)
        };
        let answered = Outcome::Answered(String::new());
        let duplicate = "etcdserver: duplicate key given in txn request".to_owned();
        let refused = Outcome::Refused(Code::InvalidArgument, duplicate);
        let ended = Outcome::Ended("panicked".to_owned());
        // Deletes from "a" on, then puts "a"; and the same up to "b".
        let without_end = "KV/Txn=12081a060a0161120100120512030a0161";
        let with_end = "KV/Txn=12081a060a0161120162120512030a0161";
        assert!(reason(without_end, &answered, &refused).is_some());
        assert!(reason(with_end, &answered, &refused).is_none());
        // A range by version without an order.
        assert!(reason("KV/Range=0a01613001", &answered, &answered).is_some());
        for call in [
            without_end,
            with_end,
            "KV/Range=0a01613001",
            "KV/Put=0a0161",
        ] {
            assert!(reason(call, &answered, &ended).is_none(), "{call}");
        }
    }
}
