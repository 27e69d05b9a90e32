//! Maps madsim nodes to machine indexes, and machine indexes to network addresses.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use madsim::task::NodeId;

/// The address of the gRPC proxy, which runs on the first client machine.
pub(crate) const PROXY_ADDRESS: &str = "10.0.1.1:23790";

thread_local! {
    /// The madsim node of each member, by machine index.
    static NODES: RefCell<Vec<NodeId>> = const { RefCell::new(Vec::new()) };
}

/// Returns the machine index of the member that runs the current task, or `None` if the task runs
/// elsewhere, such as on a client.
pub fn current_machine() -> Option<usize> {
    let node = madsim::plugin::node();
    NODES.with_borrow(|nodes| nodes.iter().position(|known| *known == node))
}

/// Registers `node` under the next machine index.
pub(crate) fn add(node: NodeId) {
    NODES.with_borrow_mut(|nodes| nodes.push(node));
}

/// Returns the IP address of a member.
pub(crate) fn member_ip(machine: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, machine as u8 + 1).into()
}

/// Returns the client URL of a member.
pub fn client_url(machine: usize) -> String {
    format!("http://{}:2379", member_ip(machine))
}

/// Returns the machine index of the member with this client URL, or `None` for the proxy.
pub(crate) fn member_with_url(url: &str) -> Option<usize> {
    let address: SocketAddr = url.strip_prefix("http://")?.parse().ok()?;
    member_at(address.ip())
}

/// Returns the peer URL of a member. It listens on two ports, so that its URL can change.
pub(crate) fn peer_url(machine: usize, has_moved: bool) -> String {
    format!("http://{}:{}", member_ip(machine), peer_port(has_moved))
}

pub(crate) fn peer_port(has_moved: bool) -> u16 {
    2380 + u16::from(has_moved)
}

/// Returns the machine index of the member with this address.
pub(crate) fn member_at(ip: IpAddr) -> Option<usize> {
    match ip {
        IpAddr::V4(ip) if ip.octets()[2] == 0 => usize::from(ip.octets()[3]).checked_sub(1),
        _ => None,
    }
}
