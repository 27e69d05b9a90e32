//! The `version` command. It prints the version of etcdctl that quoratectl is compatible with. The
//! output has etcdctl's exact format, because tools parse it.

use quorate_proto::ETCD_VERSION;

use crate::failure::Failure;

pub(super) fn run() -> Result<(), Failure> {
    crate::output::write(format!(
        "etcdctl version: {ETCD_VERSION}\nAPI version: 3.7\n"
    ))
}
