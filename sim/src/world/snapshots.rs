//! Simulates snapshot transfers, in which a Raft snapshot message travels together with the
//! checkpoint file.
//!
//! As in the server, the receiver durably stores the file next to its own checkpoint before its
//! node sees the message. The sender then learns whether the transfer succeeded.

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::checkpoint::SnapshotFileWriter;
use quorate_core::disk::{Content, DiskError};
use quorate_core::replica;
use quorate_core::types::{Index, MemberId};
use quorate_proto::raftpb::Message;

use super::{Event, World, name};
use crate::check::{Violation, configuration, show};
use crate::network::Delivery;
use crate::random::mix;
use crate::trace::line;

/// One in this many snapshots first arrives without its file, and another one arrives with the
/// wrong index.
const SNAPSHOTS_PER_ANOMALY: u64 = 12;

/// A snapshot in flight.
#[derive(Debug)]
pub(super) struct SnapshotTransfer {
    pub(super) from: MemberId,
    pub(super) to: MemberId,
    message: Message,
    snapshot_file: Bytes,
    /// Whether the sender's disk had corrupted sectors when the file was read.
    may_be_corrupted: bool,
    /// The network delivery of the snapshot message, which decides whether and when the whole
    /// snapshot arrives.
    delivery: Delivery,
}

impl World {
    pub(super) fn send_snapshot(
        &mut self,
        from: MemberId,
        to: MemberId,
        mut message: Message,
    ) -> Result<(), Violation> {
        self.raft.on_send(&mut self.facts, from, &message)?;
        self.check_snapshot_membership(from, &message)?;
        let mut disk = self.machines[&from].disk.clone();
        let snapshot_file = replica::snapshot_to_send(&mut disk, &mut message);
        if disk.is_powered_off() {
            return self.lose_power(from);
        }
        let before = self.network.counts();
        let delivery = self.network.send(self.now_ns, from, to, &message).first;
        self.record_sent((from, to), &message, before);
        let (Ok(snapshot_file), Some(delivery)) = (snapshot_file, delivery) else {
            self.push_input(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        };
        self.count("snapshot sent");
        let words = [
            8,
            from.0,
            to.0,
            index_of(&message).0,
            snapshot_file.len() as u64,
        ];
        self.trace.event(self.now_ns, &words, &[], || {
            let (index, bytes) = (index_of(&message).0, snapshot_file.len());
            let action = format!("sends to {}", name(to));
            line(
                &name(from),
                action,
                format_args!("snapshot at index {index}, {bytes} bytes"),
            )
        });
        let at_ns = delivery.at_ns;
        let transfer = SnapshotTransfer {
            from,
            to,
            message,
            snapshot_file,
            may_be_corrupted: disk.is_corrupted(),
            delivery,
        };
        self.schedule(at_ns, Event::Snapshot(Box::new(transfer)));
        Ok(())
    }

    /// Checks that a snapshot message carries the membership at the snapshot's index, even if the
    /// membership has changed since.
    fn check_snapshot_membership(
        &mut self,
        from: MemberId,
        message: &Message,
    ) -> Result<(), Violation> {
        let index = index_of(message).0;
        let snapshot = message.snapshot.as_ref();
        let Some(snapshot) = snapshot.filter(|_| index >= self.options.members) else {
            return Ok(());
        };
        let expected = self.raft.history.at(index);
        let found = &snapshot.metadata.conf_state;
        configuration::check(&mut self.facts, from, index, found, expected)
            .map_err(|it| it.with_summary("a snapshot was sent with the wrong membership"))
    }

    pub(super) fn on_snapshot(&mut self, transfer: SnapshotTransfer) -> Result<(), Violation> {
        let SnapshotTransfer {
            from,
            to,
            mut message,
            snapshot_file,
            may_be_corrupted,
            delivery,
        } = transfer;
        self.trace_member_event("is sent a snapshot", to, index_of(&message).0);
        let is_up = self.machines[&to].process.is_some();
        let (before, link) = (self.network.counts(), (from, to, delivery.number));
        let arrived = self.network.arrive(delivery);
        self.record_arrival(link, before);
        if arrived.is_none() || !is_up {
            self.push_input(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        }
        match mix(self.seed ^ self.machines[&to].snapshots_received) % SNAPSHOTS_PER_ANOMALY {
            // Inject a message without its file, or a message whose index does not match the file.
            // The node must not install either.
            0 => self.push_input(
                to,
                Input::Receive {
                    from,
                    message: message.clone(),
                },
            ),
            1 => {
                self.count("snapshot of something else");
                let snapshot = message
                    .snapshot
                    .as_mut()
                    .expect("a snapshot message has a snapshot");
                snapshot.metadata.index += 1;
            }
            _ => {}
        }
        let stored = self.store_snapshot(to, index_of(&message), &snapshot_file);
        if self.machines[&to].disk.is_powered_off() {
            self.push_input(from, Input::SnapshotSent { to, done: false });
            return self.lose_power(to);
        }
        let lease = self.lease_config();
        let content = snapshot_file;
        let mut disk = self.machines[&to].disk.clone();
        let read = stored
            .ok()
            .map(|arrived| replica::load_received_snapshot(&mut disk, arrived, lease));
        let done = matches!(read, Some(Ok(_)));
        self.push_input(from, Input::SnapshotSent { to, done });
        match read {
            None => Ok(()),
            Some(Ok(snapshot_file)) => {
                self.count("snapshot received");
                if self.corruption.is_altered(from) {
                    self.count("snapshot of altered data");
                    self.corruption.alter(to);
                }
                if !may_be_corrupted {
                    self.check_snapshot_contents(to, snapshot_file.index().0, content)?;
                }
                self.push_input(
                    to,
                    Input::SnapshotReceived {
                        from,
                        message,
                        image: snapshot_file,
                    },
                );
                Ok(())
            }
            Some(Err(error)) => {
                if may_be_corrupted || disk.is_corrupted() {
                    self.count("damaged snapshot refused");
                    return Ok(());
                }
                let detail = format!(
                    "{} sent a snapshot that {} cannot read: {error}",
                    show::member(from),
                    show::member(to)
                );
                Err(Violation::new("contract.output", detail))
            }
        }
    }

    fn store_snapshot(
        &mut self,
        member: MemberId,
        index: Index,
        snapshot_file: &Bytes,
    ) -> Result<(String, Content), DiskError> {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        machine.snapshots_received += 1;
        let mut arrival =
            SnapshotFileWriter::begin(machine.disk.clone(), index, machine.snapshots_received)?;
        for part in snapshot_file.chunks(4096) {
            arrival.write(part)?;
        }
        arrival.finish()
    }

    /// Updates the checkers and counters after the WAL writer has installed a received snapshot as
    /// the member's checkpoint.
    pub(super) fn on_snapshot_installed(&mut self, member: MemberId, index: Index) {
        self.count("snapshot installed");
        if self.has_injected_failure() {
            self.counts.insert("run with snapshots under faults", 1);
        }
        self.checkpoints.on_checkpoint(member, index.0);
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        machine.snapshots += 1;
        let is_watched = machine
            .process
            .as_ref()
            .is_some_and(|process| !process.streams.is_empty());
        if machine.snapshots > 1 {
            self.count("snapshot installed again");
        }
        if is_watched {
            self.count("watch over a snapshot");
        }
        self.trace_member_event("installs a snapshot", member, index.0);
    }
}

fn index_of(message: &Message) -> Index {
    let snapshot = message.snapshot.as_ref();
    Index(snapshot.map_or(0, |snapshot| snapshot.metadata.index))
}
