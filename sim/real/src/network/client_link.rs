//! A link of limited bandwidth from one member to the clients.
//!
//! The link is a veth pair with a token bucket filter. It bypasses the virtual switch, where bulk
//! traffic would delay the frames of the clusters that run at the same time.

use super::{Host, run};

/// The address of this process and of the clients on the virtual network.
const CLIENTS: &str = "10.77.0.254";
/// A long queue, so that the link delays a burst instead of dropping it.
const QUEUE: &str = "burst 128kb latency 3s";

/// Carries all traffic between a host and the clients, including that of open connections, until
/// it is dropped.
pub(crate) struct ClientLink {
    /// The name of both ends.
    device: String,
}

impl ClientLink {
    pub(crate) fn new(host: &Host, mbit_per_second: u32) -> Result<Self, String> {
        let (member, on_host) = (&host.address, host.command().join(" "));
        let (device, pid) = (format!("to{member}"), std::process::id());
        run(&format!(
            "{on_host} ip link add {device} type veth peer name {device} netns {pid}"
        ))?;
        let link = Self { device };
        let device = &link.device;
        // The routes have the same congestion control as the rest of the virtual network.
        for command in [
            format!(
                "{on_host} tc qdisc add dev {device} root tbf rate {mbit_per_second}mbit {QUEUE}"
            ),
            format!("{on_host} ip link set {device} up"),
            format!("ip link set {device} up"),
            format!("{on_host} ip route add {CLIENTS} dev {device} src {member} congctl cubic"),
            format!("ip route add {member} dev {device} src {CLIENTS} congctl cubic"),
        ] {
            run(&command)?;
        }
        Ok(link)
    }
}

impl Drop for ClientLink {
    fn drop(&mut self) {
        if let Err(error) = run(&format!("ip link delete {}", self.device)) {
            eprintln!("cannot remove the slow link: {error}");
        }
    }
}
