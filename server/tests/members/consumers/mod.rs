//! Compatibility tests for the tools and distributions that launch etcd ("consumers"). Each test
//! uses the exact flags, environment variables and files of one consumer, and checks the behavior
//! that its scripts and probes rely on.

mod bitnami;
mod debian;
mod kubeadm;
mod node;
mod openshift;
mod operator;
mod requests;
mod rke2;
mod talos;
