//! The `alarm list` and `alarm disarm` commands.

use clap::Subcommand;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::HiddenArgs;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum Alarm {
    /// Lists all alarms
    List(HiddenArgs),
    /// Disarms all alarms
    Disarm(HiddenArgs),
}

impl Alarm {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (name, args, disarms) = match &self {
            Self::List(hidden) => ("list", &hidden.args, false),
            Self::Disarm(hidden) => ("disarm", &hidden.args, true),
        };
        if !args.is_empty() {
            let message = format!("alarm {name} command accepts no arguments");
            return Err(Failure::arguments(message));
        }
        let session = context.open(CallTimeout::FromFlag).await?;
        let response = if disarms {
            disarm(&session.client).await?
        } else {
            list(&session.client).await?
        };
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
