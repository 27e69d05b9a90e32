//! Those who start etcd: each with the very flags, variables and files that it writes, and with what its scripts and probes
//! then expect.

#[path = "../members/authority.rs"]
#[expect(dead_code, reason = "the members' tests want more of it")]
mod authority;
mod bitnami;
mod debian;
mod kubeadm;
mod node;
mod openshift;
mod operator;
#[path = "../members/ports.rs"]
mod ports;
#[path = "../members/process.rs"]
mod process;
mod requests;
mod rke2;
mod talos;
