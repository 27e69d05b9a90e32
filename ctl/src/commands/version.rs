//! The `version` command. It prints the etcdctl version that quoratectl is compatible with, in
//! etcdctl's format, because tools parse it.

use quorate_proto::ETCD_VERSION;

use crate::failure::Failure;

pub(super) fn run() -> Result<(), Failure> {
    crate::output::write(format!(
        "etcdctl version: {ETCD_VERSION}\nAPI version: 3.7\n"
    ))
}
