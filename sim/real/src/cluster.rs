//! The members of a cluster as processes, each on a machine of its own: a network namespace with an address and a folder.
//!
//! What goes wrong may overlap: a way is cut while any of its causes lasts, and as bad as all that spoils it make it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

pub use crate::compat::cluster::*;
use crate::network::{Host, LinkQuality, Network};
use crate::process::Process;
use crate::server::{MemberFlags, Server};

/// What a small disk holds until it is to be full.
const DISK_BYTES: u64 = 1 << 30;

/// So often a disk is measured while its process writes.
const RESIZE_ATTEMPTS: usize = 20;

/// The members, by the places of their machines.
pub struct Cluster {
    machines: Vec<Machine>,
    server: Server,
    directory: PathBuf,
    /// Members so far: names are never given twice.
    members_created: usize,
    /// Ways that are cut, by what cuts them.
    partitions: BTreeMap<usize, BTreeSet<(usize, usize)>>,
    /// How ways carry frames if nothing spoils them.
    base_quality: LinkQuality,
    /// What spoils the ways of a machine, by its cause.
    link_faults: BTreeMap<usize, (usize, LinkFault)>,
}

/// What can be wrong with the ways of a machine.
#[derive(Clone, Copy, Debug)]
pub enum LinkFault {
    /// They take so many times as long.
    Slow(u64),
    /// They lose so many frames in a million.
    Lossy(u32),
    /// They carry so many bytes in a second.
    Narrow(u64),
}

struct Machine {
    host: Host,
    name: String,
    data: PathBuf,
    process: Process,
    state: State,
    /// It is cut off from all others.
    is_powered_off: bool,
    /// The folder that is a file system of its own, if it has one.
    disk: Option<PathBuf>,
}

/// What a member's process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It runs.
    Up,
    /// It stands still.
    Paused,
    /// It was killed, or has ended.
    Down,
}

impl Cluster {
    /// Machines for so many members of a server, on an own network; nothing runs yet.
    pub fn new(
        network: &Network,
        server: Server,
        directory: &Path,
        members: usize,
        base_quality: LinkQuality,
    ) -> Result<Self, String> {
        let mut cluster = Self {
            machines: Vec::new(),
            server,
            directory: directory.to_path_buf(),
            members_created: 0,
            partitions: BTreeMap::new(),
            base_quality,
            link_faults: BTreeMap::new(),
        };
        for _ in 0..members {
            let host = network.add_host()?;
            let machine = cluster.new_machine(host, None);
            cluster.machines.push(machine);
        }
        cluster.update_links();
        Ok(cluster)
    }

    /// A machine with a new member on it, whose data directory is not there yet.
    fn new_machine(&mut self, host: Host, disk: Option<PathBuf>) -> Machine {
        self.members_created += 1;
        let name = format!("m{}", self.members_created);
        let directory = disk.as_deref().unwrap_or(&self.directory);
        let mut command = host.command();
        command.push(self.server.binary.to_string_lossy().into_owned());
        let log = self.directory.join(format!("{name}.log"));
        Machine {
            data: directory.join(&name),
            process: Process::new(command, Vec::new(), log),
            host,
            name,
            state: State::Down,
            is_powered_off: false,
            disk,
        }
    }

    /// Gives each machine a file system of its own, which can be full.
    pub fn limit_disks(&mut self) -> Result<(), String> {
        for machine in &mut self.machines {
            let disk = self.directory.join(format!("disk-{}", machine.name));
            std::fs::create_dir(&disk).map_err(|error| format!("{}: {error}", disk.display()))?;
            mount(&disk, &format!("size={DISK_BYTES}"))?;
            machine.data = disk.join(&machine.name);
            machine.disk = Some(disk);
        }
        Ok(())
    }

    /// Only so many more bytes fit on a machine's disk; nothing ends that.
    pub fn fill_disk(&self, index: usize, free_bytes: Option<u64>) -> Result<(), String> {
        let Some(disk) = &self.machines[index].disk else {
            return Ok(());
        };
        let Some(free_bytes) = free_bytes else {
            return mount(disk, &format!("remount,size={DISK_BYTES}"));
        };
        // A member may write between the measurement and the change, which is then refused.
        let mut filled = Ok(());
        for _ in 0..RESIZE_ATTEMPTS {
            let size = used_bytes(disk)? + free_bytes;
            filled = mount(disk, &format!("remount,size={size}"));
            if filled.is_ok() {
                break;
            }
        }
        filled
    }

    /// Starts the founding members.
    pub fn bootstrap(&mut self) -> Result<(), String> {
        let pair = |index| format!("{}={}", self.name(index), self.peer_url(index));
        let initial: Vec<_> = (0..self.size()).map(pair).collect();
        let initial = initial.join(",");
        (0..self.size()).try_for_each(|index| self.launch(index, &initial, "new"))
    }

    /// Starts a member for the first time.
    pub fn launch(&mut self, index: usize, initial: &str, state: &str) -> Result<(), String> {
        let (peer_url, client_url) = (self.peer_url(index), self.client_url(index));
        let machine = &mut self.machines[index];
        let member_flags = MemberFlags {
            name: &machine.name,
            data: &machine.data,
            peer_url: &peer_url,
            client_url: &client_url,
            token: "scenario",
        };
        let mut arguments = member_flags.arguments(initial, state);
        arguments.extend_from_slice(&self.server.flags);
        machine.process.set_arguments(arguments);
        machine.process.start()?;
        machine.state = State::Up;
        Ok(())
    }

    /// The member of a machine is gone with its disk; another one gets its place, its address and an empty folder, and is
    /// still to be launched.
    pub fn replace(&mut self, index: usize) {
        let old = &mut self.machines[index];
        old.process.kill();
        let (host, disk, data) = (old.host.clone(), old.disk.clone(), old.data.clone());
        let _ = std::fs::remove_dir_all(data);
        let is_powered_off = old.is_powered_off;
        let machine = self.new_machine(host, disk);
        self.machines[index] = Machine {
            is_powered_off,
            ..machine
        };
    }

    /// How many machines there are.
    pub fn size(&self) -> usize {
        self.machines.len()
    }

    /// What a member is called.
    pub fn name(&self, index: usize) -> &str {
        &self.machines[index].name
    }

    /// Where a member keeps its data.
    pub fn data(&self, index: usize) -> &Path {
        &self.machines[index].data
    }

    /// What a member's process does.
    pub fn state(&self, index: usize) -> State {
        self.machines[index].state
    }

    /// Where a member listens for clients.
    pub fn client_url(&self, index: usize) -> String {
        format!("http://{}:2379", self.machines[index].host.address)
    }

    /// Where a member listens for members.
    pub fn peer_url(&self, index: usize) -> String {
        format!("http://{}:2380", self.machines[index].host.address)
    }

    /// `kill -9`.
    pub fn kill(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.process.kill();
        machine.state = State::Down;
    }

    /// The machine is cut off from all others, and its process is killed.
    pub fn power_off(&mut self, index: usize) {
        self.machines[index].is_powered_off = true;
        self.update_links();
        self.kill(index);
    }

    /// Starts a process again, if it does not run.
    pub fn restart(&mut self, index: usize) -> Result<(), String> {
        if self.machines[index].is_powered_off {
            self.machines[index].is_powered_off = false;
            self.update_links();
        }
        let machine = &mut self.machines[index];
        if machine.state == State::Down {
            machine.process.start()?;
            machine.state = State::Up;
        }
        Ok(())
    }

    /// SIGSTOP or SIGCONT.
    pub fn pause(&mut self, index: usize, is_paused: bool) {
        let machine = &mut self.machines[index];
        let (from, to, signal) = match is_paused {
            true => (State::Up, State::Paused, "-STOP"),
            false => (State::Paused, State::Up, "-CONT"),
        };
        if machine.state == from {
            machine.process.signal(signal);
            machine.state = to;
        }
    }

    /// Why a process has ended by itself; it is down from now on.
    pub fn poll_exit(&mut self, index: usize) -> Option<String> {
        let machine = &mut self.machines[index];
        let status = machine
            .process
            .exit_status()
            .filter(|_| machine.state == State::Up)?;
        let reason = machine.process.exit_reason();
        machine.process.kill();
        machine.state = State::Down;
        Some(format!("{} exited ({status}): {reason}", machine.name))
    }

    /// Resets all connections of a machine.
    pub fn reset_connections(&self, index: usize) -> Result<(), String> {
        self.machines[index].host.reset_connections()
    }

    /// Cuts ways between machines for a cause, or ends what it has cut.
    pub fn set_partition(&mut self, fault_id: usize, links: Option<BTreeSet<(usize, usize)>>) {
        match links {
            Some(links) => self.partitions.insert(fault_id, links),
            None => self.partitions.remove(&fault_id),
        };
        self.update_links();
    }

    /// Spoils the ways of a machine for a cause, or ends that.
    pub fn set_link_fault(&mut self, fault_id: usize, fault: Option<(usize, LinkFault)>) {
        match fault {
            Some(fault) => self.link_faults.insert(fault_id, fault),
            None => self.link_faults.remove(&fault_id),
        };
        self.update_links();
    }

    /// From now on nothing is wrong with any way.
    pub fn heal_network(&mut self) {
        self.partitions.clear();
        self.link_faults.clear();
        self.base_quality = LinkQuality::default();
        self.update_links();
    }

    /// Makes each way what it should be by all that is known.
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
        for machine in &mut self.machines {
            machine.process.kill();
            if let Some(disk) = &machine.disk {
                let _ = Command::new("umount").arg(disk).output();
            }
        }
    }
}

fn mount(directory: &Path, options: &str) -> Result<(), String> {
    let output = Command::new("mount")
        .args(["-t", "tmpfs", "-o", options, "tmpfs"])
        .arg(directory)
        .output()
        .map_err(|error| format!("mount: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Bytes that files have on a file system of its own.
fn used_bytes(directory: &Path) -> Result<u64, String> {
    let output = Command::new("df")
        .args(["--block-size=1", "--output=used"])
        .arg(directory)
        .output()
        .map_err(|error| format!("df: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let bytes = text
        .lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok());
    bytes.ok_or_else(|| {
        format!(
            "cannot parse the output of df for {}: {text:?}",
            directory.display()
        )
    })
}
