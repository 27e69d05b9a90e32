//! Checks the messages against etcd's wire format.

mod descriptors;
mod read;
mod vectors;
