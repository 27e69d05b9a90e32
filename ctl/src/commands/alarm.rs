//! The `alarm list` and `alarm disarm` commands.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

/// Arguments of `alarm`.
#[derive(Debug, Args)]
pub(crate) struct Alarm {
    #[command(subcommand)]
    command: AlarmCommand,
}

#[derive(Debug, Subcommand)]
enum AlarmCommand {
    /// Lists all alarms
    List {
        #[arg(hide = true)]
        args: Vec<OsString>,
    },
    /// Disarms all alarms
    Disarm {
        #[arg(hide = true)]
        args: Vec<OsString>,
    },
}

impl Alarm {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (name, args, disarms) = match &self.command {
            AlarmCommand::List { args } => ("list", args, false),
            AlarmCommand::Disarm { args } => ("disarm", args, true),
        };
        if !args.is_empty() {
            let message = format!("alarm {name} command accepts no arguments");
            return Err(Failure::arguments(message));
        }
        let session = context.open(CallTimeout::FromFlag).await?;
        let result = if disarms {
            disarm(&session.client).await
        } else {
            list(&session.client).await
        };
        let response = result.map_err(|error| Failure::rpc(&error))?;
        session.printer.print(Output::Alarms(&response))
    }
}

/// Returns all active alarms.
pub(super) async fn list(client: &Client) -> Result<pb::AlarmResponse, ClientError> {
    client.alarm(pb::AlarmRequest::default()).await
}

/// Clears every active alarm and returns the cleared alarms. The response has no header because it
/// merges the results of several RPCs.
async fn disarm(client: &Client) -> Result<pb::AlarmResponse, ClientError> {
    let mut cleared = pb::AlarmResponse::default();
    for alarm in list(client).await?.alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        cleared.alarms.extend(client.alarm(request).await?.alarms);
    }
    Ok(cleared)
}
