//! A user-space Ethernet switch that injects network faults.
//!
//! Each host's network interface is a TAP device that this process reads and writes. As in the
//! simulated network, each directed link can drop, delay, duplicate and reorder frames, or be
//! blocked entirely. A delayed frame waits in a queue that is ordered by arrival time. No firewall
//! or traffic control (`tc`) support is needed in the kernel.
//!
//! ARP frames always pass. Connections to a partitioned host therefore time out, as they would
//! behind a router, instead of failing with "host unreachable".

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_sim::runtime::random::{Purpose, Stream};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::filter::{ActiveFilter, Filter, Verdict};
use super::tap::Tap;
use super::{CLIENT_HOST, FIRST_REGION_HOST};

/// The receive buffer size, which fits one Ethernet frame including its header.
const FRAME_BYTES_MAX: usize = 1600;
/// The EtherType of ARP frames.
const ARP: [u8; 2] = [0x08, 0x06];
const IPV4: [u8; 2] = [0x08, 0x00];
/// The offsets of the last octets of the IPv4 addresses in a frame.
const SOURCE_OCTET: usize = 29;
const DESTINATION_OCTET: usize = 33;

/// The configuration of one directed link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Link {
    /// Whether all IP traffic is dropped.
    pub(crate) is_blocked: bool,
    /// Any quality makes the switch queue the link's frames. `None` forwards them immediately.
    pub(crate) quality: Option<LinkQuality>,
    pub(crate) filter: Option<Filter>,
}

/// The latency, loss and bandwidth of one directed link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkQuality {
    /// The typical one-way latency. Individual frames take up to 16 times as long.
    pub delay: Duration,
    /// A constant latency, in addition to `delay`.
    pub fixed_delay: Duration,
    /// The probability that a frame is dropped, in parts per million.
    pub loss_ppm: u32,
    /// The probability that a frame is duplicated, in parts per million.
    pub repeat_ppm: u32,
    /// The probability that a frame may overtake earlier frames, in parts per million.
    pub overtake_ppm: u32,
    /// The bandwidth limit, or 0 for no limit.
    pub bytes_per_second: u64,
    /// The maximum number of frames in flight, or 0 for no limit. Further frames are dropped.
    pub queue_max: u32,
}

/// Forwards Ethernet frames between hosts. A host is identified by the last octet of its IP
/// address.
pub(super) struct Switch {
    links: Mutex<Links>,
    /// Wakes the task that delivers delayed frames, when a newly queued frame is due before all
    /// others.
    wake: Notify,
}

struct Links {
    taps: BTreeMap<u8, Arc<Tap>>,
    blocked: BTreeSet<(u8, u8)>,
    /// The quality of each `(from, to)` link. A link without an entry forwards frames immediately.
    qualities: BTreeMap<(u8, u8), LinkQuality>,
    /// The bounds of a uniform latency, which adds to that of the link's quality.
    delay_ranges: BTreeMap<(u8, u8), (Duration, Duration)>,
    filters: BTreeMap<(u8, u8), ActiveFilter>,
    queues: BTreeMap<(u8, u8), LinkQueue>,
    delayed: BinaryHeap<Reverse<DelayedFrame>>,
    /// The number of frames delayed so far. It serves as a sequence number that breaks ties between
    /// frames with equal arrival times.
    sequence: u64,
    rng: Stream,
}

/// The transmission state of one link.
#[derive(Clone, Copy, Debug)]
struct LinkQueue {
    /// The time at which the link finishes transmitting its queued frames, given its bandwidth.
    transmitted_at: Instant,
    /// The arrival time of the latest frame that was sent in order. The next frame does not arrive
    /// before this time, unless it is randomly chosen to be reordered.
    last_arrival: Instant,
    in_flight: u32,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DelayedFrame {
    at: Instant,
    sequence: u64,
    link: (u8, u8),
    frame: Vec<u8>,
}

impl Switch {
    /// Creates a switch without hosts, and spawns its delivery task on `runtime`.
    pub(super) fn start(runtime: &Handle) -> Arc<Self> {
        let switch = Arc::new(Self {
            links: Mutex::new(Links::new(0)),
            wake: Notify::new(),
        });
        runtime.spawn(deliver_delayed_frames(Arc::clone(&switch)));
        switch
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.links
            .lock()
            .expect("no task panics while holding the lock")
    }

    /// Attaches a host's TAP device and starts forwarding its frames.
    pub(super) fn add(self: &Arc<Self>, runtime: &Handle, host: u8, tap: Tap) {
        let tap = Arc::new(tap);
        self.links().taps.insert(host, Arc::clone(&tap));
        runtime.spawn(forward_frames(Arc::clone(self), host, tap));
    }

    /// Seeds the random frame loss, duplication and delay.
    pub(super) fn set_seed(&self, seed: u64) {
        self.links().rng = Stream::new(seed, Purpose::Network, 0);
    }

    pub(super) fn set_link(&self, from: u8, to: u8, link: Link) {
        let (mut links, key) = (self.links(), (from, to));
        match link.is_blocked {
            true => links.blocked.insert(key),
            false => links.blocked.remove(&key),
        };
        match link.quality {
            Some(quality) => links.qualities.insert(key, quality),
            None => links.qualities.remove(&key),
        };
        // An unchanged filter keeps the connections that it has seen.
        let unchanged = links.filters.remove(&key);
        let unchanged = unchanged.filter(|it| Some(it.filter) == link.filter);
        if let Some(filter) = unchanged.or(link.filter.map(ActiveFilter::new)) {
            links.filters.insert(key, filter);
        }
    }

    /// Delays each frame by a time within `range`, with sub-millisecond precision.
    pub(super) fn set_delay_range(&self, from: u8, to: u8, range: (Duration, Duration)) {
        self.links().delay_ranges.insert((from, to), range);
    }
}

/// Forwards the frames that a host sends, until reading its TAP device fails.
async fn forward_frames(switch: Arc<Switch>, host: u8, tap: Arc<Tap>) {
    let mut buffer = vec![0; FRAME_BYTES_MAX];
    while let Ok(length) = tap.recv(&mut buffer).await {
        let frame = &buffer[..length];
        // Find the TAP devices that must receive the frame immediately. The writes to these devices
        // are asynchronous, so they run after the lock from `links()` is released.
        let forwarding = switch.links().on_frame(host, frame, Instant::now());
        for tap in forwarding.taps {
            let _ = tap.send(frame).await;
        }
        if let Some(reply) = forwarding.reply {
            let _ = tap.send(&reply).await;
        }
        if forwarding.is_earliest {
            switch.wake.notify_one();
        }
    }
}

/// Delivers each delayed frame at its arrival time.
async fn deliver_delayed_frames(switch: Arc<Switch>) {
    loop {
        let due = switch.links().take_due(Instant::now());
        for (tap, frame) in due.frames {
            let _ = tap.send(&frame).await;
        }
        let woken = switch.wake.notified();
        match due.next {
            Some(at) if due.is_precise => tokio::select! {
                () = woken => (),
                () = sleep_precisely(at) => (),
            },
            Some(at) => drop(tokio::time::timeout_at(at, woken).await),
            None => woken.await,
        }
    }
}

/// Tokio's timers fire up to 2 ms late, which would double a latency of 2 ms.
async fn sleep_precisely(at: Instant) {
    let early = at - Duration::from_millis(2);
    if Instant::now() < early {
        tokio::time::sleep_until(early).await;
    }
    let sleep = move || std::thread::sleep(at.saturating_duration_since(Instant::now()));
    let _ = tokio::task::spawn_blocking(sleep).await;
}

/// The actions to take after routing one frame.
#[derive(Default)]
struct Forwarding {
    /// The TAP devices that receive the frame immediately.
    taps: Vec<Arc<Tap>>,
    /// A frame that a filter returns to the sender.
    reply: Option<Vec<u8>>,
    /// Whether the frame was delayed and is due before all other delayed frames. If so, the caller
    /// must wake the task that delivers delayed frames.
    is_earliest: bool,
}

/// The delayed frames whose arrival time has passed, each with its destination.
#[derive(Default)]
struct DueFrames {
    frames: Vec<(Arc<Tap>, Vec<u8>)>,
    /// The arrival time of the next delayed frame, if any.
    next: Option<Instant>,
    /// Whether that frame's link has a delay range.
    is_precise: bool,
}

impl Links {
    fn new(seed: u64) -> Self {
        Self {
            taps: BTreeMap::new(),
            blocked: BTreeSet::new(),
            qualities: BTreeMap::new(),
            delay_ranges: BTreeMap::new(),
            filters: BTreeMap::new(),
            queues: BTreeMap::new(),
            delayed: BinaryHeap::new(),
            sequence: 0,
            rng: Stream::new(seed, Purpose::Network, 0),
        }
    }

    fn on_frame(&mut self, from: u8, frame: &[u8], now: Instant) -> Forwarding {
        let mut forwarding = Forwarding::default();
        let (Some(to), Some(ether_type)) = (frame.get(..6), frame.get(12..14)) else {
            return forwarding;
        };
        if ether_type != ARP && ether_type != IPV4 {
            return forwarding;
        }
        let hosts = match to[0] & 1 == 1 {
            true => self.taps.keys().copied().filter(|it| *it != from).collect(),
            false if to == super::mac_address(to[5]) && to[5] != from => vec![to[5]],
            false => Vec::new(),
        };
        for host in hosts {
            let is_arp = ether_type == ARP;
            // All clients share one device, so only the IP address tells their regions apart.
            let end = |host: u8, offset: usize| match frame.get(offset) {
                Some(octet) if host == CLIENT_HOST && !is_arp => *octet,
                _ => host,
            };
            let link = (end(from, SOURCE_OCTET), end(host, DESTINATION_OCTET));
            if !is_arp && self.blocked.contains(&link) {
                continue;
            }
            let filter = self.filters.get_mut(&link).filter(|_| !is_arp);
            if let Some(Verdict::Drop { reply }) = filter.map(|it| it.apply(frame)) {
                forwarding.reply = reply;
                continue;
            }
            let only_delayed = self.delay_ranges.get(&link).map(|_| LinkQuality::default());
            let quality = self.qualities.get(&link).copied().or(only_delayed);
            let Some(quality) = quality.filter(|_| !is_arp) else {
                forwarding.taps.extend(self.taps.get(&host).cloned());
                continue;
            };
            for at in self.arrivals(link, quality, frame.len(), now) {
                let is_earliest = self.delayed.peek().is_none_or(|Reverse(next)| at < next.at);
                forwarding.is_earliest |= is_earliest;
                self.sequence += 1;
                self.delayed.push(Reverse(DelayedFrame {
                    at,
                    sequence: self.sequence,
                    link,
                    frame: frame.to_vec(),
                }));
            }
        }
        forwarding
    }

    /// Returns the arrival times of a frame: none if it is dropped, and two if it is duplicated.
    fn arrivals(
        &mut self,
        link: (u8, u8),
        quality: LinkQuality,
        bytes: usize,
        now: Instant,
    ) -> Vec<Instant> {
        let queue = self.queues.entry(link).or_insert(LinkQueue {
            transmitted_at: now,
            last_arrival: now,
            in_flight: 0,
        });
        let is_full = quality.queue_max > 0 && queue.in_flight >= quality.queue_max;
        if is_full || self.rng.chance(quality.loss_ppm) {
            return Vec::new();
        }
        queue.transmitted_at = queue.transmitted_at.max(now);
        if let Some(ns) = (bytes as u64 * 1_000_000_000).checked_div(quality.bytes_per_second) {
            queue.transmitted_at += Duration::from_nanos(ns);
        }
        let mut fixed_delay = quality.fixed_delay;
        if let Some(&(min, max)) = self.delay_ranges.get(&link) {
            let jitter_ns = self.rng.between(0, (max - min).as_nanos() as u64);
            fixed_delay += min + Duration::from_nanos(jitter_ns);
        }
        let mut arrivals = Vec::new();
        for _ in 0..1 + u32::from(self.rng.chance(quality.repeat_ppm)) {
            let delay = match quality.delay.as_nanos() as u64 {
                0 => 0,
                mean => self.rng.with_tail(mean),
            };
            let mut at = queue.transmitted_at + fixed_delay + Duration::from_nanos(delay);
            if !self.rng.chance(quality.overtake_ppm) {
                at = at.max(queue.last_arrival);
                queue.last_arrival = at;
            }
            queue.in_flight += 1;
            arrivals.push(at);
        }
        arrivals
    }

    fn take_due(&mut self, now: Instant) -> DueFrames {
        let mut due = DueFrames::default();
        while let Some(Reverse(next)) = self.delayed.peek() {
            if next.at > now {
                due.next = Some(next.at);
                due.is_precise = self.delay_ranges.contains_key(&next.link);
                break;
            }
            let Some(Reverse(DelayedFrame { link, frame, .. })) = self.delayed.pop() else {
                break;
            };
            if let Some(queue) = self.queues.get_mut(&link) {
                queue.in_flight -= 1;
            }
            // Blocking a link also drops the frames that are in flight on it.
            let host = match link.1 {
                FIRST_REGION_HOST.. => CLIENT_HOST,
                host => host,
            };
            if let Some(tap) = self
                .taps
                .get(&host)
                .filter(|_| !self.blocked.contains(&link))
            {
                due.frames.push((Arc::clone(tap), frame));
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 1,000 frames of 100 bytes at the same instant, and returns the latency of each
    /// delivery.
    fn arrivals(quality: LinkQuality) -> Vec<Duration> {
        let now = Instant::now();
        let mut links = Links::new(1);
        let all = (0..1000).flat_map(|_| links.arrivals((1, 2), quality, 100, now));
        all.map(|at| at - now).collect()
    }

    #[tokio::test]
    async fn fixed_delay_is_exact_and_adds_to_the_range_of_its_link() {
        let (now, delay, mut links) = (Instant::now(), Duration::from_millis(150), Links::new(1));
        links.delay_ranges.insert((1, 2), (delay, delay));
        let quality = LinkQuality {
            fixed_delay: delay,
            ..LinkQuality::default()
        };
        let mut arrivals = |link| links.arrivals(link, quality, 100, now);
        assert_eq!(arrivals((1, 2)), [now + 2 * delay]);
        assert_eq!(arrivals((2, 1)), [now + delay]);
    }

    #[tokio::test]
    async fn link_applies_its_configured_quality() {
        let delay = Duration::from_millis(10);
        let plain = arrivals(LinkQuality {
            delay,
            ..LinkQuality::default()
        });
        assert_eq!(plain.len(), 1000);
        assert!(plain.is_sorted() && plain[999] <= 16 * delay);
        let lossy = arrivals(LinkQuality {
            loss_ppm: 300_000,
            ..LinkQuality::default()
        });
        assert!((600..800).contains(&lossy.len()), "{}", lossy.len());
        let twice = arrivals(LinkQuality {
            repeat_ppm: 300_000,
            ..LinkQuality::default()
        });
        assert!((1200..1400).contains(&twice.len()), "{}", twice.len());
        let overtaken = arrivals(LinkQuality {
            delay,
            overtake_ppm: 500_000,
            ..LinkQuality::default()
        });
        assert!(!overtaken.is_sorted());
        let narrow = arrivals(LinkQuality {
            bytes_per_second: 100_000,
            ..LinkQuality::default()
        });
        assert_eq!(narrow[999], Duration::from_secs(1));
        let short = arrivals(LinkQuality {
            queue_max: 8,
            ..LinkQuality::default()
        });
        assert_eq!(short.len(), 8);
    }
}
