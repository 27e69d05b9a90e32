//! The callbacks of the simulated network and the servers. They record events in the [`World`], and
//! choose latencies, batch sizes and failures.

use std::collections::btree_map::Entry;
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::machine::node::{LogContents, Status};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, Output, Write};
use quorate_net::rt::simulated::{End, Events, Observed};
use quorate_proto::etcdserverpb::AlarmType;
use quorate_server::simulated::{Director, ThreadBody, UsageProbe};
use quorate_sim::engine::check::client::{Condition, Scope};

use crate::machines::{current_machine, member_at};
use crate::member::Role;
use crate::requests::Submission;
use crate::timeline::Location;
use crate::world::{self, CATCH_UP, Hooks, World};
use crate::{durability, leaks, threads, windows};

/// The kinds of event in the trace.
const OPENED: u64 = 1;
const SENT: u64 = 2;
const RECEIVED: u64 = 3;
const CLOSED: u64 = 4;
const WRITTEN: u64 = 5;

/// A doomed transfer pauses this long, so that the fault injector gets to it in time.
const INTERRUPTION_DELAY: Duration = Duration::from_millis(30);
/// Data for a closed port waits this long, so that the fault injector resets its connection first.
const CLOSED_PORT_DELAY: Duration = Duration::from_millis(200);

impl Events for Hooks {
    fn on(&mut self, event: Observed<'_>) {
        world::try_with(|world| on_network(world, event));
    }

    fn piece(&mut self, bytes: usize) -> usize {
        world::with(|world| {
            if world.options.pieces && world.network.chance(300_000) {
                world.network.between(1, bytes as u64) as usize
            } else {
                bytes
            }
        })
    }

    fn delay(&mut self, from: SocketAddr, to: SocketAddr, bytes: usize) -> Duration {
        let (Some(sender), Some(receiver)) = (member_at(from.ip()), member_at(to.ip())) else {
            return Duration::ZERO;
        };
        world::with(|world| {
            if world.is_closed(to) {
                return CLOSED_PORT_DELAY;
            }
            let mut delay = Duration::ZERO;
            if world.features.distant_member == Some(receiver) {
                // Later data waits too, so a fixed delay would add up and throttle the link.
                // Instead, the link holds its data during the first half of each period.
                let period_ns = world.options.heartbeat.as_nanos() as u64 / 3;
                let left_ns = (period_ns / 2).saturating_sub(world.now_ns() % period_ns);
                delay += Duration::from_nanos(left_ns);
            }
            if let Some(left) = world.doomed_transfers.get_mut(&(from, to)) {
                *left = left.saturating_sub(bytes);
                delay += INTERRUPTION_DELAY * u32::from(*left == 0);
            }
            for link in [
                world.features.link,
                world.members[sender].link,
                world.members[receiver].link,
            ] {
                delay += link.transmission_time(bytes);
                // TCP retransmits a lost packet after a few round trips, and later data waits.
                if link.loss_ppm > 0 && world.network.chance(link.loss_ppm) {
                    let mean_ns = 4 * world.options.delay.1.as_nanos() as u64;
                    delay += Duration::from_nanos(world.network.with_tail(mean_ns));
                }
            }
            delay
        })
    }
}

impl Director for Hooks {
    fn work_time(&mut self, _: &str) -> Duration {
        world::with(
            |world| match world.work.chance(world.features.preemption_ppm) {
                true => Duration::from_millis(world.work.between(1, 3)),
                false => Duration::ZERO,
            },
        )
    }

    fn thread(&mut self, body: ThreadBody) -> ThreadBody {
        Box::pin(threads::run(body))
    }

    fn on_write(&mut self, member: MemberId, write: &Write) {
        world::with(|world| {
            let last = write.entries.last().map_or(0, |entry| entry.index);
            let words = [WRITTEN, member.0, write.number.0, last];
            trace_io(world, &words, &[], || {
                let (member, entries) = (member.0, write.entries.len());
                format!("member {member:x} appends {entries} entries up to {last}")
            });
        });
    }

    fn on_start(&mut self, usage: UsageProbe) {
        world::with(|world| world.usage.insert(machine(), usage));
    }

    fn on_readiness(&mut self, is_ready: bool) {
        let machine = machine();
        world::with(|world| world.members[machine].ready_since = is_ready.then(|| world.now()));
        if is_ready {
            world::note_on(machine, "is ready for clients");
            world::with(|world| {
                let caught_up = world.now() + CATCH_UP;
                let member = &mut world.members[machine];
                // Requests and their cancellations have been waiting in the listener's backlog.
                member.responsive_since = member.responsive_since.max(caught_up);
            });
            leaks::record_initial_tasks(machine);
            // A lone member can be ready before its other threads have spawned their tasks.
            if world::with(|it| it.machines_with(Role::Voter).len()) == 1 {
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    leaks::record_initial_tasks(machine);
                });
            }
            let has_quorum = world::with(|it| has_seen_quorum(it, machine));
            world::expect("member.ready", has_quorum, || {
                format!("m{machine} became ready, but has committed no new entry since it started")
            });
        }
    }

    fn memory_limit(&mut self, pinned_bytes: u64) -> Option<u64> {
        world::with(|world| Some(world.members[machine()].memory_limit(pinned_bytes)))
    }

    fn on_recovery(&mut self, member: MemberId, log: &LogContents) {
        let machine = machine();
        let result = world::with(|world| {
            world
                .logs
                .entry(member)
                .or_default()
                .record_recovery(&log.entries);
            // A sole voter can lose a term that no peer has seen, and reuses it for other entries.
            let peers = world.members.iter().filter_map(|it| it.status.as_ref());
            let terms = peers.filter(|it| it.0 != member).map(|it| it.1.term.0);
            let known = terms.fold(log.hard_state.term, u64::max);
            world.first_written.retain(|(term, _), _| *term <= known);
            world.members[machine].promises.check(log)
        });
        world::check(
            "durable.recovered",
            result.map_err(|it| format!("m{machine} restarted, and {it}")),
        );
    }

    fn on_input(&mut self, input: &Input) {
        let machine = machine();
        let occasion = world::with(|world| {
            let member = &mut world.members[machine];
            match *input {
                Input::Request { ref request, .. } => {
                    world.requests.on_request(machine, world.now(), request);
                    None
                }
                Input::Written(number) => member.promises.on_written(number),
                Input::Checkpointed { index, done: true } => {
                    member.promises.checkpoint = index.0;
                    member.checkpoints += 1;
                    member.failed_checkpoints = 0;
                    world.on_event("checkpoint.written", machine);
                    Some("checkpoint")
                }
                Input::SnapshotSent { done: false, .. } => {
                    world.on_event("snapshot.failed", machine);
                    None
                }
                _ => None,
            }
        });
        if let Some(occasion) = occasion {
            durability::rehearse_sometimes(machine, occasion);
        }
    }

    fn on_step(&mut self, id: MemberId, status: Status, outputs: &[Output]) {
        let machine = machine();
        if status
            .alarms
            .iter()
            .any(|it| it.alarm() == AlarmType::Corrupt)
        {
            let detail =
                format!("m{machine} has a CORRUPT alarm, but no fault has altered any data");
            world::check("corruption.no-false-alarm", Err(detail));
        }
        world::with(|world| {
            let committed = (status.leader == Some(id)).then_some(status.committed.0);
            on_status(world, machine, id, status);
            for output in outputs {
                match output {
                    Output::Write(write) => on_write_request(world, machine, id, write),
                    Output::Send { to, message } if !message.entries.is_empty() => {
                        if let Some(follower) = world.machine_of(to.0) {
                            windows::on_send(world, follower, message);
                        }
                        world.requests.on_send(submission(world, machine), message);
                    }
                    Output::Checkpoint(_) => world.on_event("checkpoint.started", machine),
                    _ => {}
                }
            }
            if let Some((log, committed)) = world.logs.get(&id).zip(committed) {
                let before = world.storage.auth_revision();
                world.storage.follow(log, committed, world.now());
                if world.storage.auth_revision() != before {
                    world.auth_changes.push(world.now());
                    world.hold(Condition::OutdatedToken, Scope::Cluster, Duration::ZERO);
                }
            }
        });
    }

    fn backup_request(&mut self) -> (Duration, bool) {
        world::with(|world| {
            let fails = world
                .work
                .chance(world.features.backup_failure_ppm.unwrap_or(0));
            if fails {
                world.count_fault("failed-backup-request");
            }
            (
                Duration::from_nanos(world.work.with_tail(10_000_000)),
                fails,
            )
        })
    }
}

fn machine() -> usize {
    current_machine().expect("only members call this hook")
}

fn submission(world: &World, machine: usize) -> Submission {
    Submission {
        machine,
        at: world.now(),
        responsive_since: world.members[machine].responsive_since,
    }
}

/// Returns whether the member has committed an entry that is newer than its process.
fn has_seen_quorum(world: &World, machine: usize) -> bool {
    let member = &world.members[machine];
    let committed = member.running().map_or(0, |it| it.committed.0);
    world.first_written.iter().any(|((_, index), at_ns)| {
        *index <= committed && Duration::from_nanos(*at_ns) >= member.started_at
    })
}

fn on_leader(world: &mut World, machine: usize, id: MemberId, status: &Status) {
    let before = world.members[machine].running().map(|it| it.leader);
    if before == Some(status.leader) {
        return;
    }
    world.members[machine].leaderless_since = status.leader.is_none().then(|| world.now());
    let role = match status.leader {
        None => "has no leader".to_owned(),
        Some(leader) if leader == id => "is leader".to_owned(),
        Some(leader) => match world.machine_of(leader.0) {
            Some(machine) => format!("follows m{machine}"),
            None => format!("follows member {:x}", leader.0),
        },
    };
    let (term, applied) = (status.term.0, status.applied.0);
    let description = format!("{role} in term {term}, applied index {applied}");
    world.note(Location::Member(machine), description);
}

fn on_status(world: &mut World, machine: usize, id: MemberId, status: Status) {
    on_leader(world, machine, id, &status);
    let member = &world.members[machine];
    if member.leads() && status.leader != Some(id) {
        world.disturbances.notify_waiters();
    } else if member.is_legacy && !member.leads() && status.leader == Some(id) {
        *world.faults.entry("legacy-leader").or_default() += 1;
    }
    let is_resized = member
        .running()
        .is_some_and(|it| it.members.len() != status.members.len());
    if is_resized && member.leads() {
        world.on_event("members.changed", machine);
    }
    if world.members[machine].id() != Some(id) {
        world.members[machine].promises = Default::default();
        if quorate_core::primitives::repair::is_rejoining_voter(id) {
            world.on_event("member.rejoined", machine);
        }
    }
    let member = &mut world.members[machine];
    member.status = Some((id, status));
    member.has_node = true;
}

fn on_write_request(world: &mut World, machine: usize, id: MemberId, write: &Write) {
    let now = world.now_ns();
    world.members[machine].promises.on_write(write);
    world.logs.entry(id).or_default().record_write(write);
    for entry in &write.entries {
        if let Entry::Vacant(slot) = world.first_written.entry((entry.term, entry.index)) {
            slot.insert(now);
            world
                .requests
                .on_submission(submission(world, machine), entry);
        }
    }
    if write.install.is_some() {
        world.lossy_until = world.lossy_until.max(Some(world.now()));
        world.members[machine].snapshots += 1;
        world.members[machine].failed_checkpoints = 0;
        world.on_event("snapshot.installed", machine);
        world.note(Location::Member(machine), "installs a snapshot".to_owned());
    }
}

fn on_network(world: &mut World, event: Observed<'_>) {
    world.peer_streams.on_network(world.now(), &event);
    let (local, peer) = (event.local, event.peer);
    let (kind, bytes): (u64, &[u8]) = match event.end {
        End::Opened => (OPENED, &[]),
        End::Sent(bytes) => (SENT, bytes),
        End::Received(bytes) => (RECEIVED, bytes),
        End::Closed => (CLOSED, &[]),
    };
    if kind == SENT
        && bytes.starts_with(b"POST /raft/snapshot")
        && world.network.chance(world.features.transfer_failure_ppm)
    {
        let after_bytes = world.network.between(1, 40_000) as usize;
        world.doomed_transfers.insert((local, peer), after_bytes);
    } else if kind == CLOSED {
        world.doomed_transfers.remove(&(local, peer));
    }
    let words = [kind, address(local), address(peer)];
    trace_io(world, &words, bytes, || {
        let verb = ["", "opened", "sent", "received", "closed"][kind as usize];
        format!("{local} {verb} {} bytes, peer {peer}", bytes.len())
    });
}

/// Adds a socket operation or a WAL write to the trace's hash. These outnumber the other events by
/// far, so they have no number and are printed only on request.
fn trace_io(world: &mut World, words: &[u64], bytes: &[u8], line: impl FnOnce() -> String) {
    for word in [world.now_ns()].iter().chain(words) {
        world.trace.absorb_bytes(&word.to_le_bytes());
    }
    world.trace.absorb_bytes(bytes);
    if world.prints_io {
        let seconds = world.now().as_secs_f64();
        // The run continues if a reader such as `head` closes the pipe.
        let _ = writeln!(std::io::stdout(), "{seconds:11.6} {:7}  {}", "", line());
    }
}

fn address(address: SocketAddr) -> u64 {
    match address {
        SocketAddr::V4(v4) => u64::from(v4.ip().to_bits()) << 16 | u64::from(v4.port()),
        SocketAddr::V6(v6) => u64::from(v6.port()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::rt::simulated::{TcpListener, TcpStream, observe};
    use tokio::io::AsyncReadExt as _;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::features::Features;
    use crate::machines::member_ip;
    use crate::options::Options;

    #[test]
    fn a_distant_members_link_adds_latency_but_keeps_its_throughput() {
        const PACKETS: usize = 1_000;
        const INTERVAL: Duration = Duration::from_micros(1_250);
        let runtime = madsim::runtime::Runtime::new();
        let [sender, receiver] = [0, 1].map(|it| runtime.create_node().ip(member_ip(it)).build());
        runtime.block_on(async move {
            let mut options = Options::sample_with_plan(1).0;
            (options.members, options.pieces) = (3, false);
            options.heartbeat = Duration::from_millis(100);
            let features = Features {
                distant_member: Some(1),
                ..Features::default()
            };
            World::begin(1, options, features, false);
            observe(Box::new(Hooks));
            let address = SocketAddr::new(member_ip(1), 2380);
            let received = receiver.spawn(async move {
                let listener = TcpListener::bind(address).await.unwrap();
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut bytes = Vec::new();
                stream.read_to_end(&mut bytes).await.unwrap();
                (bytes, Instant::now())
            });
            let sent = sender.spawn(async move {
                sleep(Duration::from_secs(1)).await;
                let stream = TcpStream::connect(address).await.unwrap();
                for number in 0..PACKETS {
                    stream.try_write(&[number as u8]).unwrap();
                    sleep(INTERVAL).await;
                }
                stream.shutdown_write().unwrap();
                (stream, Instant::now())
            });
            let (_stream, sent_at) = sent.await.unwrap();
            let (bytes, received_at) = received.await.unwrap();
            assert!(bytes.into_iter().eq((0..PACKETS).map(|it| it as u8)));
            let latency = received_at - sent_at;
            assert!(latency < Duration::from_millis(50), "{latency:?}");
        });
    }
}
