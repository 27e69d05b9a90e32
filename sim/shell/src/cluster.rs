//! The machines that madsim simulates, and the process and network faults that can be injected into
//! them.
//!
//! Members have the IP addresses 10.0.0.1, 10.0.0.2 and so on, with client port 2379 and peer
//! port 2380. Clients have the addresses 10.0.1.1, 10.0.1.2 and so on.
//!
//! A member's machine is a madsim node with a `SimDisk`. Each process start takes a new handle to
//! the disk and invalidates the old handles, so that destructors of the previous process cannot
//! write to the disk.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use quorate_net::rt::simulated as network;
use quorate_server::config::{self, Config, Outcome};
use quorate_server::simulated::{self, EXITED};
use quorate_sim::check::Violation;

pub use crate::machines::{client_url, current_machine};

use crate::machines::{self, member_ip};
use crate::options::Options;
use crate::world;

/// The madsim nodes that run the members and the clients.
pub struct Cluster {
    members: Vec<Machine>,
    clients: Vec<NodeHandle>,
}

struct Machine {
    node: NodeHandle,
    ip: IpAddr,
    state: State,
    /// How many times the member's process had been started when it was last sent SIGINT.
    /// [`Cluster::has_stopped`] compares this number with the current count to detect a restart.
    starts: u64,
}

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    Paused,
    /// The process was sent SIGINT and has not been restarted yet.
    Stopping,
    Down,
}

fn client_ip(client: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 1, client as u8 + 1).into()
}

/// Builds a member's configuration by parsing the flags that a user would pass.
fn configuration(machine: usize, options: &Options) -> Config {
    let peer = |machine: usize| format!("http://{}:2380", member_ip(machine));
    let cluster: Vec<_> = (0..options.members)
        .map(|machine| format!("m{machine}={}", peer(machine)))
        .collect();
    let millis = |duration: Duration| duration.as_millis().to_string();
    let flags = [
        ("name", format!("m{machine}")),
        ("data-dir", format!("/m{machine}")),
        ("listen-client-urls", client_url(machine)),
        ("advertise-client-urls", client_url(machine)),
        ("listen-peer-urls", peer(machine)),
        ("initial-advertise-peer-urls", peer(machine)),
        ("initial-cluster", cluster.join(",")),
        ("heartbeat-interval", millis(options.heartbeat)),
        ("election-timeout", millis(options.election())),
        ("watch-progress-notify-interval", "2s".to_owned()),
    ];
    let arguments: Vec<_> = flags
        .into_iter()
        .flat_map(|(flag, value)| [format!("--{flag}"), value])
        .collect();
    match config::parse(&arguments, &[]) {
        Outcome::Run(config) => *config,
        Outcome::Print(text) | Outcome::Misused(text) => panic!("{text}"),
        Outcome::Refused(refusal) => panic!("{refusal:?}"),
    }
}

/// Runs a member's process, and retries while it fails to start because of a disk fault.
async fn supervise(machine: usize) {
    // An injected disk fault, such as a power loss, can make the startup fail. Retrying works
    // because each call to `start` restores power to the disk.
    while !start(machine).await {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Starts a member's process and waits for it to exit. Returns `false` if an injected disk fault
/// prevented the start, in which case the caller should retry.
async fn start(machine: usize) -> bool {
    // If the previous process exited by itself instead of being killed, madsim still has its
    // sockets open. Close them.
    NetSim::current().reset_node(madsim::plugin::node());
    let (config, tuning, disk) = world::with(|world| {
        let disk = &world.disks[machine];
        let disk = if disk.is_powered_off() {
            disk.lose_power()
        } else {
            disk.crash()
        };
        world.disks[machine] = disk.clone();
        world.starts[machine] += 1;
        let config = configuration(machine, &world.options);
        (config, world.options.tuning, disk)
    });
    world::note(|| format!("m{machine} starts"));
    match simulated::run(config, tuning, disk).await {
        Ok(()) => {
            world::note(|| format!("m{machine} has stopped"));
            true
        }
        // The member failed because of an injected power loss or I/O error. Return `false` so that
        // the caller restarts the member, as an operator would.
        Err(_) if world::with(|world| world.disks[machine].is_powered_off()) => false,
        Err(error) if error.to_string().ends_with("input/output error") => false,
        // The disk has a torn (partly written) sector, so the member's refusal to start is correct.
        // Repair the disk as an operator would, then have the caller retry.
        Err(error) if world::with(|world| world.disks[machine].is_corrupted()) => {
            world::note(|| format!("m{machine} refuses to start from its damaged disk: {error}"));
            world::with(|world| {
                world.disks[machine].repair();
                *world.faults.entry("damage-refused").or_default() += 1;
            });
            false
        }
        Err(error) => {
            let detail = format!("m{machine} cannot start: {error}");
            world::violated(Violation::new("converge.live", detail));
            true
        }
    }
}

impl Cluster {
    /// Creates a simulated machine for each member, and starts the member's process on it.
    pub fn start() -> Self {
        // The task that calls this function runs on its own simulated machine (a madsim node). Give
        // that machine an IP address too, because the task queries the members at the end of the
        // run.
        NetSim::current().set_ip(madsim::plugin::node(), Ipv4Addr::new(10, 0, 2, 1).into());
        let (members, cores) = world::with(|world| (world.options.members, world.options.cores));
        let members = (0..members)
            .map(|machine| {
                let ip = member_ip(machine);
                let node = Handle::current()
                    .create_node()
                    .name(format!("m{machine}"))
                    .ip(ip)
                    .cores(cores)
                    .restart_on_panic_matching(EXITED)
                    .init(move || supervise(machine))
                    .build();
                machines::add(node.id());
                let state = State::Up;
                Machine {
                    node,
                    ip,
                    state,
                    starts: 0,
                }
            })
            .collect();
        Self {
            members,
            clients: Vec::new(),
        }
    }

    /// Starts a client task on a new machine.
    pub fn add_client<F: Future<Output = ()> + 'static>(
        &mut self,
        task: impl Fn() -> F + Send + Sync + 'static,
    ) {
        let number = self.clients.len();
        let node = Handle::current()
            .create_node()
            .name(format!("c{number}"))
            .ip(client_ip(number))
            .init(task)
            .build();
        self.clients.push(node);
    }

    /// Returns the number of members.
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// Returns whether a member has been started and has not since been killed, paused or sent
    /// SIGINT.
    pub fn is_up(&self, machine: usize) -> bool {
        self.members[machine].state == State::Up
    }

    fn id(&self, machine: usize) -> NodeId {
        self.members[machine].node.id()
    }

    /// Kills a member's process. Its connections are closed, as the kernel would close them.
    pub fn kill(&mut self, machine: usize) {
        world::note(|| format!("m{machine} is killed"));
        self.kill_node(machine);
    }

    /// Cuts a machine's power. Its connections go silent without being closed, and unsynced writes
    /// may be lost.
    pub fn lose_power(&mut self, machine: usize) {
        world::note(|| format!("m{machine} loses power"));
        let ip = self.members[machine].ip;
        network::silence(|one, other| one.ip() == ip || other.ip() == ip);
        self.kill_node(machine);
        world::with(|world| world.disks[machine] = world.disks[machine].lose_power());
    }

    fn kill_node(&mut self, machine: usize) {
        Handle::current().kill(self.id(machine));
        self.members[machine].state = State::Down;
    }

    /// Restarts a member's process.
    pub fn restart(&mut self, machine: usize) {
        // Reset the connections of the machine's previous process. The remote ends notice when they
        // next send.
        let ip = self.members[machine].ip;
        network::reset(|one, other| one.ip() == ip || other.ip() == ip);
        Handle::current().restart(self.id(machine));
        self.members[machine].state = State::Up;
    }

    /// Sends SIGINT to a member's process, which starts a graceful shutdown.
    pub fn stop(&mut self, machine: usize) {
        world::note(|| format!("m{machine} receives SIGINT"));
        Handle::current().send_ctrl_c(self.id(machine));
        self.members[machine].state = State::Stopping;
        self.members[machine].starts = world::with(|world| world.starts[machine]);
    }

    /// Returns whether a member's process has exited.
    pub fn has_ended(&self, machine: usize) -> bool {
        Handle::current().is_exit(self.id(machine))
    }

    /// Returns whether the member's process has exited since [`Self::stop`] sent it SIGINT. Also
    /// returns `true` if the member has restarted since that call. Such a restart happens if the
    /// process exited by itself just before the signal.
    pub fn has_stopped(&self, machine: usize) -> bool {
        let starts = world::with(|world| world.starts[machine]);
        self.has_ended(machine) || starts != self.members[machine].starts
    }

    /// Pauses a member's process.
    pub fn pause(&mut self, machine: usize) {
        world::note(|| format!("m{machine} is paused"));
        Handle::current().pause(self.id(machine));
        self.members[machine].state = State::Paused;
    }

    /// Resumes a paused process.
    pub fn resume(&mut self, machine: usize) {
        world::note(|| format!("m{machine} resumes"));
        Handle::current().resume(self.id(machine));
        self.members[machine].state = State::Up;
    }

    /// Returns the madsim `NodeId` of every machine: the members' machines first, then the
    /// clients'.
    fn nodes(&self) -> Vec<NodeId> {
        let members = self.members.iter().map(|member| member.node.id());
        members
            .chain(self.clients.iter().map(NodeHandle::id))
            .collect()
    }

    /// Returns the number of machines, including those of clients.
    pub fn machines(&self) -> usize {
        self.members.len() + self.clients.len()
    }

    /// Blocks network traffic from machine `from` to machine `to` wherever `is_cut(from, to)` is
    /// true. The machine indexes count the members first, then the clients.
    pub fn cut(&self, is_cut: impl Fn(usize, usize) -> bool) {
        let nodes = self.nodes();
        let net = NetSim::current();
        for (from, from_node) in nodes.iter().enumerate() {
            for (to, to_node) in nodes.iter().enumerate() {
                if from != to && is_cut(from, to) {
                    net.clog_link(*from_node, *to_node);
                }
            }
        }
    }

    /// Unblocks all links, which heals every partition.
    pub fn join(&self) {
        let nodes = self.nodes();
        let net = NetSim::current();
        for from in &nodes {
            for to in &nodes {
                net.unclog_link(*from, *to);
            }
        }
    }

    /// Returns the IP address of the machine at this index. The indexes count the members first,
    /// then the clients.
    fn ip_of(&self, machine: usize) -> IpAddr {
        match machine.checked_sub(self.members.len()) {
            None => member_ip(machine),
            Some(client) => client_ip(client),
        }
    }

    /// Resets all connections between two machines, and returns the number of connections. If
    /// `silently` is set, the connections are not reset, but stop delivering data.
    pub fn break_links(&self, one: usize, other: usize, silently: bool) -> usize {
        let (one, other) = (self.ip_of(one), self.ip_of(other));
        let chosen = |from: SocketAddr, to: SocketAddr| {
            (from.ip() == one && to.ip() == other) || (from.ip() == other && to.ip() == one)
        };
        if silently {
            network::silence(chosen)
        } else {
            network::reset(chosen)
        }
    }
}
