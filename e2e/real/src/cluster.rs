//! Network, disk and power faults for a [`quorate_testkit::Cluster`]. Each member runs on a
//! "machine": a network namespace with its own address and disk.
//!
//! Network faults may overlap. A link stays blocked while any partition covers it, and latency,
//! loss and bandwidth faults on the same link combine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use quorate_sim::internal::deployment::{Deployment, Latency};
use quorate_testkit::Signal;

use crate::network::{Host, LinkQuality, Network};
use crate::server::Server;
use crate::volume;

/// The switch itself takes about this long for a round trip, so it adds no shorter latency.
const SWITCH_RTT_NS: u64 = 500_000;

/// A cluster of server processes. Methods identify a member by the index of its machine.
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
    /// The blocked `(from, to)` links, by the ID of the fault that blocks them.
    partitions: BTreeMap<usize, BTreeSet<(usize, usize)>>,
    /// The latency, loss and bandwidth of a link that no fault affects.
    base_quality: LinkQuality,
    /// The active link faults, by fault ID. Each value holds the index of the affected machine and
    /// the fault.
    link_faults: BTreeMap<usize, (usize, LinkFault)>,
}

/// A fault that degrades all links between one machine and its peers.
#[derive(Clone, Copy, Debug)]
pub enum LinkFault {
    /// Multiplies the latency by this factor.
    Slow(u64),
    /// Drops this many out of every million Ethernet frames.
    Lossy(u32),
    /// Limits the bandwidth to this many bytes per second.
    Narrow(u64),
}

struct Machine {
    host: Host,
    version: Version,
    /// Whether the process has received SIGTERM, and is therefore expected to exit.
    is_stopping: bool,
    /// Whether the machine is disconnected from all peers and clients, to simulate power loss.
    is_powered_off: bool,
    /// The mount point of the machine's tmpfs, if [`Cluster::limit_disks`] created one.
    disk: Option<PathBuf>,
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Old,
    New,
}

impl Cluster {
    /// Creates `members` machines on `network` without starting any process.
    pub fn new(
        network: &Network,
        server: Server,
        directory: &Path,
        members: usize,
        base_quality: LinkQuality,
    ) -> Result<Self, String> {
        let hosts = (0..members).map(|_| network.add_host());
        let hosts: Vec<_> = hosts.collect::<Result<_, _>>()?;
        let member = |(number, host)| server.member(directory, number, Some(host));
        let machine = |host| Machine {
            host,
            version: Version::New,
            is_stopping: false,
            is_powered_off: false,
            disk: None,
        };
        let cluster = Self {
            members: quorate_testkit::Cluster::from_members((1..).zip(&hosts).map(member)),
            machines: hosts.into_iter().map(machine).collect(),
            server,
            old_binary: None,
            directory: directory.to_path_buf(),
            members_created: members,
            partitions: BTreeMap::new(),
            base_quality,
            link_faults: BTreeMap::new(),
        };
        cluster.update_links();
        Ok(cluster)
    }

    /// Puts each machine's data directory on its own tmpfs, so that [`Self::fill_disk`] can
    /// simulate a full disk by shrinking the tmpfs.
    pub fn limit_disks(&mut self) -> Result<(), String> {
        for (machine, member) in self.machines.iter_mut().zip(self.members.iter_mut()) {
            let disk = self.directory.join(format!("disk-{}", member.name));
            volume::create(&disk)?;
            member.data_dir = disk.join(&member.name);
            machine.disk = Some(disk);
        }
        Ok(())
    }

    /// Makes every fsync take `latency`. The data goes to a tmpfs, which adds none of its own.
    pub(crate) fn set_fsync_latency(&mut self, latency: Duration) -> Result<(), String> {
        let found = Command::new("strace").arg("-V").output();
        found
            .map_err(|error| format!("the production base needs strace to delay fsync: {error}"))?;
        for member in self.members.iter_mut() {
            member.wrapper.extend(volume::fsync_delay_wrapper(latency));
        }
        self.limit_disks()
    }

    /// Gives all links the latencies of `deployment`, with the clients in `client_region`.
    pub(crate) fn place(&self, deployment: &Deployment, client_region: usize) {
        for (number, machine) in (1..).zip(&self.machines) {
            let set = |other: Option<&Host>, latency: Latency| {
                let (min_ns, max_ns) = latency.one_way_ns();
                let range = (Duration::from_nanos(min_ns), Duration::from_nanos(max_ns));
                if latency.rtt_ns > SWITCH_RTT_NS {
                    machine.host.set_delay_range(other, range);
                }
            };
            set(None, deployment.latency(client_region, number));
            for (peer, other) in (1..number).zip(&self.machines) {
                set(
                    Some(&other.host),
                    deployment.latency(deployment.region_of(peer), number),
                );
            }
        }
    }

    /// Shrinks a machine's disk so that only `free_bytes` are free. If `free_bytes` is `None`,
    /// restores the disk's normal size.
    pub fn fill_disk(&self, index: usize, free_bytes: Option<u64>) -> Result<(), String> {
        let Some(disk) = &self.machines[index].disk else {
            return Ok(());
        };
        volume::set_free_space(disk, free_bytes)
    }

    /// Installs `binary` on every machine as the old version. Call this before [`Self::bootstrap`].
    pub(crate) fn install_old_binary(&mut self, binary: PathBuf) {
        self.old_binary = Some(binary);
        (0..self.size()).for_each(|index| self.set_version(index, Version::Old));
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

    /// Starts all initial members as a new cluster.
    pub fn bootstrap(&mut self) -> Result<(), String> {
        self.members.try_launch()
    }

    /// Starts a member for the first time, with `initial` as `--initial-cluster` and `state` as
    /// `--initial-cluster-state`.
    pub fn launch(&mut self, index: usize, initial: &str, state: &str) -> Result<(), String> {
        let member = &mut self.members[index];
        member.initial_cluster = Some(initial.to_owned());
        member.initial_cluster_state = if state == "new" { "new" } else { "existing" };
        member.try_launch()
    }

    /// Kills a member, deletes its data, and assigns its machine and address to a new member. Call
    /// [`Self::launch`] to start the new member. The machine keeps its binary, and is powered on.
    pub fn replace(&mut self, index: usize) {
        self.kill(index);
        let _ = self.members[index].wipe();
        self.members_created += 1;
        let machine = &mut self.machines[index];
        let (number, host) = (self.members_created, Some(&machine.host));
        let mut member = self.server.member(&self.directory, number, host);
        member.binary = self.members[index].binary.clone();
        member.wrapper = self.members[index].wrapper.clone();
        member.data_dir = self.members[index].data_dir.with_file_name(&member.name);
        self.members[index] = member;
        machine.is_powered_off = false;
        self.update_links();
    }

    /// Returns the number of machines.
    pub fn size(&self) -> usize {
        self.machines.len()
    }

    /// Returns a member's name.
    pub fn name(&self, index: usize) -> &str {
        &self.members[index].name
    }

    /// Returns a member's data directory.
    pub fn data(&self, index: usize) -> &Path {
        &self.members[index].data_dir
    }

    /// Returns the state of a member's process.
    pub fn state(&self, index: usize) -> State {
        match self.members[index].process_id() {
            None => State::Down,
            Some(_) if self.members[index].is_paused() => State::Paused,
            Some(_) => State::Up,
        }
    }

    /// Returns a member's client URL.
    pub fn client_url(&self, index: usize) -> String {
        self.members[index].client_url.clone()
    }

    /// Returns a member's peer URL.
    pub fn peer_url(&self, index: usize) -> String {
        self.members[index].peer_url.clone()
    }

    /// Kills a member's process with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.members[index].kill();
        self.machines[index].is_stopping = false;
    }

    /// Sends SIGTERM to a member's process. Poll [`Self::has_stopped`], and then call
    /// [`Self::kill`] to discard the process.
    pub(crate) fn terminate(&mut self, index: usize) {
        self.machines[index].is_stopping = self.state(index) != State::Down;
        self.members[index].signal(Signal::TERM);
    }

    /// Returns whether a member is down, or has exited cleanly after [`Self::terminate`].
    pub(crate) fn has_stopped(&mut self, index: usize) -> bool {
        let (status, machine) = (self.members[index].exit_status(), &self.machines[index]);
        self.state(index) == State::Down || status.is_some_and(|it| machine.expects_exit(it))
    }

    /// Returns whether a member's latest process has logged `text`.
    pub(crate) fn has_logged(&self, index: usize, text: &str) -> bool {
        self.members[index].has_logged(text)
    }

    /// Simulates power loss: disconnects the machine and then kills its process, so that peers get
    /// no connection reset.
    pub fn power_off(&mut self, index: usize) {
        self.machines[index].is_powered_off = true;
        self.update_links();
        self.kill(index);
    }

    /// Reconnects a powered-off machine, and starts its process if it is down.
    pub fn restart(&mut self, index: usize) -> Result<(), String> {
        if self.machines[index].is_powered_off {
            self.machines[index].is_powered_off = false;
            self.update_links();
        }
        if self.state(index) == State::Down {
            self.members[index].try_launch()?;
        }
        Ok(())
    }

    /// Pauses a member's process with SIGSTOP, or resumes it with SIGCONT.
    pub fn pause(&mut self, index: usize, is_paused: bool) {
        self.members[index].pause(is_paused);
    }

    /// If a member's process has exited on its own, marks the member as down and returns the
    /// reason.
    pub fn poll_exit(&mut self, index: usize) -> Option<String> {
        let status = self.members[index].exit_status()?;
        if self.state(index) != State::Up || self.machines[index].expects_exit(status) {
            return None;
        }
        let reason = self.members[index].log().exit_reason();
        self.kill(index);
        let binary = match self.old_binary {
            Some(_) => format!(" ({} binary)", self.version(index)),
            None => String::new(),
        };
        let name = self.name(index);
        Some(format!("{name}{binary} exited ({status}): {reason}"))
    }

    /// Resets all TCP connections of a machine.
    pub fn reset_connections(&self, index: usize) -> Result<(), String> {
        self.machines[index].host.reset_connections()
    }

    /// Blocks the given `(from, to)` links for the fault with ID `fault_id`. If `links` is `None`,
    /// heals the partition that this fault caused.
    pub fn set_partition(&mut self, fault_id: usize, links: Option<BTreeSet<(usize, usize)>>) {
        match links {
            Some(links) => self.partitions.insert(fault_id, links),
            None => self.partitions.remove(&fault_id),
        };
        self.update_links();
    }

    /// Adds or removes the link fault with ID `fault_id`. If `fault` is `Some((machine, kind))`,
    /// applies `kind` to the network links of the machine at index `machine`. If `fault` is `None`,
    /// removes the fault.
    pub fn set_link_fault(&mut self, fault_id: usize, fault: Option<(usize, LinkFault)>) {
        match fault {
            Some(fault) => self.link_faults.insert(fault_id, fault),
            None => self.link_faults.remove(&fault_id),
        };
        self.update_links();
    }

    /// Removes all partitions and link faults, including the baseline latency and loss.
    pub fn heal_network(&mut self) {
        self.partitions.clear();
        self.link_faults.clear();
        self.set_base_quality(LinkQuality::default());
    }

    /// Sets the latency, loss and bandwidth of the links that no fault affects.
    pub(crate) fn set_base_quality(&mut self, quality: LinkQuality) {
        self.base_quality = quality;
        self.update_links();
    }

    /// Reconfigures every link from the active partitions, link faults and powered-off machines.
    fn update_links(&self) {
        for (from, machine) in self.machines.iter().enumerate() {
            machine.host.block_clients(machine.is_powered_off);
            for (to, other) in self.machines.iter().enumerate() {
                if from == to {
                    continue;
                }
                let mut partitions = self.partitions.values();
                let is_cut = partitions.any(|links| links.contains(&(from, to)));
                if is_cut || machine.is_powered_off || other.is_powered_off {
                    machine.host.block_link_to(&other.host);
                } else {
                    machine.host.unblock_link_to(&other.host);
                }
                let link_faults = self.link_faults.values();
                let link_faults = link_faults.filter(|(index, _)| [from, to].contains(index));
                let quality = link_faults.fold(self.base_quality, |quality, (_, fault)| {
                    fault.apply(quality)
                });
                machine.host.set_link_quality_to(&other.host, quality);
            }
        }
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

impl LinkFault {
    fn apply(self, quality: LinkQuality) -> LinkQuality {
        match self {
            Self::Slow(factor) => LinkQuality {
                delay: quality.delay.saturating_mul(factor as u32),
                ..quality
            },
            Self::Lossy(loss_ppm) => LinkQuality {
                loss_ppm: quality.loss_ppm.max(loss_ppm),
                ..quality
            },
            Self::Narrow(bytes_per_second) => LinkQuality {
                bytes_per_second,
                ..quality
            },
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.kill();
        for disk in self.machines.iter().filter_map(|it| it.disk.as_ref()) {
            let _ = Command::new("umount").arg(disk).output();
        }
    }
}
