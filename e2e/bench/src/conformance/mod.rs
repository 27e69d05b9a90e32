//! Conformance tests, which send the same requests to Quorate and etcd and compare the responses.

pub(crate) mod auth_matrix;
pub(crate) mod differential;
pub(crate) mod encodings;
mod random;
