//! Simulated snapshot transfer between members. The receiver first writes the snapshot to its disk,
//! next to its own checkpoint file, and only then passes it to its Raft state machine.

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::checkpoint::SnapshotFileWriter;
use quorate_core::lease;
use quorate_core::replica;
use quorate_core::types::{Index, MemberId};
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
        let mut disk = self.members[from].disk.clone();
        let file = replica::snapshot_to_send(&mut disk, &mut message).expect(WRITES_SUCCEED);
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
            let index = message.snapshot.as_ref().map_or(0, |it| it.metadata.index);
            self.sequence += 1;
            let mut disk = self.members[to].disk.clone();
            let arrival = SnapshotFileWriter::begin(disk.clone(), Index(index), self.sequence);
            let mut arrival = arrival.expect(WRITES_SUCCEED);
            arrival.write(&transfer.file).expect(WRITES_SUCCEED);
            let arrived = arrival.finish().expect(WRITES_SUCCEED);
            let lease = lease::Config::new(self.options.heartbeat, 10, false);
            let snapshot = replica::load_received_snapshot(&mut disk, arrived, lease);
            let image = snapshot.expect("a checkpoint that a member wrote is valid");
            let from = sender;
            let received = Input::SnapshotReceived {
                from,
                message,
                image,
            };
            self.push_input(to, received);
        }
        self.push_input(from, Input::SnapshotSent { to: receiver, done });
    }
}
