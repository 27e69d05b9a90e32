//! A network of this process alone: one namespace for each member, and this process as the [switch](switch) between them.
//!
//! The process begins again in namespaces of its own (`unshare`), as root or as a user who may have them; all of it is
//! gone when the process ends.
//!
//! ```text
//!   this process, 10.77.0.254 ── switch ─┬── member, 10.77.0.1
//!                                        └── member, 10.77.0.2
//! ```

mod switch;

use std::cell::Cell;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

use tokio::runtime::Runtime;
use tokio_tun::{Tun, TunBuilder};

pub use crate::compat::network::*;
pub use switch::LinkQuality;
use switch::Switch;

/// Set for the process that is in namespaces of its own.
const IN_NAMESPACES_VAR: &str = "IN_OWN_NAMESPACES";
/// This process's own number among the hosts.
const CLIENT_HOST: u8 = 254;
/// What must be permitted: everything that is done later.
const CAPABILITY_PROBE: &str = "mount -t tmpfs tmpfs /run && ip link set lo up && ip tuntap add mode tap name probe && ip netns add inner \
                     && ip link set probe netns inner && ip netns exec inner true";

/// The switch, and the addresses that have been given.
pub struct Network {
    host_count: Cell<u8>,
    /// Where the switch works, beside whatever this process does. There until the end.
    runtime: Option<Runtime>,
    switch: Arc<Switch>,
}

/// A namespace with a card on the switch.
#[derive(Clone)]
pub struct Host {
    number: u8,
    name: String,
    /// Its address.
    pub address: String,
    switch: Arc<Switch>,
}

/// Lets this process begin again where it may make networks. Returns if it is there already, or why it cannot be.
pub fn enter() -> Result<(), String> {
    reexec_in_namespaces(CAPABILITY_PROBE)
}

/// The same without any way out, nor in: there is nothing but 127.0.0.1.
pub fn enter_loopback_only() -> Result<(), String> {
    reexec_in_namespaces("ip link set lo up")?;
    run("ip link set lo up")
}

/// Whether [`enter`] would succeed, or why not.
pub fn check() -> Result<(), String> {
    unshare_flags(CAPABILITY_PROBE).map(|_| ())
}

fn reexec_in_namespaces(probe: &str) -> Result<(), String> {
    if std::env::var_os(IN_NAMESPACES_VAR).is_some() {
        return Ok(());
    }
    let executable = std::env::current_exe().map_err(|error| error.to_string())?;
    let error = Command::new("unshare")
        .args(unshare_flags(probe)?)
        .arg("--")
        .arg(executable)
        .args(std::env::args_os().skip(1))
        .env(IN_NAMESPACES_VAR, "1")
        .exec();
    Err(format!("unshare: {error}"))
}

/// The flags with which `unshare` makes namespaces in which something can be done.
fn unshare_flags(probe: &str) -> Result<&'static [&'static str], String> {
    let as_root: &[_] = &["--net", "--mount"];
    let as_user: &[_] = &["--map-root-user", "--net", "--mount"];
    let mut last_error = String::new();
    for candidate in [as_root, as_user] {
        let probe = Command::new("unshare")
            .args(candidate)
            .args(["sh", "-c", probe])
            .output()
            .map_err(|error| format!("unshare: {error}"))?;
        if probe.status.success() {
            return Ok(candidate);
        }
        last_error = String::from_utf8_lossy(&probe.stderr).trim().to_string();
    }
    Err(last_error.replace('\n', "; "))
}

impl Network {
    /// The switch, with this process on it; [`enter`] has succeeded.
    pub fn new() -> Result<Self, String> {
        run("mount -t tmpfs tmpfs /run")?;
        run("ip link set lo up")?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let switch = Switch::start(runtime.handle());
        let network = Self {
            host_count: Cell::new(0),
            runtime: Some(runtime),
            switch,
        };
        let tap = network.create_tap("clients")?;
        run(&format!(
            "ip link set clients address {}",
            format_mac(CLIENT_HOST)
        ))?;
        run(&format!(
            "ip address add 10.77.0.{CLIENT_HOST}/24 dev clients"
        ))?;
        run("ip link set clients up")?;
        network.attach(CLIENT_HOST, tap);
        Ok(network)
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("it is there until the end")
    }

    fn create_tap(&self, name: &str) -> Result<Tun, String> {
        let _context = self.runtime().enter();
        let devices = TunBuilder::new().name(name).tap().build();
        let mut devices =
            devices.map_err(|error| format!("cannot create the TAP device {name}: {error}"))?;
        devices
            .pop()
            .ok_or_else(|| format!("the TAP device {name} was not created"))
    }

    fn attach(&self, host: u8, tap: Tun) {
        self.switch.add(self.runtime().handle(), host, tap);
    }

    /// What ways lose and delay follows from this seed from now on.
    pub fn set_seed(&self, seed: u64) {
        self.switch.set_seed(seed);
    }

    /// A new host that reaches all others.
    pub fn add_host(&self) -> Result<Host, String> {
        let number = self.host_count.get() + 1;
        assert!(
            number < CLIENT_HOST,
            "too many members for one test network"
        );
        self.host_count.set(number);
        let (name, address) = (format!("host{number}"), format!("10.77.0.{number}"));
        let tap = self.create_tap(&format!("port{number}"))?;
        run(&format!("ip netns add {name}"))?;
        run(&format!(
            "ip link set port{number} address {}",
            format_mac(number)
        ))?;
        run(&format!("ip link set port{number} netns {name} name eth0"))?;
        run(&format!("ip -n {name} address add {address}/24 dev eth0"))?;
        run(&format!("ip -n {name} link set eth0 up"))?;
        run(&format!("ip -n {name} link set lo up"))?;
        self.attach(number, tap);
        Ok(Host {
            number,
            name,
            address,
            switch: Arc::clone(&self.switch),
        })
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // It may be dropped where nothing may wait.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Host {
    /// What runs a program there that ends with this process.
    pub fn command(&self) -> Vec<String> {
        let words = ["ip", "netns", "exec", &self.name];
        let words = words.into_iter().chain(["setpriv", "--pdeathsig", "KILL"]);
        words.map(String::from).collect()
    }

    /// Nothing that this host sends reaches the other one any more.
    pub fn block_link_to(&self, other: &Self) {
        self.switch.set_blocked(self.number, other.number, true);
    }

    /// The way is there again.
    pub fn unblock_link_to(&self, other: &Self) {
        self.switch.set_blocked(self.number, other.number, false);
    }

    /// Nothing that this process sends reaches the host any more, nor the other way round; or it does again.
    pub fn block_clients(&self, is_blocked: bool) {
        self.switch
            .set_blocked(CLIENT_HOST, self.number, is_blocked);
        self.switch
            .set_blocked(self.number, CLIENT_HOST, is_blocked);
    }

    /// How the way to another host carries frames from now on.
    pub fn set_link_quality_to(&self, other: &Self, quality: LinkQuality) {
        self.switch.set_quality(self.number, other.number, quality);
    }

    /// Resets all connections of the host.
    pub fn reset_connections(&self) -> Result<(), String> {
        let name = &self.name;
        run(&format!("ip netns exec {name} ss -K dst 10.77.0.0/24"))
    }
}

/// The hardware address of a host's card.
fn mac_address(host: u8) -> [u8; 6] {
    [2, 0, 0, 0, 0, host]
}

fn format_mac(host: u8) -> String {
    let bytes = mac_address(host).map(|byte| format!("{byte:02x}"));
    bytes.join(":")
}

fn run(line: &str) -> Result<(), String> {
    let words: Vec<_> = line.split_whitespace().collect();
    let output = Command::new(words[0])
        .args(&words[1..])
        .output()
        .map_err(|error| format!("{line}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(format!("{line}: {}", error.trim()))
}
