//! The `defrag` command, which defragments each endpoint in turn.

use std::ffi::OsString;
use std::time::Instant;

use clap::Args;
use quorate_etcd_cli::go::duration;

use super::endpoint;
use crate::failure::{Failure, describe_error, print_stderr};
use crate::globals::{CallTimeout, Context};
use crate::output::write;

/// Flags of `defrag`.
#[derive(Debug, Args)]
pub(crate) struct Defrag {
    /// use all endpoints from the cluster member list
    #[arg(long)]
    cluster: bool,
    #[arg(hide = true)]
    args: Vec<OsString>,
}

impl Defrag {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = context.open(CallTimeout::FromFlag).await?;
        let mut has_failed = false;
        for client in endpoint::clients(&session, self.cluster).await? {
            let name = endpoint::name(&client);
            let start = Instant::now();
            let result = client.defragment().await;
            let took = duration::format(start.elapsed());
            match result {
                Ok(_) => {
                    write(format!(
                        "Finished defragmenting etcd member[{name}]. took {took}\n"
                    ))?;
                }
                Err(error) => {
                    let error = describe_error(&error);
                    print_stderr(format_args!(
                        "Failed to defragment etcd member[{name}]. took {took}. ({error})"
                    ));
                    has_failed = true;
                }
            }
        }
        Failure::silent_if(has_failed)
    }
}
