//! The state shared by all tasks of a madsim run. A run uses a single thread, so the state is
//! thread-local.
//!
//! The state includes the trace, the disks, the members' Raft logs, the client history and the
//! first violation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::boundary::Write;
use quorate_core::types::MemberId;
use quorate_net::rt::simulated::{End, Events, Observed};
use quorate_server::simulated::Director;
use quorate_sim::check::Violation;
use quorate_sim::disk::{DiskFaults, SimDisk};
use quorate_sim::random::{Purpose, Stream};
use quorate_sim::trace::Trace;
use quorate_sim_clients::member_log::MemberLog;
use quorate_sim_clients::recorder::HistoryRecorder;

pub use crate::compat::world::*;
use crate::machines;
use crate::options::Options;

/// The constants from `OPENED` to `NOTED` identify the kinds of event. A run keeps a running hash
/// of all its events, and hashes each event together with the constant for its kind.
const OPENED: u64 = 1;
const SENT: u64 = 2;
const RECEIVED: u64 = 3;
const CLOSED: u64 = 4;
const WRITTEN: u64 = 5;
const NOTED: u64 = 6;

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

/// The state shared by all tasks of a run.
pub struct World {
    /// The options of the run.
    pub options: Options,
    /// The seed of the run.
    pub seed: u64,
    /// The event trace of the run.
    pub trace: Trace,
    /// The recorder that all clients share. It holds the history of their requests and responses.
    pub witness: Arc<HistoryRecorder>,
    /// The disk of each member, by machine index.
    pub disks: Vec<SimDisk>,
    /// The Raft entries that each member has appended.
    pub logs: BTreeMap<MemberId, MemberLog>,
    /// Maps the (term, index) of each Raft entry to the simulated time, in nanoseconds, at which a
    /// member first appended that entry.
    pub first_written: BTreeMap<(u64, u64), u64>,
    /// The latency multiplier of each member's disk. The value is 1 unless a slow-disk fault is
    /// active.
    pub disk_factor: Vec<u32>,
    /// The number of times that each member's process has started.
    pub starts: Vec<u64>,
    /// The number of injected faults, by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// The simulated time until which each member's disk blocks all operations.
    stalled_until: Vec<Duration>,
    violation: Option<Violation>,
    start: Instant,
    pieces: Stream,
    work: Stream,
}

impl World {
    /// Creates the shared state for a run of `seed`, and stores it in a thread-local. Simulated
    /// time is measured from this call.
    pub fn begin(seed: u64, options: Options, verbose: bool) {
        let faults = DiskFaults {
            torn_ppm: options.torn_ppm,
            capacity_bytes: None,
        };
        let disks = (0..options.members)
            .map(|machine| SimDisk::new(Stream::new(seed, Purpose::Disk, machine as u64), faults))
            .collect();
        let urls = (0..options.members).map(machines::client_url);
        let witness = HistoryRecorder::new(seed, urls, options.call_timeout, |line| {
            note(|| line.to_owned());
        });
        let world = Self {
            seed,
            trace: Trace::new(verbose),
            witness: Arc::new(witness),
            disks,
            logs: BTreeMap::new(),
            first_written: BTreeMap::new(),
            disk_factor: vec![1; options.members],
            starts: vec![0; options.members],
            faults: BTreeMap::new(),
            stalled_until: vec![Duration::ZERO; options.members],
            violation: None,
            start: Instant::now(),
            pieces: Stream::new(seed, Purpose::Network, 0),
            work: Stream::new(seed, Purpose::DiskTiming, 0),
            options,
        };
        WORLD.set(Some(world));
    }

    /// Returns the simulated nanoseconds since the run started.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Blocks the WAL writer and the checkpoint writer of a member for `length`.
    pub(crate) fn stall_disk(&mut self, machine: usize, length: Duration) {
        self.stalled_until[machine] = self.start.elapsed() + length;
    }

    /// Returns the first property violation, if any.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }
}

/// Calls `work` with the `World` of the simulation that is running on this thread.
pub fn with<R>(work: impl FnOnce(&mut World) -> R) -> R {
    WORLD.with_borrow_mut(|world| work(world.as_mut().expect("`World::begin` was called")))
}

/// Adds a human-readable line to the trace.
pub fn note(line: impl FnOnce() -> String) {
    with(|world| {
        let line = line();
        let now = world.now_ns();
        world.trace.event(now, &[NOTED], line.as_bytes(), || &line);
    });
}

/// Records a property violation and stops the workload. Only the first violation is reported.
pub fn violated(violation: Violation) {
    note(|| format!("VIOLATED {violation}"));
    with(|world| {
        world.witness.stop();
        world.violation.get_or_insert(violation);
    });
}

/// The callbacks that the simulated network and the servers invoke. They record network events and
/// WAL writes in the [`World`]. They also choose the latency of disk operations, and how many bytes
/// each socket read or write transfers.
pub struct Hooks;

impl Events for Hooks {
    fn on(&mut self, event: Observed<'_>) {
        // Dropping a killed task's TCP stream calls this hook, possibly while `WORLD` is already
        // borrowed or is empty. Ignore the event in those cases.
        WORLD.with(|world| {
            let Ok(mut world) = world.try_borrow_mut() else {
                return;
            };
            if let Some(world) = &mut *world {
                world.on_network(event);
            }
        });
    }

    fn piece(&mut self, bytes: usize) -> usize {
        with(|world| {
            if world.options.pieces && world.pieces.chance(300_000) {
                world.pieces.between(1, bytes as u64) as usize
            } else {
                bytes
            }
        })
    }
}

impl Director for Hooks {
    fn work_time(&mut self, thread: &str) -> Duration {
        with(|world| {
            let machine = machines::current_machine();
            let factor = machine.map_or(1, |machine| world.disk_factor[machine]);
            let mean = world.options.sync * factor;
            let latency_ns = match thread {
                "log" if mean.is_zero() => 0,
                "log" => world.work.with_tail(mean.as_nanos() as u64),
                "checkpoints" => world.work.with_tail(20_000_000),
                _ => return Duration::ZERO,
            };
            let stalled_until = machine.map_or(Duration::ZERO, |it| world.stalled_until[it]);
            stalled_until.saturating_sub(world.start.elapsed()) + Duration::from_nanos(latency_ns)
        })
    }

    fn on_write(&mut self, member: MemberId, write: &Write) {
        with(|world| world.on_write(member, write));
    }
}

impl World {
    fn on_network(&mut self, event: Observed<'_>) {
        let (kind, bytes): (u64, &[u8]) = match event.end {
            End::Opened => (OPENED, &[]),
            End::Sent(bytes) => (SENT, bytes),
            End::Received(bytes) => (RECEIVED, bytes),
            End::Closed => (CLOSED, &[]),
        };
        let now = self.now_ns();
        let words = [kind, address(event.local), address(event.peer)];
        self.trace.event(now, &words, bytes, || {
            let verb = ["", "opened", "sent", "received", "closed"][kind as usize];
            let (local, peer) = (event.local, event.peer);
            format!("{local} {verb} {} bytes, peer {peer}", bytes.len())
        });
    }

    fn on_write(&mut self, member: MemberId, write: &Write) {
        let now = self.now_ns();
        let last = write.entries.last().map_or(0, |entry| entry.index);
        let words = [WRITTEN, member.0, write.number.0, last];
        self.trace.event(now, &words, &[], || {
            let (member, entries) = (member.0, write.entries.len());
            format!("member {member:x} appends {entries} entries up to {last}")
        });
        self.logs.entry(member).or_default().record_write(write);
        for entry in &write.entries {
            let position = (entry.term, entry.index);
            self.first_written.entry(position).or_insert(now);
        }
    }
}

fn address(address: SocketAddr) -> u64 {
    match address {
        SocketAddr::V4(v4) => u64::from(v4.ip().to_bits()) << 16 | u64::from(v4.port()),
        SocketAddr::V6(v6) => u64::from(v6.port()),
    }
}
