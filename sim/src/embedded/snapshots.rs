//! Simulated snapshot transfer between members. The receiver stores the snapshot file next to its
//! own checkpoint before its node is notified.

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::checkpoint::SnapshotFileWriter;
use quorate_core::lease;
use quorate_core::replica;
use quorate_core::types::{Index, MemberId};
use quorate_proto::raftpb::Message;

use super::member::WRITES_SUCCEED;
use super::{Event, State};

/// A snapshot in transit: the Raft message and the checkpoint file.
#[derive(Debug)]
pub(super) struct SnapshotTransfer {
    from: usize,
    to: usize,
    number: u64,
    message: Message,
    file: Bytes,
}

impl State {
    pub(super) fn send_snapshot(&mut self, from: usize, to: MemberId, mut message: Message) {
        let number = self.scheduled;
        let receiver = self.members.iter().position(|member| member.id == to);
        let receiver = receiver.filter(|receiver| !self.is_cut(from, *receiver));
        self.record_sent((from, to, number), &message, receiver.is_none());
        let Some(receiver) = receiver else {
            return self.push_input(from, Input::SnapshotSent { to, done: false });
        };
        let mut disk = self.members[from].disk.clone();
        let file = replica::snapshot_to_send(&mut disk, &mut message).expect(WRITES_SUCCEED);
        let transfer = SnapshotTransfer {
            from,
            to: receiver,
            number,
            message,
            file,
        };
        let latency_ns = self.delay_ns();
        self.schedule(latency_ns, Event::Snapshot(Box::new(transfer)));
    }

    pub(super) fn on_snapshot(&mut self, transfer: SnapshotTransfer) {
        let SnapshotTransfer {
            from,
            to,
            number,
            message,
            file: snapshot,
        } = transfer;
        let (sender, receiver) = (self.members[from].id, self.members[to].id);
        let is_cut = self.is_cut(from, to);
        self.record_arrival((from, to, number), is_cut);
        let done = self.members[to].is_up() && !is_cut;
        if done {
            let index = message.snapshot.as_ref().map_or(0, |it| it.metadata.index);
            self.scheduled += 1;
            let mut disk = self.members[to].disk.clone();
            let arrival = SnapshotFileWriter::begin(disk.clone(), Index(index), self.scheduled);
            let mut arrival = arrival.expect(WRITES_SUCCEED);
            arrival.write(&snapshot).expect(WRITES_SUCCEED);
            let arrived = arrival.finish().expect(WRITES_SUCCEED);
            let lease = lease::Config::new(self.options.heartbeat, 10, false);
            let snapshot = replica::load_received_snapshot(&mut disk, arrived, lease);
            let snapshot = snapshot.expect("a checkpoint that a member wrote is valid");
            let from = sender;
            self.push_input(
                to,
                Input::SnapshotReceived {
                    from,
                    message,
                    image: snapshot,
                },
            );
        }
        self.push_input(from, Input::SnapshotSent { to: receiver, done });
    }
}
