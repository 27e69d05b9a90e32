//! The production base's links: the streams of the peer transport, on TCP.
//!
//! Each lane of a link is one stream. A lost packet or a short cut only delays its messages. After
//! a longer silence, the receiver closes the stream and dials again, and the messages that the old
//! stream still held are lost.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::decisions::timeouts::{self, IO_TIMEOUT, STREAM_HEARTBEAT};
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::Message;

use super::{APPEND_LANE, Delivery, Host, Network, Sent, lane_of};
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::tcp::{self, Path, Pipe};

const READ_TIMEOUT_NS: u64 = IO_TIMEOUT.as_nanos() as u64;
const HEARTBEAT_NS: u64 = STREAM_HEARTBEAT.as_nanos() as u64;

/// The sender, the receiver and the lane.
type StreamId = (MemberId, MemberId, u8);

/// The streams between all members.
#[derive(Debug)]
pub(super) struct Streams {
    streams: BTreeMap<StreamId, PeerStream>,
    dial_timeout_ns: u64,
    /// When [`Network::poll_streams`] must run next, and when the caller will run it.
    due_ns: u64,
    armed_ns: u64,
}

#[derive(Debug)]
struct PeerStream {
    random: Stream,
    state: State,
}

#[derive(Debug)]
enum State {
    Open {
        /// `None` is a heartbeat.
        pipe: Pipe<Option<Delivery>>,
        heartbeat_ns: u64,
        last_read_ns: u64,
    },
    /// The receiver dials the sender.
    Dialing {
        syn_ns: u64,
        /// The messages that the sender tries to POST meanwhile. `None` if it still writes them
        /// into the closed stream.
        posted: Option<VecDeque<Delivery>>,
    },
}

impl Network {
    /// Carries all later messages on streams, apart from snapshots.
    pub(crate) fn use_streams(&mut self, election: Duration) {
        self.streams = Some(Streams {
            streams: BTreeMap::new(),
            dial_timeout_ns: timeouts::peer_dial(election).as_nanos() as u64,
            due_ns: u64::MAX,
            armed_ns: u64::MAX,
        });
    }

    /// Returns the time at which the caller must call [`Self::poll_streams`], if that has changed.
    pub(crate) fn take_stream_timer(&mut self) -> Option<u64> {
        let streams = self.streams.as_mut().filter(|it| it.due_ns < it.armed_ns)?;
        streams.armed_ns = streams.due_ns;
        Some(streams.due_ns)
    }

    /// Runs the timers of all streams, and returns the messages that get through.
    pub(crate) fn poll_streams(&mut self, now_ns: u64) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        let Some(mut all) = self.streams.take_if(|it| it.armed_ns <= now_ns) else {
            return deliveries;
        };
        (all.due_ns, all.armed_ns) = (u64::MAX, u64::MAX);
        for (&(from, to, lane), stream) in &mut all.streams {
            let (path, hosts) = (self.path(from, to), (self.host(from), self.host(to)));
            stream.expire_posts(now_ns.saturating_sub(all.dial_timeout_ns));
            deliveries.extend(stream.poll(now_ns, lane, hosts, &path));
            all.due_ns = all.due_ns.min(stream.next_ns(now_ns));
        }
        self.streams = Some(all);
        deliveries
    }

    /// Returns whether the transport of `observer` counts `peer` as connected, or `None` if the
    /// network has no streams.
    pub(crate) fn is_connected(&self, observer: MemberId, peer: MemberId) -> Option<bool> {
        let mut streams = self.streams.as_ref()?.between(peer, observer).peekable();
        let exist = streams.peek().is_some();
        Some(exist && streams.all(|it| matches!(it.state, State::Open { .. })))
    }

    /// Returns the links between running members on which messages wait for a retransmission or
    /// for a new stream. That can outlast the fault that has caused it.
    pub(crate) fn interrupted_links(&self) -> Vec<(MemberId, MemberId)> {
        let streams = self.streams.iter().flat_map(|it| &it.streams);
        let interrupted = streams.filter(|(_, stream)| stream.is_interrupted());
        let links = interrupted.map(|((from, to, _), _)| (*from, *to));
        let is_running = |member: MemberId| self.host(member) == Host::Running;
        links
            .filter(|(from, to)| is_running(*from) && is_running(*to))
            .collect()
    }

    pub(crate) fn is_interrupted(&self, one: MemberId, other: MemberId) -> bool {
        let links = self.interrupted_links();
        links.contains(&(one, other)) || links.contains(&(other, one))
    }

    pub(super) fn send_on_stream(
        &mut self,
        now_ns: u64,
        (from, to): (MemberId, MemberId),
        message: &Message,
    ) -> Sent {
        let (seed, path, receiver) = (self.seed, self.path(from, to), self.host(to));
        let (link, counts) = self.link(from, to);
        counts.sent += 1;
        link.sent += 1;
        if receiver == Host::Exited && !path.is_cut && !path.is_return_cut {
            counts.refused += 1;
            return Sent {
                is_refused: true,
                ..Sent::default()
            };
        }
        counts.slowed += u64::from(link.delay_factor > 1);
        let delivery = Delivery {
            at_ns: now_ns,
            from,
            to,
            bytes: Bytes::from(message.encode_to_vec()),
            number: link.sent,
            sent_ns: now_ns,
            connection: link.connection,
            lane: None,
        };
        let all = self.streams.as_mut().expect("the network has streams");
        // An idle stream can time out too, which disconnects the peer.
        for id in [(from, to, 0), (from, to, APPEND_LANE)] {
            let stream = all.streams.entry(id);
            stream.or_insert_with(|| PeerStream::new(seed, id, now_ns));
        }
        let stream = all.streams.get_mut(&(from, to, lane_of(message)));
        let stream = stream.expect("both lanes have a stream");
        let first = stream.send(now_ns, delivery, &path);
        all.due_ns = all.due_ns.min(stream.next_ns(now_ns));
        self.counts.held += u64::from(first.is_none());
        Sent {
            first,
            ..Sent::default()
        }
    }
}

impl Streams {
    /// Closes the streams in both directions between the members that `is_hit` accepts. Both ends
    /// learn of it, and dial again at once.
    pub(super) fn reset(&mut self, is_hit: impl Fn(MemberId, MemberId) -> bool) {
        for (_, stream) in self.streams.iter_mut().filter(|(id, _)| is_hit(id.0, id.1)) {
            stream.state = State::Dialing {
                syn_ns: 0,
                posted: Some(VecDeque::new()),
            };
        }
        self.due_ns = 0;
    }

    /// Lets a process that has just resumed accept the dials that have waited for it.
    pub(super) fn on_resumed(&mut self, member: MemberId) {
        for ((from, to, _), stream) in &mut self.streams {
            if let State::Dialing { syn_ns, .. } = &mut stream.state
                && [*from, *to].contains(&member)
            {
                *syn_ns = 0;
            }
        }
        self.due_ns = 0;
    }

    fn between(&self, from: MemberId, to: MemberId) -> impl Iterator<Item = &PeerStream> {
        let lanes = self.streams.range((from, to, 0)..=(from, to, APPEND_LANE));
        lanes.map(|(_, stream)| stream)
    }
}

impl PeerStream {
    fn new(seed: u64, (from, to, lane): StreamId, now_ns: u64) -> Self {
        let number = from.0.rotate_left(16 + u32::from(lane)) ^ to.0;
        Self {
            random: Stream::new(seed, Purpose::Network, number),
            state: State::open(now_ns),
        }
    }

    fn send(&mut self, now_ns: u64, delivery: Delivery, path: &Path) -> Option<Delivery> {
        match &mut self.state {
            State::Open { .. } => self.write(now_ns, Some(delivery), path),
            State::Dialing { posted, .. } => {
                posted.as_mut()?.push_back(delivery);
                None
            }
        }
    }

    /// Writes a message or a heartbeat into an open stream.
    fn write(&mut self, now_ns: u64, message: Option<Delivery>, path: &Path) -> Option<Delivery> {
        let State::Open { pipe, .. } = &mut self.state else {
            unreachable!("the stream is open");
        };
        let bytes = message.as_ref().map_or(1, |it| it.bytes.len() as u64);
        let arrival = pipe.send(now_ns, (message, bytes), path, &mut self.random)?;
        self.read(arrival)
    }

    fn read(&mut self, (at_ns, message): (u64, Option<Delivery>)) -> Option<Delivery> {
        if let State::Open { last_read_ns, .. } = &mut self.state {
            *last_read_ns = at_ns;
        }
        message.map(|it| Delivery { at_ns, ..it })
    }

    /// Gives up the POSTs that could not connect since `before_ns`.
    fn expire_posts(&mut self, before_ns: u64) {
        if let State::Dialing {
            posted: Some(posted),
            ..
        } = &mut self.state
        {
            posted.retain(|it| it.sent_ns >= before_ns);
        }
    }

    fn poll(
        &mut self,
        now_ns: u64,
        lane: u8,
        (sender, receiver): (Host, Host),
        path: &Path,
    ) -> Vec<Delivery> {
        match &mut self.state {
            State::Open { last_read_ns, .. }
                if receiver == Host::Running && *last_read_ns + READ_TIMEOUT_NS <= now_ns =>
            {
                // The sender has given up on its own inbound stream by now, and with it on this
                // one, unless this one carries appends.
                let posted = (lane != APPEND_LANE).then(VecDeque::new);
                let syn_ns = now_ns;
                self.state = State::Dialing { syn_ns, posted };
                self.poll(now_ns, lane, (sender, receiver), path)
            }
            State::Open {
                pipe, heartbeat_ns, ..
            } => {
                let arrivals = pipe.poll(now_ns, path, &mut self.random);
                let is_heartbeat_due = *heartbeat_ns <= now_ns;
                if is_heartbeat_due {
                    *heartbeat_ns = now_ns + HEARTBEAT_NS;
                }
                let deliveries = arrivals.into_iter().filter_map(|it| self.read(it));
                let deliveries = deliveries.collect();
                if is_heartbeat_due && sender == Host::Running {
                    self.write(now_ns, None, path);
                }
                deliveries
            }
            State::Dialing { syn_ns, .. } if now_ns < *syn_ns => Vec::new(),
            State::Dialing { syn_ns, posted } => {
                let are_running = (sender, receiver) == (Host::Running, Host::Running);
                if !are_running || !path.passes_both_ways(&mut self.random) {
                    // A dial that times out is repeated at once, so the SYNs never back off.
                    *syn_ns = now_ns + tcp::syn_delay_ns(0);
                    return Vec::new();
                }
                let (posted, open_ns) = (posted.take(), now_ns + path.round_trip_ns());
                self.state = State::open(open_ns);
                let posted = posted.into_iter().flatten();
                Vec::from_iter(posted.filter_map(|it| self.write(open_ns, Some(it), path)))
            }
        }
    }

    fn next_ns(&self, now_ns: u64) -> u64 {
        match &self.state {
            State::Open {
                pipe,
                heartbeat_ns,
                last_read_ns,
            } => {
                // A receiver that is not running notices no timeout.
                let timeout_ns = Some(last_read_ns + READ_TIMEOUT_NS).filter(|it| *it > now_ns);
                let others = pipe.next_ns().into_iter().chain(timeout_ns);
                others.fold(*heartbeat_ns, u64::min)
            }
            State::Dialing { syn_ns, .. } => *syn_ns,
        }
    }

    fn is_interrupted(&self) -> bool {
        match &self.state {
            State::Open { pipe, .. } => pipe.stalled_since_ns().is_some(),
            State::Dialing { .. } => true,
        }
    }
}

impl State {
    fn open(now_ns: u64) -> Self {
        Self::Open {
            pipe: Pipe::default(),
            heartbeat_ns: now_ns + HEARTBEAT_NS,
            last_read_ns: now_ns,
        }
    }
}
