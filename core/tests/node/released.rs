//! A driver that was written against an earlier release keeps working.
#![expect(deprecated, reason = "these tests use the released API")]

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use quorate_core::RequestError;
use quorate_core::boundary::{Input, Output, Request, Response};
use quorate_core::error::Code;
use quorate_core::node::{Node, PhaseStart};
use quorate_core::types::Ticket;

use crate::cluster::Cluster;

#[test]
fn released_inputs_outputs_and_observers_work() {
    static SAW_REPLY: AtomicBool = AtomicBool::new(false);
    fn observe(_: &Node, start: PhaseStart<'_>) {
        SAW_REPLY.fetch_or(matches!(start.outputs, [.., Output::Reply { .. }]), Relaxed);
    }
    let mut cluster = Cluster::new(1);
    let (now, mut outputs) = (cluster.now, Vec::new());
    let node = cluster.node(1);
    node.set_observer(observe);
    let (ticket, request) = (Ticket(7), Request::ReadIndex);
    node.handle(now, Input::Request { ticket, request });
    node.flush(&mut outputs);
    let [Output::Reply { ticket, result }] = &outputs[..] else {
        panic!("{outputs:?}")
    };
    assert_eq!((*ticket, result), (Ticket(7), &Ok(Response::ReadReady)));
    assert!(SAW_REPLY.load(Relaxed));
}

#[test]
fn released_calls_report_and_repair_a_damaged_value() {
    let mut cluster = Cluster::with_file_backed_values(3);
    cluster.damage(1, 0);
    let (healthy, node) = (cluster.node(2).view(), cluster.node(1));
    let error: RequestError = node.view().hash_kv(Default::default()).unwrap_err();
    assert!(error.is_damaged_value() && error.code() == Code::Unavailable);
    node.flush(&mut Vec::new());
    let query = node.take_value_queries().remove(0);
    node.on_value_copies(
        query.id,
        &[(query.members[1], healthy.copy_value(query.id))],
    );
    assert_eq!(node.damaged_values(), 0);
}
