//! Test case minimization (delta debugging): removes calls, then simplifies each remaining call, as
//! long as the servers still behave differently.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::calls::Call;
use super::schema::Method;
use super::wire::{Field, Value, encode, parse};
use super::{Difference, Harness};

/// The time limit for minimizing a sequence of calls on which two servers behave differently. Each
/// attempt can be slow, because it might have to restart the servers.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(150);

/// Minimizes `calls`, a sequence that makes two servers behave differently. Stops when nothing more
/// can be removed or the time budget runs out. Returns the smallest such sequence and the
/// difference that it causes.
pub(super) async fn shrink(
    harness: &mut impl Harness,
    methods: &BTreeMap<String, Method>,
    mut calls: Vec<Call>,
    mut difference: Difference,
) -> (Vec<Call>, Difference) {
    let deadline = Instant::now() + SHRINK_TIMEOUT;
    let mut reproduce = async |candidate: &[Call]| match harness.replay(candidate).await {
        Ok(found) if Instant::now() < deadline => found,
        _ => None,
    };
    // First try two shortcuts that usually reproduce the difference. One sends only the last call.
    // The other sends only the calls that use the same gRPC service as the last call.
    let last = calls[calls.len() - 1].clone();
    let of_service = calls.iter().filter(|call| call.service() == last.service());
    for candidate in [vec![last.clone()], of_service.cloned().collect()] {
        if candidate.len() < calls.len()
            && let Some(found) = reproduce(&candidate).await
        {
            (calls, difference) = (candidate, found);
            break;
        }
    }
    let mut length = calls.len() / 2;
    while length > 0 && Instant::now() < deadline {
        let before = calls.len();
        let mut start = 0;
        while start < calls.len() && calls.len() > 1 {
            let end = (start + length).min(calls.len());
            let mut candidate = [&calls[..start], &calls[end..]].concat();
            match reproduce(&candidate).await {
                Some(found) => {
                    candidate.truncate(found.call_count);
                    (calls, difference) = (candidate, found);
                }
                None => start = end,
            }
        }
        // Halve the number of calls to remove at a time. Once that number is 1, repeat the pass
        // until it removes nothing, because removing a call can make an earlier call unnecessary.
        if length > 1 || calls.len() == before {
            length /= 2;
        }
    }
    for index in 0..calls.len() {
        let descriptor = &methods[&calls[index].method].request;
        let mut fields = parse(&calls[index].message, Some(descriptor));
        let mut step = 0;
        while let Some(smaller) = fields.as_ref().and_then(|fields| simplified(fields, step)) {
            let mut candidate = calls.clone();
            candidate[index].message = encode(&smaller).into();
            match reproduce(&candidate).await {
                Some(found) => {
                    (calls, difference, fields) = (candidate, found, Some(smaller));
                }
                None => step += 1,
            }
            if Instant::now() > deadline {
                break;
            }
        }
    }
    (calls, difference)
}

/// Returns a simplified copy of the protobuf message that `fields` represents. One simplification
/// is applied, such as removing a field or shortening a value. The possible simplifications are
/// numbered, and `step` selects one. Returns `None` if `step` is out of range.
///
/// A caller that continues with the simplified message should not increment `step`. The
/// simplifications are renumbered for that message, so the same number now selects the next one.
fn simplified(fields: &[Field], mut step: usize) -> Option<Vec<Field>> {
    let mut fields = fields.to_vec();
    simplify(&mut fields, &mut step).then_some(fields)
}

fn simplify(fields: &mut Vec<Field>, step: &mut usize) -> bool {
    let mut is_selected = |is_possible: bool| {
        let selected = is_possible && *step == 0;
        *step = step.saturating_sub(usize::from(is_possible && !selected));
        selected
    };
    for index in 0..fields.len() {
        if is_selected(true) {
            fields.remove(index);
            return true;
        }
        let field = &mut fields[index];
        if is_selected(field.tag_padding + field.padding > 0) {
            (field.tag_padding, field.padding) = (0, 0);
            return true;
        }
        let length = match &field.value {
            Value::Bytes(content) => content.len(),
            _ => 0,
        };
        for cut in [length / 2, length / 8, 1] {
            if is_selected(length > cut && cut > 0)
                && let Value::Bytes(content) = &mut field.value
            {
                content.truncate(length - cut);
                return true;
            }
        }
    }
    for field in fields {
        if let Value::Message(inner) | Value::Group(inner) = &mut field.value
            && simplify(inner, step)
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_simplification_is_tried_once() {
        let bytes = b"\x12\x84\x00abcd\x1b\x08\x01\x1c";
        let fields = parse(bytes, None).unwrap();
        let mut results = Vec::new();
        while let Some(smaller) = simplified(&fields, results.len()) {
            results.push(encode(&smaller));
            assert!(results.len() < 20);
        }
        let expected: [&[u8]; 6] = [
            b"\x1b\x08\x01\x1c",
            b"\x12\x04abcd\x1b\x08\x01\x1c",
            b"\x12\x82\x00ab\x1b\x08\x01\x1c",
            b"\x12\x83\x00abc\x1b\x08\x01\x1c",
            b"\x12\x84\x00abcd",
            b"\x12\x84\x00abcd\x1b\x1c",
        ];
        assert_eq!(results, expected);
    }
}
