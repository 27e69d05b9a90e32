//! The `compaction` command, which discards the key history before a revision.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use quorate_etcd_cli::go::number::parse_int;
use quorate_proto::etcdserverpb as pb;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};

/// Flags of `compaction`.
#[derive(Debug, Args)]
pub(crate) struct Compaction {
    /// <revision>
    args: Vec<OsString>,
    /// 'true' to wait for compaction to physically remove all old revisions
    #[arg(long)]
    physical: bool,
}

impl Compaction {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let [revision] = self.args.as_slice() else {
            return Err(Failure::arguments("compaction command needs 1 argument"));
        };
        let revision = parse_int(revision.as_bytes(), 10).map_err(Failure::general)?;
        let session = context.open(CallTimeout::FromFlag).await?;
        let request = pb::CompactionRequest {
            revision,
            physical: self.physical,
        };
        session.client.compact(request).await?;
        crate::output::write(format!("compacted revision {revision}\n"))
    }
}
