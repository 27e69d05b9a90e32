//! Snapshots on their way from one member to another, past the lanes: the message and the image of the checkpoint.
//!
//! As in the server, the receiver stores the image beside its own, durably, before its node hears of it; the sender
//! hears whether that has worked.

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::checkpoint::Arrival;
use quorate_core::disk::{Content, DiskError};
use quorate_core::replica;
use quorate_core::types::{Index, MemberId};
use quorate_proto::raftpb::Message;

use super::{Event, World, name};
use crate::check::{Violation, configuration, show};
use crate::network::Delivery;
use crate::random::mix;
use crate::trace::line;

/// Two of so many snapshots are strange, each in its own way.
const PARCELS_PER_STRANGE: u64 = 12;

/// A snapshot that will arrive.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) from: MemberId,
    pub(super) to: MemberId,
    message: Message,
    image: Bytes,
    /// Whether the sender's disk was damaged when the image was read from it.
    may_be_damaged: bool,
    /// Its way through the network; what that carries stands for the message.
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
        self.judge_members_of(from, &message)?;
        let mut disk = self.machines[&from].disk.clone();
        let image = replica::image_to_send(&mut disk, &mut message);
        if disk.is_dark() {
            return self.lose_power(from);
        }
        let before = self.network.counts();
        let delivery = self.network.send(self.now_ns, from, to, &message).first;
        self.tell_sent((from, to), &message, before);
        let (Ok(image), Some(delivery)) = (image, delivery) else {
            self.give(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        };
        self.count("snapshot sent");
        let words = [8, from.0, to.0, index_of(&message).0, image.len() as u64];
        self.trace.event(self.now_ns, &words, &[], || {
            let (index, bytes) = (index_of(&message).0, image.len());
            let what = format!("sends to {}", name(to));
            line(
                &name(from),
                what,
                format_args!("snapshot at index {index}, {bytes} bytes"),
            )
        });
        let at_ns = delivery.at_ns;
        let parcel = Parcel {
            from,
            to,
            message,
            image,
            may_be_damaged: disk.is_spoilt(),
            delivery,
        };
        self.at(at_ns, Event::Snapshot(Box::new(parcel)));
        Ok(())
    }

    /// The voters at the index of a snapshot are in its message, whichever they are by now.
    fn judge_members_of(&mut self, from: MemberId, message: &Message) -> Result<(), Violation> {
        let index = index_of(message).0;
        let snapshot = message.snapshot.as_ref();
        let Some(snapshot) = snapshot.filter(|_| index >= self.options.members) else {
            return Ok(());
        };
        let expected = self.raft.history.at(index);
        let found = &snapshot.metadata.conf_state;
        configuration::check(&mut self.facts, from, index, found, expected)
            .map_err(|it| it.means("a snapshot was sent with the wrong membership"))
    }

    pub(super) fn on_snapshot(&mut self, parcel: Parcel) -> Result<(), Violation> {
        let Parcel {
            from,
            to,
            mut message,
            image,
            may_be_damaged,
            delivery,
        } = parcel;
        self.note("is sent a snapshot", to, index_of(&message).0);
        let is_up = self.machines[&to].process.is_some();
        let (before, link) = (self.network.counts(), (from, to, delivery.number));
        let arrived = self.network.arrive(delivery);
        self.tell_arrival(link, before);
        if arrived.is_none() || !is_up {
            self.give(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        }
        match mix(self.seed ^ self.machines[&to].arrivals) % PARCELS_PER_STRANGE {
            // It comes without its image first, or speaks of another one: neither may be taken.
            0 => self.give(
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
                    .expect("it is a snapshot's message");
                snapshot.metadata.index += 1;
            }
            _ => {}
        }
        let stored = self.store(to, index_of(&message), &image);
        if self.machines[&to].disk.is_dark() {
            self.give(from, Input::SnapshotSent { to, done: false });
            return self.lose_power(to);
        }
        let lease = self.lease_config();
        let content = image;
        let mut disk = self.machines[&to].disk.clone();
        let read = stored
            .ok()
            .map(|arrived| replica::read_arrived(&mut disk, arrived, lease));
        let done = matches!(read, Some(Ok(_)));
        self.give(from, Input::SnapshotSent { to, done });
        match read {
            None => Ok(()),
            Some(Ok(image)) => {
                self.count("snapshot received");
                if self.corruption.is_altered(from) {
                    self.count("snapshot of altered data");
                    self.corruption.alter(to);
                }
                if !may_be_damaged {
                    self.judge_image(to, image.index().0, content)?;
                }
                self.give(
                    to,
                    Input::SnapshotReceived {
                        from,
                        message,
                        image,
                    },
                );
                Ok(())
            }
            Some(Err(error)) => {
                if may_be_damaged || disk.is_spoilt() {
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

    fn store(
        &mut self,
        member: MemberId,
        index: Index,
        image: &Bytes,
    ) -> Result<(String, Content), DiskError> {
        let machine = self.machines.get_mut(&member).expect("a member");
        machine.arrivals += 1;
        let mut arrival = Arrival::begin(machine.disk.clone(), index, machine.arrivals)?;
        for part in image.chunks(4096) {
            arrival.write(part)?;
        }
        arrival.finish()
    }

    /// A received image was put in its place, as the first step of a write.
    pub(super) fn on_installed(&mut self, member: MemberId, index: Index) {
        self.count("snapshot installed");
        if self.is_struck() {
            self.counts.insert("run with snapshots under faults", 1);
        }
        self.images.on_image(member, index.0);
        let machine = self.machines.get_mut(&member).expect("a member");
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
        self.note("installs a snapshot", member, index.0);
    }
}

fn index_of(message: &Message) -> Index {
    let snapshot = message.snapshot.as_ref();
    Index(snapshot.map_or(0, |snapshot| snapshot.metadata.index))
}
