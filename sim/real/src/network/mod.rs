//! A private virtual network. Each member gets a network namespace, and this process acts as the
//! Ethernet [switch](switch) between them.
//!
//! The process first re-executes itself under `unshare`, which needs root or unprivileged user
//! namespaces. The whole network disappears when the process exits.
//!
//! ```text
//!   this process, 10.77.0.254 ── switch ─┬── member, 10.77.0.1
//!                                        └── member, 10.77.0.2
//! ```

mod client_link;
mod filter;
mod switch;
mod tap;

use std::cell::Cell;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;

pub(crate) use client_link::ClientLink;
pub use filter::Filter;
pub(crate) use switch::Link;
pub use switch::LinkQuality;
use switch::Switch;
use tap::Tap;

/// The environment variable that marks a process as already re-executed in private namespaces.
const IN_NAMESPACES_VAR: &str = "IN_OWN_NAMESPACES";
/// The last octet of this process's IP address on the virtual network. The workload clients run in
/// this process.
const CLIENT_HOST: u8 = 254;
/// This process has a further address for the open-loop clients of each region, from this one up.
const FIRST_REGION_HOST: u8 = 200;
/// The route between hosts. It fixes the congestion control, which a namespace otherwise inherits
/// from the machine, and which decides when TCP retransmits after a fault.
const ROUTE: &str = "10.77.0.0/24 congctl cubic";
/// A shell script that tries the privileged operations needed to build the network.
const CAPABILITY_PROBE: &str = "mount -t tmpfs tmpfs /run && ip link set lo up && ip tuntap add mode tap name probe && ip netns add inner \
                     && ip link set probe netns inner && ip netns exec inner true";

/// A virtual switch and the hosts attached to it.
pub struct Network {
    host_count: Cell<u8>,
    /// A dedicated runtime, so the switch forwards frames even while the caller is busy. `None`
    /// only during drop.
    runtime: Option<Runtime>,
    switch: Arc<Switch>,
}

/// A network namespace with a TAP device that is attached to the switch.
#[derive(Clone)]
pub struct Host {
    number: u8,
    name: String,
    /// The host's IPv4 address.
    pub address: String,
    switch: Arc<Switch>,
}

/// The other end of a host's link.
#[derive(Clone, Copy)]
pub(crate) enum Remote<'a> {
    Host(&'a Host),
    /// The open-loop clients in the region with this index.
    Clients(usize),
}

impl Remote<'_> {
    fn number(self) -> u8 {
        match self {
            Self::Host(host) => host.number,
            Self::Clients(region) => FIRST_REGION_HOST + region as u8,
        }
    }
}

/// Re-executes this process in private network and mount namespaces. When the re-executed process
/// calls this function again, the call returns `Ok`. Returns an error if the namespaces cannot be
/// created.
pub fn enter() -> Result<(), String> {
    reexec_in_namespaces(CAPABILITY_PROBE)
}

/// Re-executes this process like [`enter`], in a namespace that has only the loopback interface.
pub fn enter_loopback_only() -> Result<(), String> {
    reexec_in_namespaces("ip link set lo up")?;
    run("ip link set lo up")
}

/// Checks that [`enter`] would succeed, without re-executing this process.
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

/// Returns `unshare` flags with which the shell command `probe` succeeds. Tries first without a
/// user namespace, and then with one.
fn unshare_flags(probe: &str) -> Result<&'static [&'static str], String> {
    if !cfg!(target_os = "linux") {
        return Err("network namespaces need Linux".to_owned());
    }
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
    /// Starts the virtual Ethernet switch that connects the members, and attaches this process to
    /// the switch. Call [`enter`] first, to move the process into private namespaces.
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
        let (mac, address) = (format_mac(CLIENT_HOST), format!("10.77.0.{CLIENT_HOST}"));
        run(&format!("ip link set clients address {mac}"))?;
        run(&format!("ip address add {address}/24 dev clients"))?;
        run("ip link set clients up")?;
        run(&format!("ip route replace {ROUTE} dev clients"))?;
        network.attach(CLIENT_HOST, tap);
        Ok(network)
    }

    fn runtime(&self) -> &Runtime {
        self.runtime
            .as_ref()
            .expect("the runtime is taken only in drop")
    }

    fn create_tap(&self, name: &str) -> Result<Tap, String> {
        let _context = self.runtime().enter();
        tap::create(name).map_err(|error| format!("cannot create the TAP device {name}: {error}"))
    }

    fn attach(&self, host: u8, tap: Tap) {
        self.switch.add(self.runtime().handle(), host, tap);
    }

    /// Seeds the random frame loss, duplication and delay of all links.
    pub(crate) fn set_seed(&self, seed: u64) {
        self.switch.set_seed(seed);
    }

    /// Gives this process an address for the clients in `region`, which has links of its own.
    pub(crate) fn add_client_address(&self, region: usize) -> Result<IpAddr, String> {
        let address = IpAddr::from([10, 77, 0, Remote::Clients(region).number()]);
        run(&format!("ip address replace {address}/24 dev clients"))?;
        Ok(address)
    }

    /// Creates `count` hosts.
    pub fn add_hosts(&self, count: usize) -> Result<Vec<Host>, String> {
        (0..count).map(|_| self.add_host()).collect()
    }

    /// Creates a host that can reach all other hosts.
    pub fn add_host(&self) -> Result<Host, String> {
        let number = self.host_count.get() + 1;
        assert!(
            number < FIRST_REGION_HOST,
            "too many members for one test network"
        );
        self.host_count.set(number);
        let (name, address) = (format!("host{number}"), format!("10.77.0.{number}"));
        let tap = self.create_tap(&format!("port{number}"))?;
        run(&format!("ip netns add {name}"))?;
        let mac = format_mac(number);
        run(&format!("ip link set port{number} address {mac}"))?;
        run(&format!("ip link set port{number} netns {name} name eth0"))?;
        run(&format!("ip -n {name} address add {address}/24 dev eth0"))?;
        run(&format!("ip -n {name} link set eth0 up"))?;
        run(&format!("ip -n {name} route replace {ROUTE} dev eth0"))?;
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
        // Dropping a runtime blocks, which would panic in an async context.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Host {
    /// Returns a command prefix that runs a binary in this host's namespace. The binary is killed
    /// when this process exits.
    pub fn command(&self) -> Vec<String> {
        let argv = ["ip", "netns", "exec", &self.name];
        let argv = argv.into_iter().chain(["setpriv", "--pdeathsig", "KILL"]);
        argv.map(String::from).collect()
    }

    /// Configures the link from this host to `other`. The opposite direction is not affected.
    pub(crate) fn set_link_to(&self, other: &Self, link: Link) {
        self.switch.set_link(self.number, other.number, link);
    }

    /// Configures both directions between this host and the clients in `region`.
    pub(crate) fn set_client_link(&self, region: usize, link: Link) {
        let clients = Remote::Clients(region).number();
        self.switch.set_link(clients, self.number, link);
        self.switch.set_link(self.number, clients, link);
    }

    /// Blocks or restores traffic in both directions between this host and the test process, in
    /// which the workload clients run.
    pub(crate) fn block_clients(&self, is_blocked: bool) {
        let link = Link {
            is_blocked,
            ..Link::default()
        };
        self.switch.set_link(CLIENT_HOST, self.number, link);
        self.switch.set_link(self.number, CLIENT_HOST, link);
    }

    /// Sets the shortest and the longest one-way latency between this host and `other`.
    pub(crate) fn set_delay_range(&self, other: Remote<'_>, range: (Duration, Duration)) {
        let other = other.number();
        self.switch.set_delay_range(self.number, other, range);
        self.switch.set_delay_range(other, self.number, range);
    }

    /// Resets the TCP connections that the host has accepted on `port`.
    pub fn reset_connections_on(&self, port: u16) -> Result<(), String> {
        let name = &self.name;
        run(&format!("ip netns exec {name} ss -K -t sport = :{port}"))
    }

    /// Resets all of the host's TCP connections on the virtual network.
    pub fn reset_connections(&self) -> Result<(), String> {
        let name = &self.name;
        run(&format!("ip netns exec {name} ss -K dst 10.77.0.0/24"))
    }
}

/// Returns the MAC address of a host's TAP device.
fn mac_address(host: u8) -> [u8; 6] {
    [2, 0, 0, 0, 0, host]
}

fn format_mac(host: u8) -> String {
    let bytes = mac_address(host).map(|byte| format!("{byte:02x}"));
    bytes.join(":")
}

fn run(line: &str) -> Result<(), String> {
    let argv: Vec<_> = line.split_whitespace().collect();
    let output = Command::new(argv[0])
        .args(&argv[1..])
        .output()
        .map_err(|error| format!("{line}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(format!("{line}: {}", error.trim()))
}
