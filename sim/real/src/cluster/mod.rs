//! A cluster of Quorate or etcd processes, into which a test can inject faults.
//!
//! Each member runs on a "machine", which may have its own network namespace and its own volume.
//! This module starts, stops and replaces members, and `injector` applies faults to them.

mod injector;

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use quorate_sim::case::deployment::Deployment;
use quorate_testkit::{Member, Process, Signal};

use crate::fault::{LinkFault, Links};
use crate::network::{ClientLink, Host, LinkQuality, Remote};
use crate::server::Server;
use crate::volume;

/// The switch itself takes about this long for a round trip, so it adds no shorter latency.
const SWITCH_RTT_NS: u64 = 500_000;

/// The members of a cluster and their machines. Methods identify a member by its index.
///
/// It dereferences to the members. Add and remove them only with [`Self::add`] and
/// [`Self::remove`], which keep the machines in step.
pub struct Cluster {
    members: quorate_testkit::Cluster,
    /// The machine of each member.
    machines: Vec<Machine>,
    server: Server,
    /// The binary of [`Version::Old`], if the run has two versions.
    old_binary: Option<PathBuf>,
    directory: PathBuf,
    /// The number of members created so far, which gives each new member a unique name.
    members_created: usize,
    /// The directory in which each machine gets its own volume, if any.
    volumes: Option<PathBuf>,
    /// The latency, loss and bandwidth of a link that no fault affects.
    base_quality: Option<LinkQuality>,
    /// The active link faults, oldest first.
    link_faults: Vec<(Links, LinkFault)>,
    client_link_faults: Vec<(Vec<(usize, usize)>, LinkFault)>,
    /// The regions of the members and of the open-loop clients.
    deployment: Deployment,
    /// The latency of an fsync that no fault affects, if an attached `strace` provides it.
    traced_fsync: Option<Duration>,
}

#[derive(Default)]
struct Machine {
    /// The network namespace, or `None` on loopback.
    host: Option<Host>,
    /// The mount point of the tmpfs that holds the member's data.
    volume: Option<PathBuf>,
    version: Version,
    /// Whether the process has received SIGTERM, and is therefore expected to exit.
    is_stopping: bool,
    /// Whether the machine is disconnected from all peers and clients, to simulate power loss.
    is_powered_off: bool,
    /// The `strace` process of an active fsync fault, or of `Cluster::traced_fsync`.
    tracer: Option<Process>,
    /// The delay of an active fsync fault, which replaces `Cluster::traced_fsync`.
    slow_fsync: Option<Duration>,
    client_link: Option<ClientLink>,
}

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The process is running.
    Up,
    /// The process is stopped by SIGSTOP.
    Paused,
    /// The process was killed, has exited or has not been started.
    Down,
}

/// The version of the server that a machine runs. Only an upgrade run uses the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Version {
    Old,
    #[default]
    New,
}

impl Cluster {
    /// Configures `size` members in `directory` without starting them. They run on the first
    /// `hosts`, or on loopback if there are none.
    pub fn new(server: &Server, directory: &Path, size: usize, hosts: &[Host]) -> Self {
        let member = |index| server.member(directory, index + 1, hosts.get(index));
        let machine = |index| Machine {
            host: hosts.get(index).cloned(),
            ..Machine::default()
        };
        Self {
            members: quorate_testkit::Cluster::from_members((0..size).map(member)),
            machines: (0..size).map(machine).collect(),
            server: server.clone(),
            old_binary: None,
            directory: directory.to_path_buf(),
            members_created: size,
            volumes: None,
            base_quality: None,
            link_faults: Vec::new(),
            client_link_faults: Vec::new(),
            deployment: Deployment::default(),
            traced_fsync: None,
        }
    }

    /// Reconfigures each member, given its index, before the first start. Its URLs may change.
    pub fn configure(&mut self, configure: impl Fn(usize, Member) -> Member) {
        let members = self.members.drain(..).enumerate();
        let members = members.map(|(index, member)| configure(index, member));
        self.members = quorate_testkit::Cluster::from_members(members);
    }

    /// Puts the data of each present and future member on its own tmpfs in `parent`, which a
    /// full-disk fault can shrink. Call this before the first start.
    pub fn use_volumes(&mut self, parent: &Path) -> Result<(), String> {
        self.volumes = Some(parent.to_owned());
        (0..self.len()).try_for_each(|index| self.mount_volume(index))
    }

    fn mount_volume(&mut self, index: usize) -> Result<(), String> {
        if let Some(parent) = &self.volumes {
            let member = &mut self.members[index];
            let disk = parent.join(format!("disk-{}", member.name));
            volume::create(&disk)?;
            member.data_dir = disk.join(&member.name);
            self.machines[index].volume = Some(disk);
        }
        Ok(())
    }

    /// Makes every fsync take `latency`. The data goes to a tmpfs, which adds none of its own.
    ///
    /// A process can have only one tracer. If a fault `will_change` the latency, the tracer is
    /// therefore attached, and not a wrapper. That slows down all system calls a little.
    pub(crate) fn set_fsync_latency(
        &mut self,
        latency: Duration,
        will_change: bool,
    ) -> Result<(), String> {
        let found = Command::new("strace").arg("-V").output();
        found
            .map_err(|error| format!("the production base needs strace to delay fsync: {error}"))?;
        if will_change {
            self.traced_fsync = Some(latency);
        } else {
            for member in self.members.iter_mut() {
                member.wrapper.extend(volume::fsync_delay_wrapper(latency));
            }
        }
        self.use_volumes(&self.directory.clone())
    }

    /// Gives all links the latencies of `deployment`.
    pub(crate) fn place(&mut self, deployment: &Deployment) {
        self.deployment = deployment.clone();
        let hosts = self.machines.iter().filter_map(|it| it.host.as_ref());
        for (number, host) in (1..).zip(hosts.clone()) {
            let set = |other: Remote<'_>, region: usize| {
                let latency = deployment.latency(region, number);
                let (min_ns, max_ns) = latency.one_way_ns();
                let range = (Duration::from_nanos(min_ns), Duration::from_nanos(max_ns));
                if latency.rtt_ns > SWITCH_RTT_NS {
                    host.set_delay_range(other, range);
                }
            };
            for traffic in &deployment.traffic {
                set(Remote::Clients(traffic.region), traffic.region);
            }
            for (peer, other) in (1..number).zip(hosts.clone()) {
                set(Remote::Host(other), deployment.region_of(peer));
            }
        }
    }

    /// Installs `binary` on every machine as the old version. Call this before [`Self::bootstrap`].
    pub(crate) fn install_old_binary(&mut self, binary: PathBuf) {
        self.old_binary = Some(binary);
        (0..self.len()).for_each(|index| self.set_version(index, Version::Old));
    }

    /// Selects the binary with which a stopped member will start.
    pub(crate) fn set_version(&mut self, index: usize, version: Version) {
        assert_eq!(self.state(index), State::Down, "the member is running");
        self.machines[index].version = version;
        self.members[index].binary = match version {
            Version::Old => self.old_binary.clone().expect("there is an old binary"),
            Version::New => self.server.binary.clone(),
        };
    }

    pub(crate) fn version(&self, index: usize) -> Version {
        self.machines[index].version
    }

    /// Starts all initial members as a new cluster, and waits until they serve linearizable reads.
    pub async fn bootstrap(&mut self) -> Result<(), String> {
        self.members.try_launch()?;
        (0..self.len()).try_for_each(|index| self.trace_fsync(index))?;
        self.members.wait_until_serving().await
    }

    /// Configures a member that runs `server` on a new machine, and returns its index. Call
    /// [`Self::join`] to start it.
    pub fn add(&mut self, server: &Server, host: Option<Host>) -> Result<usize, String> {
        self.members_created += 1;
        let member = server.member(&self.directory, self.members_created, host.as_ref());
        self.members.push(member);
        self.machines.push(Machine {
            host,
            ..Machine::default()
        });
        let index = self.len() - 1;
        self.mount_volume(index)?;
        Ok(index)
    }

    /// Starts a new member, which joins the running members that `initial_cluster` lists.
    pub fn join(&mut self, index: usize, initial_cluster: String) -> Result<(), String> {
        let member = &mut self.members[index];
        member.initial_cluster = Some(initial_cluster);
        member.initial_cluster_state = "existing";
        member.try_launch()?;
        self.trace_fsync(index)
    }

    /// Kills a member, deletes its data and discards its machine. Later members' indexes change.
    pub fn remove(&mut self, index: usize) -> Result<(), String> {
        assert!(self.link_faults.is_empty(), "link faults hold indexes");
        self.machines.remove(index);
        self.members.remove(index).wipe()
    }

    /// Kills a member, deletes its data, and assigns its machine and address to a new member. Call
    /// [`Self::join`] to start the new member. The machine keeps its binary, and is powered on.
    pub(crate) fn replace(&mut self, index: usize) {
        self.kill_member(index);
        let _ = self.members[index].wipe();
        self.members_created += 1;
        let machine = &mut self.machines[index];
        let (number, host) = (self.members_created, machine.host.as_ref());
        let mut member = self.server.member(&self.directory, number, host);
        member.binary = self.members[index].binary.clone();
        member.wrapper = self.members[index].wrapper.clone();
        member.data_dir = self.members[index].data_dir.with_file_name(&member.name);
        self.members[index] = member;
        machine.is_powered_off = false;
        self.update_links();
    }

    /// Returns the number in the name of the next member that is created.
    pub fn next_number(&self) -> usize {
        self.members_created + 1
    }

    /// Returns the index of the member called `name`, which must exist.
    pub fn index_of(&self, name: &str) -> usize {
        self.iter().position(|it| it.name == name).expect(name)
    }

    /// Returns a member's network namespace. Fails if the member runs on loopback.
    pub fn host(&self, index: usize) -> Result<&Host, String> {
        let (host, name) = (self.machines[index].host.as_ref(), &self[index].name);
        host.ok_or_else(|| format!("the fault needs a network namespace for {name}"))
    }

    /// Returns the state of a member's process.
    pub fn state(&self, index: usize) -> State {
        match self.members[index].process_id() {
            None => State::Down,
            Some(_) if self.members[index].is_paused() => State::Paused,
            Some(_) => State::Up,
        }
    }

    /// Kills a member's process with SIGKILL.
    pub(crate) fn kill_member(&mut self, index: usize) {
        // The process cannot exit while a tracer holds one of its threads in an fsync.
        if self.traced_fsync.is_some() {
            self.machines[index].tracer = None;
        }
        self.members[index].kill();
        self.machines[index].is_stopping = false;
    }

    /// Sends SIGTERM to a member's process. Poll [`Self::has_stopped`], and then call
    /// [`Self::kill_member`] to discard the process.
    pub(crate) fn terminate(&mut self, index: usize) {
        self.machines[index].is_stopping = self.state(index) != State::Down;
        self.members[index].signal(Signal::TERM);
    }

    /// Returns whether a member is down, or has exited cleanly after [`Self::terminate`].
    pub(crate) fn has_stopped(&mut self, index: usize) -> bool {
        let (status, machine) = (self.members[index].exit_status(), &self.machines[index]);
        self.state(index) == State::Down || status.is_some_and(|it| machine.expects_exit(it))
    }

    /// Simulates power loss: disconnects the machine and then kills its process, so that peers get
    /// no connection reset.
    pub(crate) fn power_off(&mut self, index: usize) {
        self.machines[index].is_powered_off = true;
        self.update_links();
        self.kill_member(index);
    }

    /// Reconnects a powered-off machine, and starts its process if it is down.
    pub(crate) fn restart(&mut self, index: usize) -> Result<(), String> {
        if self.machines[index].is_powered_off {
            self.machines[index].is_powered_off = false;
            self.update_links();
        }
        if self.state(index) == State::Down {
            self.members[index].try_launch()?;
            self.trace_fsync(index)?;
        }
        Ok(())
    }

    /// If a member's process has exited on its own, marks the member as down and returns the
    /// reason.
    pub(crate) fn poll_exit(&mut self, index: usize) -> Option<String> {
        let status = self.members[index].exit_status()?;
        if self.state(index) != State::Up || self.machines[index].expects_exit(status) {
            return None;
        }
        let reason = self.members[index].log().exit_reason();
        self.kill_member(index);
        let binary = match self.old_binary {
            Some(_) => format!(" ({} binary)", self.version(index)),
            None => String::new(),
        };
        let name = &self[index].name;
        Some(format!("{name}{binary} exited ({status}): {reason}"))
    }
}

impl Machine {
    fn expects_exit(&self, status: ExitStatus) -> bool {
        // SIGTERM kills a process that has not installed its signal handler yet.
        let is_clean = status.success() || status.signal() == Some(Signal::TERM.as_raw());
        self.is_stopping && is_clean
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Old => "old",
            Self::New => "new",
        })
    }
}

impl Deref for Cluster {
    type Target = quorate_testkit::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.members
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.members
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for machine in &mut self.machines {
            machine.tracer = None;
            machine.is_powered_off = false;
        }
        self.members.kill();
        // The next cluster may use the same hosts, even if this one failed during a fault.
        self.link_faults.clear();
        self.client_link_faults.clear();
        self.update_links();
        // A mount would prevent the deletion of the directory. Volumes elsewhere keep their data.
        let volumes = self.machines.iter().filter_map(|it| it.volume.as_ref());
        for disk in volumes.filter(|it| it.starts_with(&self.directory)) {
            let _ = Command::new("umount").arg(disk).output();
        }
    }
}
