//! The machines that madsim simulates, and the process and network faults that can be injected into
//! them.
//!
//! Members have the IP addresses 10.0.0.1, 10.0.0.2 and so on, with client port 2379 and peer
//! port 2380. Clients have the addresses 10.0.1.1, 10.0.1.2 and so on.
//!
//! A member's machine is a madsim node with a `SimDisk`. The end of a process invalidates its
//! handles to the disk, so that its destructors cannot write.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use quorate_net::rt::simulated as network;
use quorate_server::simulated::SHUTDOWN_TIMED_OUT;
use quorate_sim::engine::check::client::Condition;

pub use crate::machines::{client_url, current_machine};

use crate::machines::{self, member_ip};
use crate::member::Role;
use crate::wait::Wait;
use crate::{process, world};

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
    /// The machine has no member, or its member has exited after its removal.
    Unused,
}

fn client_ip(client: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 1, client as u8 + 1).into()
}

impl Cluster {
    /// Creates a simulated machine for each member, and starts the member's process on it.
    pub fn start() -> Self {
        // The task that calls this function runs on its own simulated machine (a madsim node). Give
        // that machine an IP address too, because the task queries the members at the end of the
        // run.
        NetSim::current().set_ip(madsim::plugin::node(), Ipv4Addr::new(10, 0, 2, 1).into());
        let (members, cores) = world::with(|world| (world.members.len(), world.options.cores));
        let members = (0..members)
            .map(|machine| {
                let ip = member_ip(machine);
                let node = Handle::current()
                    .create_node()
                    .name(format!("m{machine}"))
                    .ip(ip)
                    .cores(cores)
                    .init(move || process::run(machine))
                    .build();
                machines::add(node.id());
                let is_installed = world::with(|world| world.members[machine].is_installed);
                let state = if is_installed {
                    State::Up
                } else {
                    State::Unused
                };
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

    pub(crate) fn client_nodes(&self) -> Vec<NodeId> {
        self.clients.iter().map(NodeHandle::id).collect()
    }

    /// Returns the number of machines for members, including spare ones.
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// Returns whether a member has been started and has not since been killed, paused or sent
    /// SIGINT.
    pub fn is_up(&self, machine: usize) -> bool {
        self.members[machine].state == State::Up
    }

    pub(crate) fn is_down(&self, machine: usize) -> bool {
        self.members[machine].state == State::Down
    }

    pub(crate) fn is_paused(&self, machine: usize) -> bool {
        self.members[machine].state == State::Paused
    }

    pub(crate) fn is_any_stopping(&self) -> bool {
        self.members.iter().any(|it| it.state == State::Stopping)
    }

    /// Returns `true` once after a member was installed, exited or reached its disk's crash point.
    pub(crate) fn needs_start(&mut self, machine: usize) -> bool {
        let (is_wanted, is_powered_off) = world::with(|world| {
            let member = &world.members[machine];
            (
                member.is_installed && member.role != Role::Spare,
                world.disks[machine].is_powered_off(),
            )
        });
        match self.members[machine].state {
            State::Unused if is_wanted => self.members[machine].state = State::Down,
            State::Unused | State::Down => return false,
            _ if is_powered_off => self.lose_power(machine),
            _ if self.has_ended(machine) => self.on_exit(machine),
            State::Stopping | State::Up | State::Paused => {}
        }
        self.is_down(machine)
    }

    /// Checks that a process which exited by itself had a reason.
    fn on_exit(&mut self, machine: usize) {
        let (error, is_explained, is_removed) = world::with(|world| {
            let (member, disk) = (&mut world.members[machine], &world.disks[machine]);
            let error = member.error.take();
            // A new member exits if it cannot reach the cluster.
            let is_joining = member.joins.is_some() && member.status.is_none();
            let is_spare = member.role == Role::Spare;
            let is_explained = match error.as_deref() {
                Some(SHUTDOWN_TIMED_OUT) => member.was_slowed || member.stalls > 0,
                _ => member.may_exit || is_joining || is_spare || disk.is_corrupted(),
            };
            let is_removed = is_spare && !member.may_exit && error.is_none();
            if error.is_some() && disk.is_corrupted() && !world.features.auto_rejoin {
                // The refusal is correct. The operator repairs the disk.
                disk.repair();
                world.count_fault("damage-refused");
            }
            (
                error.unwrap_or_else(|| "no error was returned".to_owned()),
                is_explained,
                is_removed,
            )
        });
        world::note_on(machine, format!("exits: {error}"));
        if !is_explained && error == SHUTDOWN_TIMED_OUT {
            world::blame(Wait::Shutdown);
        }
        let unexplained = || format!("m{machine} exited, although no fault explains that: {error}");
        world::expect("member.exit", is_explained, unexplained);
        self.kill_node(machine);
        if is_removed {
            self.members[machine].state = State::Unused;
        }
    }

    /// Destroys a machine's member and its data.
    pub(crate) fn uninstall(&mut self, machine: usize) {
        self.kill(machine);
        self.members[machine].state = State::Unused;
        world::with(|world| {
            world.replace_disk(machine);
            let member = &mut world.members[machine];
            member.is_installed = false;
            member.has_moved = false;
        });
    }

    fn id(&self, machine: usize) -> NodeId {
        self.members[machine].node.id()
    }

    /// Kills a member's process. Its connections are closed, as the kernel would close them.
    pub fn kill(&mut self, machine: usize) {
        world::note_on(machine, "is killed");
        self.kill_node(machine);
    }

    /// Cuts a machine's power. Its connections go silent without being closed, and unsynced writes
    /// may be lost.
    pub fn lose_power(&mut self, machine: usize) {
        world::note_on(machine, "loses power");
        let ip = self.members[machine].ip;
        network::silence(|one, other| one.ip() == ip || other.ip() == ip);
        world::with(|world| world.disks[machine] = world.disks[machine].lose_power());
        self.kill_node(machine);
    }

    fn kill_node(&mut self, machine: usize) {
        world::with(|world| {
            let disk = &mut world.disks[machine];
            *disk = if disk.is_powered_off() {
                disk.lose_power()
            } else {
                disk.crash()
            };
            let member = &mut world.members[machine];
            member.has_node = false;
            member.may_exit = false;
            member.was_slowed = false;
            member.ready_since = None;
            member.leaderless_since = None;
            member.promises.on_restart();
            world.disturb(Condition::Down, machine);
        });
        Handle::current().kill(self.id(machine));
        self.members[machine].state = State::Down;
    }

    /// Restarts a member's process.
    pub fn restart(&mut self, machine: usize) {
        self.kill_node(machine);
        // Reset the connections of the machine's previous process. The remote ends notice when they
        // next send.
        let ip = self.members[machine].ip;
        network::reset(|one, other| one.ip() == ip || other.ip() == ip);
        Handle::current().restart(self.id(machine));
        self.members[machine].state = State::Up;
    }

    /// Sends SIGINT to a member's process, which starts a graceful shutdown.
    pub fn stop(&mut self, machine: usize) {
        world::note_on(machine, "receives SIGINT");
        world::with(|world| world.members[machine].may_exit = true);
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
        world::note_on(machine, "is paused");
        Handle::current().pause(self.id(machine));
        self.members[machine].state = State::Paused;
    }

    /// Resumes a paused process.
    pub fn resume(&mut self, machine: usize) {
        if self.members[machine].state != State::Paused {
            return;
        }
        world::note_on(machine, "resumes");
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
