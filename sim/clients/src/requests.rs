//! Adapts the request generator of `quorate-sim` to clients whose calls form a history.

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_sim::engine::clients::workload::generator::{Generator, get_key, operation};

use crate::history::{CallResponse, Outcome, Request};
use crate::workload::RequestMix;

/// A request up to this size is well within the default of `--max-request-bytes`.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Generates a request. Writing transactions and puts with a value have unique encodings.
pub fn sample(kv: &mut Generator, mix: RequestMix) -> Request {
    kv.request_id.1 += 1;
    let (roll, tag) = (kv.stream.below(100), format!("#{}", kv.tag()));
    if roll < mix.put {
        let mut put = kv.sample_put();
        if !put.value.is_empty() {
            put.value = [&put.value, tag.as_bytes()].concat().into();
        }
        Request::Put(put)
    } else if roll < mix.put + mix.delete {
        Request::Delete(kv.sample_delete())
    } else if roll < mix.put + mix.delete + mix.txn {
        let mut txn = kv.sample_txn();
        while txn.encoded_len() > REQUEST_BYTES_MAX {
            txn = kv.sample_txn();
        }
        let marker = Operation::RequestRange(get_key(tag.into()));
        txn.failure.push(operation(marker));
        Request::Txn(txn)
    } else if roll >= mix.put + mix.delete + mix.txn + mix.range {
        Request::Compact(kv.sample_compaction(20))
    } else if kv.stream.chance(200_000) {
        Request::Txn(kv.sample_read_txn())
    } else {
        Request::Range(pb::RangeRequest {
            serializable: kv.stream.chance(250_000),
            ..kv.sample_read()
        })
    }
}

/// Lets later requests use the revisions and values that a call has returned.
pub fn observe(kv: &mut Generator, request: &Request, outcome: &Outcome) {
    if let Outcome::Answered(response) = outcome {
        kv.revision_seen = kv.revision_seen.max(response.revision());
        if let (Request::Range(range), CallResponse::Range(response)) = (request, response) {
            kv.on_read((!range.serializable).then_some(range), response);
        }
    }
}

/// Returns whether `request` avoids the known differences between etcd and the reference model.
pub(crate) fn suits_etcd(request: &Request) -> bool {
    // etcd orders ties arbitrarily, and `keys_only` drops the leases of other workloads' keys.
    let is_plain = |it: &pb::RangeRequest| it.sort_target == 0 && it.key != "\0";
    let is_safe = |it: &pb::RequestOp| match &it.request {
        Some(Operation::RequestRange(range)) => is_plain(range),
        // Nesting can put a key that the same transaction has deleted, which may crash etcd.
        other => !matches!(other, Some(Operation::RequestTxn(_))),
    };
    match request {
        Request::Range(range) => is_plain(range),
        // etcd serves a transaction without operations from stale data.
        Request::Txn(txn) if txn.success.is_empty() && txn.failure.is_empty() => false,
        Request::Txn(txn) => txn.success.iter().chain(&txn.failure).all(is_safe),
        // etcd returns a stale hash after a compaction at revision 0.
        Request::Compact(compaction) => compaction.revision != 0,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::runtime::random::{Purpose, Stream};

    use super::*;
    use crate::history::Call;
    use crate::{black_box, kv_clients::KEY_SPACE};

    #[test]
    fn writes_are_unique_and_no_request_reaches_the_black_box_checker() {
        let mut kv = Generator::new(Stream::new(1, Purpose::Client, 1), KEY_SPACE, 1, 1);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..5_000 {
            let request = sample(&mut kv, RequestMix::balanced(Default::default()));
            let is_unique = match &request {
                Request::Put(put) => !put.value.is_empty(),
                other => matches!(other, Request::Txn(_)) && !other.is_read(),
            };
            assert!(!is_unique || seen.insert(format!("{request:?}")));
            let outcome = match request {
                Request::Range(_) => Outcome::Answered(CallResponse::Range(Default::default())),
                _ => Outcome::Unknown(String::new()),
            };
            let call = Call {
                client: 1,
                invoked: 0,
                returned: 1,
                request,
                outcome,
            };
            assert_eq!(black_box::history(&[call]).0, []);
        }
    }
}
