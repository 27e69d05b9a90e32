//! The members of a cluster as processes, each on a machine of its own: a network namespace with an address and a folder.
//!
//! What goes wrong may overlap: a way is cut while any of its causes lasts, and as bad as all that spoils it make it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::network::{Host, Network, Quality};
use crate::process::Process;
use crate::server::{Seat, Server};

/// What a small disk holds until it is to be full.
const ROOM_BYTES: u64 = 1 << 30;

/// So often a disk is measured while its process writes.
const ATTEMPTS: usize = 20;

/// The members, by the places of their machines.
pub struct Cluster {
    machines: Vec<Machine>,
    server: Server,
    directory: PathBuf,
    /// Members so far: names are never given twice.
    made: usize,
    /// Ways that are cut, by what cuts them.
    cuts: BTreeMap<usize, BTreeSet<(usize, usize)>>,
    /// How ways carry frames if nothing spoils them.
    usual: Quality,
    /// What spoils the ways of a machine, by its cause.
    spoilt: BTreeMap<usize, (usize, Spoil)>,
}

/// What can be wrong with the ways of a machine.
#[derive(Clone, Copy, Debug)]
pub enum Spoil {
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
    is_dark: bool,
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
        usual: Quality,
    ) -> Result<Self, String> {
        let mut cluster = Self {
            machines: Vec::new(),
            server,
            directory: directory.to_path_buf(),
            made: 0,
            cuts: BTreeMap::new(),
            usual,
            spoilt: BTreeMap::new(),
        };
        for _ in 0..members {
            let host = network.add_host()?;
            let machine = cluster.machine(host, None);
            cluster.machines.push(machine);
        }
        cluster.join_ways();
        Ok(cluster)
    }

    /// A machine with a new member on it, whose data directory is not there yet.
    fn machine(&mut self, host: Host, disk: Option<PathBuf>) -> Machine {
        self.made += 1;
        let name = format!("m{}", self.made);
        let folder = disk.as_deref().unwrap_or(&self.directory);
        let mut command = host.command();
        command.push(self.server.binary.to_string_lossy().into_owned());
        let log = self.directory.join(format!("{name}.log"));
        Machine {
            data: folder.join(&name),
            process: Process::new(command, Vec::new(), log),
            host,
            name,
            state: State::Down,
            is_dark: false,
            disk,
        }
    }

    /// Gives each machine a file system of its own, which can be full.
    pub fn limit_disks(&mut self) -> Result<(), String> {
        for machine in &mut self.machines {
            let disk = self.directory.join(format!("disk-{}", machine.name));
            std::fs::create_dir(&disk).map_err(|error| format!("{}: {error}", disk.display()))?;
            mount(&disk, &format!("size={ROOM_BYTES}"))?;
            machine.data = disk.join(&machine.name);
            machine.disk = Some(disk);
        }
        Ok(())
    }

    /// Only so many more bytes fit on a machine's disk; nothing ends that.
    pub fn fill_disk(&self, place: usize, room: Option<u64>) -> Result<(), String> {
        let Some(disk) = &self.machines[place].disk else {
            return Ok(());
        };
        let Some(room) = room else {
            return mount(disk, &format!("remount,size={ROOM_BYTES}"));
        };
        // A member may write between the measurement and the change, which is then refused.
        let mut filled = Ok(());
        for _ in 0..ATTEMPTS {
            let size = used(disk)? + room;
            filled = mount(disk, &format!("remount,size={size}"));
            if filled.is_ok() {
                break;
            }
        }
        filled
    }

    /// Starts the founding members.
    pub fn found(&mut self) -> Result<(), String> {
        let pair = |place| format!("{}={}", self.name(place), self.peer_url(place));
        let initial: Vec<_> = (0..self.size()).map(pair).collect();
        let initial = initial.join(",");
        (0..self.size()).try_for_each(|place| self.launch(place, &initial, "new"))
    }

    /// Starts a member for the first time.
    pub fn launch(&mut self, place: usize, initial: &str, state: &str) -> Result<(), String> {
        let (peer_url, client_url) = (self.peer_url(place), self.client_url(place));
        let machine = &mut self.machines[place];
        let seat = Seat {
            name: &machine.name,
            data: &machine.data,
            peer_url: &peer_url,
            client_url: &client_url,
            token: "scenario",
        };
        let mut arguments = seat.arguments(initial, state);
        arguments.extend_from_slice(&self.server.flags);
        machine.process.set_arguments(arguments);
        machine.process.start()?;
        machine.state = State::Up;
        Ok(())
    }

    /// The member of a machine is gone with its disk; another one gets its place, its address and an empty folder, and is
    /// still to be launched.
    pub fn replace(&mut self, place: usize) {
        let old = &mut self.machines[place];
        old.process.kill();
        let (host, disk, data) = (old.host.clone(), old.disk.clone(), old.data.clone());
        let _ = std::fs::remove_dir_all(data);
        let is_dark = old.is_dark;
        let machine = self.machine(host, disk);
        self.machines[place] = Machine { is_dark, ..machine };
    }

    /// How many machines there are.
    pub fn size(&self) -> usize {
        self.machines.len()
    }

    /// What a member is called.
    pub fn name(&self, place: usize) -> &str {
        &self.machines[place].name
    }

    /// Where a member keeps its data.
    pub fn data(&self, place: usize) -> &Path {
        &self.machines[place].data
    }

    /// What a member's process does.
    pub fn state(&self, place: usize) -> State {
        self.machines[place].state
    }

    /// Where a member listens for clients.
    pub fn client_url(&self, place: usize) -> String {
        format!("http://{}:2379", self.machines[place].host.address)
    }

    /// Where a member listens for members.
    pub fn peer_url(&self, place: usize) -> String {
        format!("http://{}:2380", self.machines[place].host.address)
    }

    /// `kill -9`.
    pub fn kill(&mut self, place: usize) {
        let machine = &mut self.machines[place];
        machine.process.kill();
        machine.state = State::Down;
    }

    /// The machine is cut off from all others, and its process is killed.
    pub fn go_dark(&mut self, place: usize) {
        self.machines[place].is_dark = true;
        self.join_ways();
        self.kill(place);
    }

    /// Starts a process again, if it does not run.
    pub fn restart(&mut self, place: usize) -> Result<(), String> {
        if self.machines[place].is_dark {
            self.machines[place].is_dark = false;
            self.join_ways();
        }
        let machine = &mut self.machines[place];
        if machine.state == State::Down {
            machine.process.start()?;
            machine.state = State::Up;
        }
        Ok(())
    }

    /// SIGSTOP or SIGCONT.
    pub fn pause(&mut self, place: usize, is_paused: bool) {
        let machine = &mut self.machines[place];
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
    pub fn ended(&mut self, place: usize) -> Option<String> {
        let machine = &mut self.machines[place];
        let status = machine
            .process
            .ended()
            .filter(|_| machine.state == State::Up)?;
        let words = machine.process.last_words();
        machine.process.kill();
        machine.state = State::Down;
        Some(format!("{} exited ({status}): {words}", machine.name))
    }

    /// Resets all connections of a machine.
    pub fn reset_connections(&self, place: usize) -> Result<(), String> {
        self.machines[place].host.reset_connections()
    }

    /// Cuts ways between machines for a cause, or ends what it has cut.
    pub fn cut(&mut self, cause: usize, ways: Option<BTreeSet<(usize, usize)>>) {
        match ways {
            Some(ways) => self.cuts.insert(cause, ways),
            None => self.cuts.remove(&cause),
        };
        self.join_ways();
    }

    /// Spoils the ways of a machine for a cause, or ends that.
    pub fn spoil(&mut self, cause: usize, spoil: Option<(usize, Spoil)>) {
        match spoil {
            Some(spoil) => self.spoilt.insert(cause, spoil),
            None => self.spoilt.remove(&cause),
        };
        self.join_ways();
    }

    /// From now on nothing is wrong with any way.
    pub fn heal_ways(&mut self) {
        self.cuts.clear();
        self.spoilt.clear();
        self.usual = Quality::default();
        self.join_ways();
    }

    /// Makes each way what it should be by all that is known.
    fn join_ways(&self) {
        for (from, machine) in self.machines.iter().enumerate() {
            machine.host.hide(machine.is_dark);
            for (to, other) in self.machines.iter().enumerate() {
                if from == to {
                    continue;
                }
                let mut cuts = self.cuts.values();
                let is_cut = cuts.any(|ways| ways.contains(&(from, to)));
                if is_cut || machine.is_dark || other.is_dark {
                    machine.host.cut_way_to(&other.host);
                } else {
                    machine.host.mend_way_to(&other.host);
                }
                let spoilt = self.spoilt.values();
                let spoilt = spoilt.filter(|(place, _)| [from, to].contains(place));
                let quality = spoilt.fold(self.usual, |quality, (_, spoil)| spoil.apply(quality));
                machine.host.shape_way_to(&other.host, quality);
            }
        }
    }
}

impl Spoil {
    fn apply(self, quality: Quality) -> Quality {
        match self {
            Self::Slow(times) => Quality {
                delay: quality.delay.saturating_mul(times as u32),
                ..quality
            },
            Self::Lossy(loss_ppm) => Quality {
                loss_ppm: quality.loss_ppm.max(loss_ppm),
                ..quality
            },
            Self::Narrow(bytes_per_second) => Quality {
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

fn mount(folder: &Path, options: &str) -> Result<(), String> {
    let output = Command::new("mount")
        .args(["-t", "tmpfs", "-o", options, "tmpfs"])
        .arg(folder)
        .output()
        .map_err(|error| format!("mount: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Bytes that files have on a file system of its own.
fn used(folder: &Path) -> Result<u64, String> {
    let output = Command::new("df")
        .args(["--block-size=1", "--output=used"])
        .arg(folder)
        .output()
        .map_err(|error| format!("df: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let used = text
        .lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok());
    used.ok_or_else(|| {
        format!(
            "cannot parse the output of df for {}: {text:?}",
            folder.display()
        )
    })
}
