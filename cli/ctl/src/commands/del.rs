//! The `del` command, which deletes a key or a range of keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::Args;
use quorate_etcd_cli::go::quote::quote;
use quorate_proto::etcdserverpb as pb;

use crate::failure::{Failure, print_stderr};
use crate::globals::{CallTimeout, Context};
use crate::output::Output;
use crate::range::key_range;

/// Time that `del KEY RANGE_END` waits after printing a warning, so that the user can cancel it.
/// `--range` skips the wait.
const RANGE_WARNING_DELAY: Duration = Duration::from_secs(2);

/// Arguments of `del`, on the command line or in a `txn` operation.
#[derive(Debug, Args)]
pub(crate) struct Del {
    /// <key> [range_end]
    args: Vec<OsString>,
    /// delete keys with matching prefix
    #[arg(long)]
    prefix: bool,
    /// return deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,
    /// delete keys that are greater than or equal to the given key using byte compare
    #[arg(long)]
    from_key: bool,
    /// delete range of keys
    #[arg(long)]
    range: bool,
}

impl Del {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = self.request()?;
        let session = context.open(CallTimeout::FromFlag).await?;
        let response = session.client.delete_range(request).await?;
        session.printer.print(Output::Delete(&response))
    }

    /// Builds the request from the arguments. If a range end is given without `--range`, prints a
    /// warning and sleeps so that the user can cancel.
    pub(crate) fn request(self) -> Result<pb::DeleteRangeRequest, Failure> {
        let args: Vec<Vec<u8>> = self.args.into_iter().map(OsStringExt::into_vec).collect();
        let (key, range_end) = match args.as_slice() {
            [key] => (key.clone(), None),
            [key, range_end] => (key.clone(), Some(range_end.clone())),
            _ => {
                return Err(Failure::arguments(
                    "del command needs one argument as key and an optional argument as range_end",
                ));
            }
        };
        if self.prefix && self.from_key {
            return Err(Failure::arguments(
                "`--prefix` and `--from-key` cannot be set at the same time, choose one",
            ));
        }
        if let Some(range_end) = &range_end {
            if self.prefix || self.from_key {
                return Err(Failure::arguments(
                    "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
                ));
            }
            if !self.range {
                print_stderr(format_args!(
                    "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 \
                     seconds to cancel. You can provide `--range` flag to avoid the delay.",
                    quote(&key),
                    quote(range_end)
                ));
                std::thread::sleep(RANGE_WARNING_DELAY);
            }
        }
        let (key, range_end) = key_range(key, range_end, self.prefix, self.from_key);
        Ok(pb::DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: self.prev_kv,
        })
    }
}
