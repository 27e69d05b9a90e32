//! The `put` command, which writes one key.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Args;
use quorate_etcd_cli::go::number::parse_int;
use quorate_proto::etcdserverpb as pb;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

/// Arguments of `put`, on the command line or in a `txn` operation.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// <key> [value]; reads the value from stdin if it is omitted. Put -- before a value that
    /// starts with -
    args: Vec<OsString>,
    /// lease ID (in hexadecimal) to attach to the key
    #[arg(long, default_value = "0")]
    lease: OsString,
    /// return the previous key-value pair before modification
    #[arg(long)]
    prev_kv: bool,
    /// updates the key using its current value
    #[arg(long)]
    ignore_value: bool,
    /// updates the key using its current lease
    #[arg(long)]
    ignore_lease: bool,
}

/// Whether `put` may read its value from stdin when the value argument is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stdin {
    /// Read the value from stdin.
    Value,
    /// Do not read stdin. The put is part of a `txn` command, which reads its operations from
    /// stdin.
    Unavailable,
}

impl Put {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = self.request(Stdin::Value)?;
        let session = context.open(CallTimeout::FromFlag).await?;
        let response = session.client.put(request).await?;
        session.printer.print(Output::Put(&response))
    }

    /// Validates the arguments and builds the put request.
    pub(crate) fn request(self, stdin: Stdin) -> Result<pb::PutRequest, Failure> {
        const USAGE: &str = "put command needs 1 argument and input from stdin or 2 arguments";
        let mut args = self.args.into_iter().map(OsStringExt::into_vec);
        let key = args.next().ok_or_else(|| Failure::arguments(USAGE))?;
        let value = match (self.ignore_value, args.next()) {
            (true, None) => Vec::new(),
            (true, Some(_)) => {
                return Err(Failure::arguments(
                    "put command needs only 1 argument when 'ignore-value' is set",
                ));
            }
            (false, Some(value)) => value,
            (false, None) => {
                let mut value = Vec::new();
                if stdin == Stdin::Value {
                    std::io::stdin().read_to_end(&mut value)?;
                }
                if value.is_empty() {
                    return Err(Failure::arguments(USAGE));
                }
                value
            }
        };
        let lease = parse_int(self.lease.as_bytes(), 16).map_err(|error| {
            Failure::arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
        })?;
        Ok(pb::PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}
