//! The `downgrade validate`, `downgrade enable` and `downgrade cancel` commands.

use std::ffi::{OsStr, OsString};

use clap::{Args, Subcommand};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::lossy_string;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

/// Arguments of `downgrade`.
#[derive(Debug, Args)]
pub(crate) struct Downgrade {
    #[command(subcommand)]
    command: DowngradeCommand,
}

#[derive(Debug, Subcommand)]
enum DowngradeCommand {
    /// Validate downgrade capability before starting downgrade
    Validate {
        /// <TARGET_VERSION>
        args: Vec<OsString>,
    },
    /// Start a downgrade action to cluster
    Enable {
        /// <TARGET_VERSION>
        args: Vec<OsString>,
    },
    /// Cancel the ongoing downgrade action to cluster
    Cancel {
        #[arg(hide = true)]
        args: Vec<OsString>,
    },
}

impl Downgrade {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (verb, action, version) = match &self.command {
            DowngradeCommand::Validate { args } => {
                ("validate", DowngradeAction::Validate, target(args)?)
            }
            DowngradeCommand::Enable { args } => ("enable", DowngradeAction::Enable, target(args)?),
            DowngradeCommand::Cancel { .. } => ("cancel", DowngradeAction::Cancel, String::new()),
        };
        let session = context.open(CallTimeout::FromFlag).await?;
        let request = pb::DowngradeRequest {
            action: action.into(),
            version,
        };
        let result = session.client.downgrade(request).await;
        let response = &result.map_err(|error| Failure::rpc(&error))?;
        session.printer.print(Output::Downgrade { verb, response })
    }
}

fn target(args: &[OsString]) -> Result<String, Failure> {
    match args {
        [] => Err(Failure::arguments("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::arguments("target version not provided")),
        [version] => Ok(lossy_string(OsStr::new(version))),
        _ => Err(Failure::arguments("too many arguments")),
    }
}
