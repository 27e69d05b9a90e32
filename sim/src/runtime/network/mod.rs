//! The simulated peer network. It drops, delays, duplicates and reorders messages and resets
//! connections, but never corrupts a message.
//!
//! The network owns the state of each link; messages in flight wait in the simulator's event queue.
//! Every message is encoded when it is sent and decoded when it arrives.
//!
//! Like the real transport, each directed link has two FIFO queues, called *lanes*: one for
//! `MsgApp` and one for all other messages. A lane reorders messages only if the run enables that.
//! Proposals are never duplicated, because the Raft log cannot deduplicate them and a real
//! connection does not duplicate them either.
//!
//! Each [`LinkFault`] is tagged with the planned fault that caused it, so faults can overlap and
//! end independently.
//!
//! A message passes through these stages in order:
//!
//! - It may be dropped at random, or rejected because its lane is full.
//! - It waits for bandwidth, and then travels for the link's latency.
//! - It is dropped if the link was cut or the connection was reset in the meantime. With
//!   [`NetworkOptions::hold`], a cut link instead buffers the message until the link heals.
//!
//! The production base replaces these stages with `streams`, which behave as TCP does.

mod streams;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::decisions::availability::Extension;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};

use crate::runtime::random::{Purpose, Stream};
use crate::runtime::tcp::Path;
use streams::Streams;

const APPEND_LANE: u8 = 1;

/// The limit on a message's delay on a link with limited bandwidth. The limit applies separately to
/// queueing and to transmission. A message that would queue for longer is rejected, and a longer
/// transmission time is shortened to the limit. Without this limit, a backlog could delay messages
/// for minutes after the link's full bandwidth is restored.
const WAIT_NS_MAX: u64 = 1_000_000_000;

/// The baseline network behavior for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkOptions {
    /// The typical one-way latency of a message.
    pub delay_ns: u64,
    /// The probability that a message is dropped, in parts per million.
    pub loss_ppm: u32,
    /// The probability that a message is duplicated, in parts per million.
    pub repeat_ppm: u32,
    /// The probability that a message is exempt from FIFO ordering, in parts per million. Such a
    /// message can arrive before earlier messages from the same send queue.
    pub overtake_ppm: u32,
    /// Whether a cut link buffers messages until it heals, instead of dropping them.
    pub hold: bool,
    /// The bandwidth of each link in bytes per second, or 0 for no limit.
    pub bandwidth: u64,
    /// The maximum number of messages in flight per send queue. Further messages are rejected. Each
    /// link has one queue for `MsgApp` and one for all other messages.
    pub queue_max: u32,
}

/// A fault on one directed link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// The link delivers no messages.
    Cut,
    /// Latency is multiplied by this factor.
    Slow(u64),
    /// Messages are dropped with this probability, in parts per million.
    Lossy(u32),
    /// Bandwidth is limited to this many bytes per second.
    Narrow(u64),
}

/// The state of a machine, as the other end of a connection sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Host {
    #[default]
    Running,
    /// The kernel accepts connections and data, but the process does not respond.
    Paused,
    /// The kernel refuses connections.
    Exited,
    /// The machine has no power, and drops every packet.
    Off,
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The simulation time at which the message arrives.
    pub at_ns: u64,
    /// The sender.
    pub from: MemberId,
    /// The recipient.
    pub to: MemberId,
    /// The encoded message.
    pub bytes: Bytes,
    /// The message's sequence number on its link.
    pub number: u64,
    /// The simulation time at which the message was sent.
    pub sent_ns: u64,
    /// The number of times that the link's connection had been reset when the message was sent. If
    /// another reset occurs before delivery, the message is dropped.
    connection: u32,
    /// Which of the link's two send queues the message occupies: queue 1 for `MsgApp`, and queue 0
    /// for all other messages. `None` for an extra copy that the network made of a message, because
    /// a copy occupies no queue space.
    lane: Option<u8>,
}

/// The current condition of the link from one member to another.
#[derive(Clone, Copy, Debug)]
pub struct LinkStatus {
    /// Whether a partition blocks the link.
    pub is_cut: bool,
    /// The typical one-way latency.
    pub delay_ns: u64,
    /// The probability that a message is dropped, in parts per million.
    pub loss_ppm: u32,
}

/// The result of sending a message.
#[derive(Debug, Default)]
pub struct Sent {
    /// The delivery to schedule, or `None` if the message was dropped, rejected or buffered.
    pub first: Option<Delivery>,
    /// A second delivery, if the network duplicated the message.
    pub again: Option<Delivery>,
    /// Whether the message was rejected because its send queue was full. Unlike a loss, a rejection
    /// is visible to the sender.
    pub is_refused: bool,
}

/// Message counters for the whole network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkCounts {
    /// Messages passed to [`Network::send`].
    pub sent: u64,
    /// Messages dropped at random, at the rate [`NetworkOptions::loss_ppm`].
    pub lost: u64,
    /// Messages dropped by a partition.
    pub cut: u64,
    /// Messages that were duplicated.
    pub repeated: u64,
    /// Messages delivered before an earlier message in the same send queue.
    pub overtaken: u64,
    /// Messages that were buffered during a network partition, for delivery after the partition
    /// heals.
    pub held: u64,
    /// Messages rejected because their send queue was full.
    pub refused: u64,
    /// Messages dropped by a connection reset.
    pub reset: u64,
    /// Messages sent on a link with a [`LinkFault::Slow`] fault.
    pub slowed: u64,
    /// Messages dropped by a [`LinkFault::Lossy`] fault.
    pub lost_on_bad_link: u64,
    /// Messages delayed by a bandwidth limit.
    pub queued: u64,
}

impl NetworkCounts {
    /// Returns each fault counter with its name in the run's statistics.
    pub(crate) fn kinds(&self) -> [(&'static str, u64); 10] {
        [
            ("message lost", self.lost),
            ("message lost in a partition", self.cut),
            ("message duplicated", self.repeated),
            ("message reordered", self.overtaken),
            ("message held until a partition healed", self.held),
            ("message dropped: send queue full", self.refused),
            ("message lost in a connection reset", self.reset),
            ("message delayed on a slow link", self.slowed),
            ("message lost on a lossy link", self.lost_on_bad_link),
            ("message waited for bandwidth", self.queued),
        ]
    }
}

/// The simulated links between all members of a cluster.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    options: NetworkOptions,
    /// The bounds of a uniform latency, which replaces the long-tailed one.
    latency_ns: Option<(u64, u64)>,
    links: BTreeMap<(MemberId, MemberId), Link>,
    counts: NetworkCounts,
    hosts: BTreeMap<MemberId, Host>,
    streams: Option<Streams>,
}

#[derive(Debug)]
struct Link {
    stream: Stream,
    /// The link's active faults, as `(index, fault)`. The index is the fault's position in the
    /// run's fault schedule.
    faults: Vec<(usize, LinkFault)>,
    /// The bounds of this link's uniform latency, which replaces the network's typical one.
    latency_ns: Option<(u64, u64)>,
    /// This field and the next three cache the combined effect of `faults`.
    is_cut: bool,
    delay_factor: u64,
    loss_ppm: u32,
    bandwidth: u64,
    /// The arrival time of the last message in each send queue. Queue 1 carries `MsgApp`, and queue
    /// 0 all other messages.
    last_arrival_ns: [u64; 2],
    /// The number of messages in flight in each send queue.
    in_flight: [u32; 2],
    /// The time at which the link finishes transmitting all queued messages.
    busy_until_ns: u64,
    /// The number of messages sent on this link.
    sent: u64,
    /// The current connection number, incremented by each reset.
    connection: u32,
    /// Messages buffered until the link heals.
    held: Vec<Delivery>,
}

impl Network {
    /// Creates an idle network without link faults.
    pub fn new(seed: u64, options: NetworkOptions) -> Self {
        Self {
            seed,
            options,
            latency_ns: None,
            links: BTreeMap::new(),
            counts: NetworkCounts::default(),
            hosts: BTreeMap::new(),
            streams: None,
        }
    }

    pub(crate) fn set_latency_range(&mut self, latency_ns: (u64, u64)) {
        self.latency_ns = Some(latency_ns);
    }

    /// Gives the links between two members a uniform latency, in both directions.
    pub(crate) fn set_link_latency(&mut self, ends: [MemberId; 2], latency_ns: (u64, u64)) {
        let [one, other] = ends;
        self.link(one, other).0.latency_ns = Some(latency_ns);
        self.link(other, one).0.latency_ns = Some(latency_ns);
    }

    /// Returns the message counters.
    pub fn counts(&self) -> NetworkCounts {
        self.counts
    }

    /// Turns off the loss, duplication, reordering, bandwidth limit and queue limit that
    /// [`NetworkOptions`] sets for all links. Faults added with [`Self::add_fault`] stay active.
    pub(crate) fn make_reliable(&mut self) {
        self.options.loss_ppm = 0;
        self.options.repeat_ppm = 0;
        self.options.overtake_ppm = 0;
        self.options.bandwidth = 0;
        self.options.queue_max = u32::MAX;
        for link in self.links.values_mut() {
            link.apply_faults(&self.options);
        }
    }

    pub(crate) fn streams(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.links.values_mut().map(|link| &mut link.stream)
    }

    /// Sets the typical one-way latency of all later messages.
    pub(crate) fn set_delay(&mut self, delay_ns: u64) {
        self.options.delay_ns = delay_ns;
    }

    /// Sends a message and returns the deliveries to schedule. There is normally one delivery.
    /// There is none if the message is dropped or held back by a partition, and there are two if it
    /// is duplicated.
    pub fn send(&mut self, now_ns: u64, from: MemberId, to: MemberId, message: &Message) -> Sent {
        if self.streams.is_some() && message.kind() != Ok(MessageType::MsgSnap) {
            return self.send_on_stream(now_ns, (from, to), message);
        }
        let (options, latency_ns) = (self.options, self.latency_ns);
        let (link, counts) = self.link(from, to);
        counts.sent += 1;
        link.sent += 1;
        let lane = lane_of(message);
        let in_flight = &mut link.in_flight[usize::from(lane)];
        if link.stream.chance(options.loss_ppm) {
            counts.lost += 1;
            return Sent::default();
        }
        if link.loss_ppm > 0 && link.stream.chance(link.loss_ppm) {
            counts.lost_on_bad_link += 1;
            return Sent::default();
        }
        if link.is_cut && !options.hold {
            counts.cut += 1;
            return Sent::default();
        }
        let wait_ns = match link.bandwidth {
            0 => 0,
            _ => link.busy_until_ns.saturating_sub(now_ns),
        };
        if *in_flight >= options.queue_max || wait_ns > WAIT_NS_MAX {
            counts.refused += 1;
            return Sent {
                is_refused: true,
                ..Sent::default()
            };
        }
        *in_flight += 1;
        let bytes = Bytes::from(message.encode_to_vec());
        let transmit_end_ns = link.transmit_end_ns(now_ns, bytes.len() as u64, counts);
        counts.slowed += u64::from(link.delay_factor > 1);
        let delay_ns = options.delay_ns * link.delay_factor;
        let latency_ns = match (link.latency_ns, latency_ns) {
            (Some((min_ns, max_ns)), _) => link.stream.between(min_ns, max_ns) * link.delay_factor,
            (None, Some((min_ns, max_ns))) => link.stream.between(min_ns, max_ns),
            (None, None) => link.stream.with_tail(delay_ns),
        };
        let mut at_ns = transmit_end_ns + latency_ns;
        let last_ns = &mut link.last_arrival_ns[usize::from(lane)];
        let overtakes = at_ns <= *last_ns && link.stream.chance(options.overtake_ppm);
        if !overtakes {
            at_ns = at_ns.max(*last_ns + 1);
            *last_ns = at_ns;
        }
        let first = Delivery {
            at_ns,
            from,
            to,
            bytes,
            number: link.sent,
            sent_ns: now_ns,
            connection: link.connection,
            lane: Some(lane),
        };
        if link.is_cut {
            link.held.push(first);
            counts.held += 1;
            return Sent::default();
        }
        counts.overtaken += u64::from(overtakes);
        let repeats = !is_proposal(message) && link.stream.chance(options.repeat_ppm);
        counts.repeated += u64::from(repeats);
        let again = repeats.then(|| Delivery {
            at_ns: at_ns + link.stream.with_tail(options.delay_ns * 4),
            lane: None,
            ..first.clone()
        });
        Sent {
            first: Some(first),
            again,
            is_refused: false,
        }
    }

    /// Completes a delivery and returns the decoded message.
    ///
    /// Returns `None` if the link is cut, or if it was reset while the message was in flight. The
    /// message is then lost, with one exception: if [`NetworkOptions::hold`] is set, a cut link
    /// keeps the message and delivers it after the link heals.
    pub fn arrive(&mut self, delivery: Delivery) -> Option<Message> {
        // A stream has decided the fate of its message when it sent it.
        let is_on_stream = self.streams.is_some() && delivery.lane.is_none();
        let options = self.options;
        let (link, counts) = self.link(delivery.from, delivery.to);
        if delivery.connection != link.connection {
            counts.reset += 1;
            return None;
        }
        if link.is_cut && options.hold {
            link.held.push(delivery);
            counts.held += 1;
            return None;
        }
        if let Some(lane) = delivery.lane {
            link.in_flight[usize::from(lane)] -= 1;
        }
        if link.is_cut && !is_on_stream {
            counts.cut += 1;
            return None;
        }
        Some(Message::decode(delivery.bytes).expect("an encoded message decodes"))
    }

    /// Adds a fault to the link from `from` to `to`, in that direction only. Pass the same `fault`
    /// index to [`Self::end_fault`] to remove it.
    pub fn add_fault(&mut self, fault: usize, from: MemberId, to: MemberId, link_fault: LinkFault) {
        let options = self.options;
        let (link, _) = self.link(from, to);
        link.faults.push((fault, link_fault));
        link.apply_faults(&options);
    }

    /// Applies the faults on the links of `old` to those of `new`, a later ID of the same machine.
    pub(crate) fn copy_faults(&mut self, old: MemberId, new: MemberId) {
        let rename = |id| if id == old { new } else { id };
        let links = self
            .links
            .iter()
            .filter(|((from, to), _)| *from == old || *to == old);
        let faults = links.flat_map(|(ends, link)| link.faults.iter().map(|it| (*ends, *it)));
        for ((from, to), (number, fault)) in faults.collect::<Vec<_>>() {
            if rename(from) != rename(to) {
                self.add_fault(number, rename(from), rename(to), fault);
            }
        }
    }

    /// Resets the connections between two members in both directions. Returns the number of
    /// in-flight messages that are dropped.
    pub fn reset(&mut self, one: MemberId, other: MemberId) -> u64 {
        let mut lost = 0;
        for (from, to) in [(one, other), (other, one)] {
            let (link, _) = self.link(from, to);
            lost += u64::from(link.in_flight.iter().sum::<u32>());
            link.connection += 1;
            link.in_flight = [0; 2];
            link.last_arrival_ns = [0; 2];
            link.held.clear();
        }
        if let Some(streams) = &mut self.streams {
            streams.reset(|from, to| [(one, other), (other, one)].contains(&(from, to)));
        }
        lost
    }

    pub(crate) fn host(&self, member: MemberId) -> Host {
        self.hosts.get(&member).copied().unwrap_or_default()
    }

    /// Records that the member's process has started, paused, resumed or ended.
    pub(crate) fn set_host(&mut self, member: MemberId, host: Host) {
        let before = self.hosts.insert(member, host);
        let Some(streams) = &mut self.streams else {
            return;
        };
        match (before, host) {
            (Some(Host::Paused), Host::Running) => streams.on_resumed(member),
            (Some(Host::Exited | Host::Off), Host::Running) | (_, Host::Exited) => {
                streams.reset(|from, to| from == member || to == member)
            }
            _ => {}
        }
    }

    /// Returns the route of a TCP connection between two members.
    pub(crate) fn path(&self, from: MemberId, to: MemberId) -> Path {
        let own_ns = self.links.get(&(from, to)).and_then(|it| it.latency_ns);
        let one_way_ns = own_ns.unwrap_or((self.options.delay_ns, self.options.delay_ns));
        self.path_with(from, to, one_way_ns, self.options.loss_ppm)
    }

    /// Returns the route between the clients of a region and a member, given its usual latency.
    pub(crate) fn client_path(&self, region: usize, to: MemberId, one_way_ns: (u64, u64)) -> Path {
        self.path_with(clients_of(region), to, one_way_ns, 0)
    }

    /// Applies the faults between two hosts to a route with this latency and loss.
    fn path_with(
        &self,
        from: MemberId,
        to: MemberId,
        one_way_ns: (u64, u64),
        loss_ppm: u32,
    ) -> Path {
        let link = self.links.get(&(from, to));
        let factor = link.map_or(1, |it| it.delay_factor);
        let is_off = |member| self.host(member) == Host::Off;
        Path {
            is_cut: self.is_cut(from, to) || is_off(from) || is_off(to),
            is_return_cut: self.is_cut(to, from),
            loss_ppm: link.map_or(0, |it| it.loss_ppm).max(loss_ppm),
            one_way_ns: (one_way_ns.0 * factor, one_way_ns.1 * factor),
        }
    }

    /// Returns the condition of a link, for simulating peer traffic other than Raft messages.
    pub(crate) fn link_status(&mut self, from: MemberId, to: MemberId) -> LinkStatus {
        let options = self.options;
        let (link, _) = self.link(from, to);
        let delay_ns = link
            .latency_ns
            .map_or(options.delay_ns, |(_, max_ns)| max_ns);
        LinkStatus {
            is_cut: link.is_cut,
            delay_ns: delay_ns * link.delay_factor,
            loss_ppm: options.loss_ppm.max(link.loss_ppm),
        }
    }

    /// Returns the number of messages sent from `from` to `to`.
    pub fn sent(&self, from: MemberId, to: MemberId) -> u64 {
        self.links.get(&(from, to)).map_or(0, |link| link.sent)
    }

    /// Returns whether the link from `from` to `to` is cut.
    pub fn is_cut(&self, from: MemberId, to: MemberId) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.is_cut)
    }

    /// Returns whether two members can reach each other in both directions.
    pub(crate) fn is_linked(&self, one: MemberId, other: MemberId) -> bool {
        !self.is_cut(one, other) && !self.is_cut(other, one)
    }

    /// Ends the fault with index `fault` on every link that it affects. Returns the messages that
    /// were held back while their link was cut, and that can now be delivered.
    pub(crate) fn end_fault(&mut self, now_ns: u64, fault: usize) -> Vec<Delivery> {
        self.retain_faults(now_ns, |(by, _)| *by != fault)
    }

    /// Removes all link faults. Returns the buffered messages that can now be delivered.
    pub fn heal(&mut self, now_ns: u64) -> Vec<Delivery> {
        self.retain_faults(now_ns, |_| false)
    }

    fn retain_faults(
        &mut self,
        now_ns: u64,
        keep: impl Fn(&(usize, LinkFault)) -> bool,
    ) -> Vec<Delivery> {
        let options = self.options;
        let mut deliveries = Vec::new();
        for link in self.links.values_mut() {
            link.faults.retain(&keep);
            link.apply_faults(&options);
            if link.is_cut {
                continue;
            }
            for held in std::mem::take(&mut link.held) {
                let at_ns = now_ns + link.stream.with_tail(options.delay_ns);
                deliveries.push(Delivery { at_ns, ..held });
            }
        }
        deliveries
    }

    fn link(&mut self, from: MemberId, to: MemberId) -> (&mut Link, &mut NetworkCounts) {
        let (seed, bandwidth) = (self.seed, self.options.bandwidth);
        let link = self.links.entry((from, to)).or_insert_with(|| Link {
            stream: Stream::new(seed, Purpose::Network, from.0.rotate_left(32) ^ to.0),
            faults: Vec::new(),
            latency_ns: None,
            is_cut: false,
            delay_factor: 1,
            loss_ppm: 0,
            bandwidth,
            last_arrival_ns: [0; 2],
            in_flight: [0; 2],
            busy_until_ns: 0,
            sent: 0,
            connection: 0,
            held: Vec::new(),
        });
        (link, &mut self.counts)
    }
}

/// Returns the ID under which the network knows the clients of a region. Member IDs are hashes, so
/// none is this small.
pub(crate) fn clients_of(region: usize) -> MemberId {
    MemberId(1 + region as u64)
}

fn lane_of(message: &Message) -> u8 {
    match message.kind() {
        Ok(MessageType::MsgApp) => APPEND_LANE,
        _ => 0,
    }
}

/// Returns whether `message` is a forwarded proposal, with or without a term fence.
pub(crate) fn is_proposal(message: &Message) -> bool {
    message.kind() == Ok(MessageType::MsgProp)
        || Extension::of(message) == Some(Extension::Proposal)
}

impl Link {
    /// Recomputes the link's cut state, delay, loss and bandwidth from its active faults.
    fn apply_faults(&mut self, options: &NetworkOptions) {
        self.is_cut = false;
        self.delay_factor = 1;
        self.loss_ppm = 0;
        self.bandwidth = options.bandwidth;
        for (_, link_fault) in &self.faults {
            match *link_fault {
                LinkFault::Cut => self.is_cut = true,
                LinkFault::Slow(factor) => self.delay_factor = self.delay_factor.max(factor),
                LinkFault::Lossy(ppm) => self.loss_ppm = self.loss_ppm.max(ppm),
                LinkFault::Narrow(bytes) if self.bandwidth == 0 => self.bandwidth = bytes,
                LinkFault::Narrow(bytes) => self.bandwidth = self.bandwidth.min(bytes),
            }
        }
    }

    /// Reserves bandwidth for a message of `length` bytes and returns the time at which its
    /// transmission ends.
    fn transmit_end_ns(&mut self, now_ns: u64, length: u64, counts: &mut NetworkCounts) -> u64 {
        if self.bandwidth == 0 {
            return now_ns;
        }
        counts.queued += u64::from(self.busy_until_ns > now_ns);
        let duration_ns = (length * 1_000_000_000 / self.bandwidth).min(WAIT_NS_MAX);
        self.busy_until_ns = self.busy_until_ns.max(now_ns) + duration_ns;
        self.busy_until_ns
    }
}
