//! Compatibility tests for the tools and distributions that launch etcd ("consumers"). Each test
//! uses the exact flags, environment variables and files of one consumer, and checks the behavior
//! that its scripts and probes rely on.

#[path = "../members/authority.rs"]
#[expect(dead_code, reason = "the member tests use more of this module")]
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
