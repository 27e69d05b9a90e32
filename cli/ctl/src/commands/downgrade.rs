//! The `downgrade validate`, `downgrade enable` and `downgrade cancel` commands.

use std::ffi::OsString;

use clap::Subcommand;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::{HiddenArgs, lossy_string};
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum Downgrade {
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
    Cancel(HiddenArgs),
}

impl Downgrade {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (verb, action, version) = match &self {
            Self::Validate { args } => ("validate", DowngradeAction::Validate, target(args)?),
            Self::Enable { args } => ("enable", DowngradeAction::Enable, target(args)?),
            Self::Cancel(_) => ("cancel", DowngradeAction::Cancel, String::new()),
        };
        let session = context.open(CallTimeout::FromFlag).await?;
        let request = pb::DowngradeRequest {
            action: action.into(),
            version,
        };
        let response = &session.client.downgrade(request).await?;
        session.printer.print(Output::Downgrade { verb, response })
    }
}

fn target(args: &[OsString]) -> Result<String, Failure> {
    match args {
        [] => Err(Failure::arguments("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::arguments("target version not provided")),
        [version] => Ok(lossy_string(version)),
        _ => Err(Failure::arguments("too many arguments")),
    }
}
