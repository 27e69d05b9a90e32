//! A model of Linux's TCP: a lost packet or a cut delays messages, and never drops or reorders one.
//!
//! It covers fast retransmits, lost acknowledgments, the retransmission timer with its backoff, and
//! the slow start that follows. Its congestion window only decides how a loss is detected, and
//! never limits the throughput, so it cannot predict a narrow link.

use std::collections::VecDeque;
use std::ops::Range;

use super::random::Stream;

const SECOND: u64 = 1_000_000_000;
/// The minimum that Linux adds to the round-trip time, rounded up to the next timer tick.
const RTO_MARGIN_NS: u64 = 204_000_000;
const RTO_MAX_NS: u64 = 120 * SECOND;
/// Linux aborts a connection whose data has been unacknowledged for this long (`tcp_retries2`).
pub(crate) const ABORT_NS: u64 = 925 * SECOND;
/// The first retransmissions of a SYN are a second apart (`tcp_syn_linear_timeouts`).
const LINEAR_SYNS: u32 = 4;
const SEGMENT_BYTES: u64 = 1448;
/// The send buffer of a connection that has never needed more. A full one blocks the writer.
const SEND_BUFFER_BYTES: u64 = 46_080;
/// The congestion window in segments, at first and after many losses.
const WINDOW_INITIAL: u32 = 10;
const WINDOW_MIN: u32 = 2;

/// Returns the delay before a lost SYN is sent again, after `earlier` ones were lost too.
pub(crate) fn syn_delay_ns(earlier: u32) -> u64 {
    SECOND << earlier.saturating_sub(LINEAR_SYNS)
}

/// Returns the most bytes per second that a connection carries with this round-trip time and loss,
/// by the formula of Mathis and others. The model does not apply this limit.
pub(crate) fn throughput_max(round_trip_ns: u64, loss_ppm: u32) -> u64 {
    let per_round_trip = SEGMENT_BYTES * 1000 / u64::from(loss_ppm).isqrt().max(1);
    per_round_trip * SECOND / round_trip_ns.max(1)
}

/// The current state of the route between two hosts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path {
    /// Whether the sender's packets are blocked, and whether those that return to it are.
    pub(crate) is_cut: bool,
    pub(crate) is_return_cut: bool,
    pub(crate) loss_ppm: u32,
    /// The shortest and the longest latency in one direction.
    pub(crate) one_way_ns: (u64, u64),
}

impl Path {
    /// Samples whether one packet arrives.
    pub(crate) fn passes(&self, random: &mut Stream) -> bool {
        !self.is_cut && self.escapes_loss(random)
    }

    /// Samples whether one packet in the opposite direction arrives.
    fn returns(&self, random: &mut Stream) -> bool {
        !self.is_return_cut && self.escapes_loss(random)
    }

    fn escapes_loss(&self, random: &mut Stream) -> bool {
        self.loss_ppm == 0 || !random.chance(self.loss_ppm)
    }

    /// Samples whether one packet and the response to it arrive.
    pub(crate) fn passes_both_ways(&self, random: &mut Stream) -> bool {
        self.passes(random) && self.returns(random)
    }

    pub(crate) fn latency_ns(&self, random: &mut Stream) -> u64 {
        random.between(self.one_way_ns.0, self.one_way_ns.1)
    }

    pub(crate) fn round_trip_ns(&self) -> u64 {
        self.one_way_ns.0 + self.one_way_ns.1
    }

    /// Returns the retransmission timeout after this many `timeouts` in a row.
    pub(crate) fn rto_ns(&self, timeouts: u32) -> u64 {
        ((self.round_trip_ns() + RTO_MARGIN_NS) << timeouts.min(10)).min(RTO_MAX_NS)
    }
}

/// One direction of a connection. The caller delivers each message that a method returns at its
/// arrival time, and calls [`Self::poll`] at [`Self::next_ns`].
#[derive(Debug)]
pub(crate) struct Pipe<T> {
    /// The messages from the first lost one on, each with its size.
    backlog: VecDeque<(T, u64)>,
    stall: Option<Stall>,
    window: Window,
    timer: Timer,
    last_arrival_ns: u64,
}

/// The sender's estimate of the retransmission timeout.
#[derive(Debug, Default)]
struct Timer {
    /// The timeout that suited the path at the previous send.
    previous_ns: Option<u64>,
    /// After a sudden rise in latency, the sender waits from a needless timeout until the first
    /// acknowledgment.
    pause_ns: Range<u64>,
    /// A lost acknowledgment looks like a long round trip, which raises the timeout for a while.
    raised_ns: u64,
}

/// The congestion window. It shrinks with each loss, and grows only as far as the sender needs.
#[derive(Clone, Copy, Debug)]
struct Window {
    segments: u32,
    /// The start of the current round trip, and the segments sent in it.
    round_ns: u64,
    sent: u32,
}

/// The sender waits for the acknowledgment of a segment.
#[derive(Clone, Copy, Debug)]
struct Stall {
    since_ns: u64,
    /// How often the retransmission timer has fired, and when it fires next.
    timeouts: u32,
    timeout_ns: u64,
    /// When the acknowledgment of a later segment reveals the loss.
    revealed_ns: Option<u64>,
    /// The later segments that the window still allows.
    spare: u32,
    /// Whether only the acknowledgment was lost.
    has_arrived: bool,
}

impl<T> Default for Pipe<T> {
    fn default() -> Self {
        Self {
            backlog: VecDeque::new(),
            stall: None,
            window: Window {
                segments: WINDOW_INITIAL,
                round_ns: 0,
                sent: 0,
            },
            timer: Timer::default(),
            last_arrival_ns: 0,
        }
    }
}

impl<T> Pipe<T> {
    /// Sends a message of this many `bytes`. Returns it with its arrival time, unless it must wait.
    pub(crate) fn send(
        &mut self,
        now_ns: u64,
        (message, bytes): (T, u64),
        path: &Path,
        random: &mut Stream,
    ) -> Option<(u64, T)> {
        self.window.on_send(now_ns, path);
        self.timer.on_send(now_ns, path);
        let mut stall = self.stall.unwrap_or_else(|| self.new_stall(now_ns, path));
        // Nothing is missing at the receiver, and the window allows this segment.
        let is_next = self.backlog.is_empty() && (self.stall.is_none() || stall.take_spare());
        if is_next {
            stall.has_arrived = path.passes(random);
            if stall.has_arrived {
                self.stall = (!path.returns(random)).then_some(stall);
                self.timer.raised_ns = self.timer.raised_ns * 7 / 8;
                let sent_ns = self.timer.departure_ns(now_ns);
                return Some((self.arrival_ns(sent_ns, path, random), message));
            }
        } else {
            stall.on_later_segment(now_ns, path, random);
        }
        self.stall = Some(stall);
        self.backlog.push_back((message, bytes));
        None
    }

    /// Returns the time of the next retransmission.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        let stall = self.stall?;
        Some(stall.revealed_ns.unwrap_or(u64::MAX).min(stall.timeout_ns))
    }

    /// Returns since when a segment has been unacknowledged.
    pub(crate) fn stalled_since_ns(&self) -> Option<u64> {
        self.stall.map(|it| it.since_ns)
    }

    /// Returns the messages that a full send buffer keeps in the sender's process.
    pub(crate) fn unwritten(&self) -> impl Iterator<Item = &T> {
        let mut offset = 0;
        let unwritten = self.backlog.iter().skip_while(move |(_, bytes)| {
            offset += bytes;
            offset - bytes < SEND_BUFFER_BYTES
        });
        unwritten.map(|(message, _)| message)
    }

    /// Retransmits if that is due. Returns the messages that get through, with their arrival times.
    pub(crate) fn poll(&mut self, now_ns: u64, path: &Path, random: &mut Stream) -> Vec<(u64, T)> {
        let mut arrivals = Vec::new();
        let is_due = self.next_ns().is_some_and(|it| it <= now_ns);
        let Some(mut stall) = self.stall.take_if(|_| is_due) else {
            return arrivals;
        };
        let has_timed_out = stall.timeout_ns <= now_ns;
        let (has_passed, is_duplicate) = (path.passes(random), stall.has_arrived);
        if has_passed && !std::mem::replace(&mut stall.has_arrived, true) {
            self.window.on_loss();
            self.deliver_segment(now_ns, path, random, &mut arrivals);
        }
        // After a timeout, nothing else leaves until this segment is acknowledged.
        if has_passed && (!has_timed_out || path.returns(random)) {
            if is_duplicate {
                self.timer.raised_ns = (now_ns - stall.since_ns) * 9 / 8;
            }
            let step_ns = u64::from(has_timed_out) * path.round_trip_ns();
            self.send_backlog((now_ns, step_ns), path, random, &mut arrivals);
            return arrivals;
        }
        (stall.revealed_ns, stall.spare) = (None, 0);
        if has_timed_out {
            stall.timeouts += 1;
            stall.timeout_ns = now_ns + self.timer.rto_ns(path, stall.timeouts);
        }
        self.stall = Some(stall);
        arrivals
    }

    /// Sends the waiting segments until one is lost. Their number doubles after each `step_ns`.
    fn send_backlog(
        &mut self,
        (now_ns, step_ns): (u64, u64),
        path: &Path,
        random: &mut Stream,
        arrivals: &mut Vec<(u64, T)>,
    ) {
        let mut segments: u64 = 1;
        while !self.backlog.is_empty() {
            segments += 1;
            let sent_ns = now_ns + step_ns * u64::from(segments.ilog2());
            if !path.passes(random) {
                let mut stall = self.new_stall(sent_ns, path);
                if self.segment_length() < self.backlog.len() {
                    stall.on_later_segment(sent_ns, path, random);
                }
                self.stall = Some(stall);
                return;
            }
            self.deliver_segment(sent_ns, path, random, arrivals);
        }
    }

    fn deliver_segment(
        &mut self,
        sent_ns: u64,
        path: &Path,
        random: &mut Stream,
        arrivals: &mut Vec<(u64, T)>,
    ) {
        let at_ns = self.arrival_ns(sent_ns, path, random);
        let segment = self.backlog.drain(..self.segment_length());
        arrivals.extend(segment.map(|(message, _)| (at_ns, message)));
    }

    fn new_stall(&self, now_ns: u64, path: &Path) -> Stall {
        Stall {
            since_ns: now_ns,
            timeouts: 0,
            timeout_ns: now_ns + self.timer.rto_ns(path, 0),
            revealed_ns: None,
            spare: self.window.segments - 1,
            has_arrived: false,
        }
    }

    /// Returns the number of waiting messages that start in the first segment.
    fn segment_length(&self) -> usize {
        let mut offset = 0;
        let starts_within = |(_, bytes): &&(T, u64)| {
            let start = offset;
            offset += bytes;
            start < SEGMENT_BYTES
        };
        self.backlog.iter().take_while(starts_within).count()
    }

    fn arrival_ns(&mut self, sent_ns: u64, path: &Path, random: &mut Stream) -> u64 {
        self.last_arrival_ns = (sent_ns + path.latency_ns(random)).max(self.last_arrival_ns + 1);
        self.last_arrival_ns
    }
}

impl Timer {
    fn on_send(&mut self, now_ns: u64, path: &Path) {
        let previous_ns = self.previous_ns.replace(path.rto_ns(0));
        if let Some(rto_ns) = previous_ns.filter(|it| *it < path.round_trip_ns()) {
            self.pause_ns = now_ns + rto_ns..now_ns + path.round_trip_ns();
        }
    }

    fn departure_ns(&self, now_ns: u64) -> u64 {
        match self.pause_ns.contains(&now_ns) {
            true => self.pause_ns.end,
            false => now_ns,
        }
    }

    fn rto_ns(&self, path: &Path, timeouts: u32) -> u64 {
        let raised_ns = (self.raised_ns << timeouts.min(10)).min(RTO_MAX_NS);
        path.rto_ns(timeouts).max(raised_ns)
    }
}

impl Window {
    fn on_send(&mut self, now_ns: u64, path: &Path) {
        if self.round_ns + path.round_trip_ns() <= now_ns {
            (self.round_ns, self.sent) = (now_ns, 0);
        }
        self.sent += 1;
        self.segments = self.segments.max(self.sent);
    }

    /// Shrinks the window as CUBIC does.
    fn on_loss(&mut self) {
        self.segments = (self.segments * 7 / 10).max(WINDOW_MIN);
    }
}

impl Stall {
    /// Returns whether the sender may send a new segment, which it does only until the first timeout.
    fn take_spare(&mut self) -> bool {
        let has_spare = self.spare > 0;
        self.spare -= u32::from(has_spare);
        has_spare
    }

    fn on_later_segment(&mut self, now_ns: u64, path: &Path, random: &mut Stream) {
        if self.revealed_ns.is_none() && self.take_spare() && path.passes_both_ways(random) {
            self.revealed_ns = Some(now_ns + path.round_trip_ns());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::random::Purpose;

    const MS: u64 = 1_000_000;

    /// Sends a message at each of `sends_ms`, and returns the arrival times in milliseconds.
    fn arrivals_ms(sends_ms: &[u64], cut_until_ms: u64, loss_ppm: u32) -> Vec<u64> {
        let (mut pipe, mut arrivals) = (Pipe::default(), Vec::new());
        let random = &mut Stream::new(1, Purpose::Network, 0);
        for now_ms in 0..100_000 {
            let path = Path {
                is_cut: now_ms < cut_until_ms,
                is_return_cut: false,
                loss_ppm,
                one_way_ns: (3 * MS, 3 * MS),
            };
            arrivals.extend(pipe.poll(now_ms * MS, &path, random));
            if sends_ms.binary_search(&now_ms).is_ok() {
                arrivals.extend(pipe.send(now_ms * MS, (now_ms, 100), &path, random));
            }
        }
        assert_eq!(Vec::from_iter(arrivals.iter().map(|it| it.1)), sends_ms);
        arrivals.iter().map(|it| it.0 / MS).collect()
    }

    #[test]
    fn a_cut_delays_messages_until_the_next_retransmission() {
        assert_eq!(arrivals_ms(&[0], 0, 0), [3]);
        assert_eq!(arrivals_ms(&[0], 100, 0), [213]);
        assert_eq!(arrivals_ms(&[0, 550], 500, 0), [633, 633]);
        assert_eq!(arrivals_ms(&[0], 3200, 0), [6513]);
    }

    #[test]
    fn a_later_message_reveals_a_loss_within_a_round_trip() {
        assert_eq!(arrivals_ms(&[0, 20], 10, 0), [29, 29]);
    }

    #[test]
    fn without_acknowledgments_only_the_first_messages_arrive() {
        let (mut pipe, random) = (Pipe::default(), &mut Stream::new(1, Purpose::Network, 0));
        let path = Path {
            is_cut: false,
            is_return_cut: true,
            loss_ppm: 0,
            one_way_ns: (MS, MS),
        };
        let sent = (0..200).filter_map(|it| pipe.send(it * MS, (it, 1000), &path, random));
        assert_eq!(sent.count(), 10);
        assert!(pipe.poll(SECOND, &path, random).is_empty());
        assert_eq!(pipe.unwritten().next(), Some(&(10 + 47)));
    }

    #[test]
    fn a_sudden_rise_in_latency_holds_messages_until_the_first_acknowledgment() {
        let (mut pipe, random) = (Pipe::default(), &mut Stream::new(1, Purpose::Network, 0));
        let sends = [(0, 1), (10, 250), (100, 250), (300, 250), (600, 250)];
        let arrivals = sends.map(|(now_ms, one_way_ms)| {
            let path = Path {
                is_cut: false,
                is_return_cut: false,
                loss_ppm: 0,
                one_way_ns: (one_way_ms * MS, one_way_ms * MS),
            };
            pipe.send(now_ms * MS, ((), 100), &path, random).unwrap().0 / MS
        });
        assert_eq!(arrivals, [1, 260, 350, 760, 850]);
    }

    #[test]
    fn a_lossy_path_delivers_every_message_in_order() {
        let sends = Vec::from_iter((0..1000).map(|it| it * 10));
        let arrivals = arrivals_ms(&sends, 0, 100_000);
        assert!(arrivals.is_sorted());
        assert!(sends.iter().zip(&arrivals).any(|(sent, at)| at - sent > 10));
    }
}
