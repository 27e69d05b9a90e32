//! The `move-leader` command: finds the leader among the endpoints and requests a leadership
//! transfer from it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use quorate_etcd_cli::go::number::parse_uint;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

/// Flags of `move-leader`.
#[derive(Debug, Args)]
pub(crate) struct MoveLeader {
    /// <transferee-member-id>
    args: Vec<OsString>,
}

impl MoveLeader {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let [target] = self.args.as_slice() else {
            return Err(Failure::arguments("move-leader command needs 1 argument"));
        };
        let to = parse_uint(target.as_bytes(), 16).map_err(Failure::arguments)?;
        let session = context.open(CallTimeout::FromFlag).await?;
        for endpoint in session.client.endpoints() {
            let client = session.client.with_endpoint(endpoint.clone())?;
            let status = client.status().await?;
            let from = status.leader;
            if status.header.is_some_and(|header| header.member_id == from) {
                let response = &client.move_leader(to).await?;
                let output = Output::MoveLeader { from, to, response };
                return session.printer.print(output);
            }
        }
        let endpoints = session.client.endpoints().iter().map(ToString::to_string);
        let endpoints: Vec<String> = endpoints.collect();
        let message = format!("no leader endpoint given at [{}]", endpoints.join(" "));
        Err(Failure::arguments(message))
    }
}
