//! Tests of the peer transport over real TCP, including connections from unknown peers.

mod etcd;
mod fixed_node;
mod forwarding;
mod links;
mod member;
mod port;
mod probes;
mod unknown_peers;
