//! Carries snapshots between the members of an embedded cluster.

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::Message;

use super::member::WRITES_SUCCEED;
use super::{Event, Route, State};

/// A snapshot in transit: the Raft message and the checkpoint file.
#[derive(Debug)]
pub(super) struct SnapshotTransfer {
    route: Route,
    message: Message,
    file: Bytes,
}

impl State {
    pub(super) fn send_snapshot(&mut self, from: usize, to: MemberId, mut message: Message) {
        let Some(route) = self.route(from, to, &message) else {
            return self.push_input(from, Input::SnapshotSent { to, done: false });
        };
        let file = self.members[from]
            .open_snapshot(&mut message)
            .expect(WRITES_SUCCEED);
        let transfer = SnapshotTransfer {
            route,
            message,
            file,
        };
        let latency_ns = self.delay_ns();
        self.schedule(latency_ns, Event::Snapshot(Box::new(transfer)));
    }

    pub(super) fn on_snapshot(&mut self, transfer: SnapshotTransfer) {
        let ((from, to, _), message) = (transfer.route, transfer.message);
        let (sender, receiver) = (self.members[from].id, self.members[to].id);
        let is_cut = self.is_cut(from, to);
        self.record_arrival(transfer.route, is_cut);
        let done = self.members[to].is_up() && !is_cut;
        if done {
            let received = self.members[to].receive_snapshot(sender, message, &transfer.file);
            let (_, received) = received.expect("a checkpoint that a member wrote is valid");
            self.push_input(to, received);
        }
        self.push_input(from, Input::SnapshotSent { to: receiver, done });
    }
}
