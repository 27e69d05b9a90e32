//! The `elect` command: campaigns in an election and holds leadership until SIGINT or SIGTERM, or
//! observes the election's leaders.

use std::error::Error as _;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::Args;
use quorate_net::client::ClientError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use tonic::Code;

use super::lease_session::{self, ShutdownSignal, argument_bytes};
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, Session};
use crate::output::Output;

/// TTL in seconds of the candidate's lease. Leadership is lost when the lease expires.
const TTL: i64 = 60;
/// Delay between attempts to reconnect to a server.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Arguments of `elect`.
#[derive(Debug, Args)]
pub(crate) struct Elect {
    /// <election-name> [proposal]
    args: Vec<OsString>,
    /// observation mode
    #[arg(short, long)]
    listen: bool,
}

impl Elect {
    /// Observes the election with `--listen`, and otherwise campaigns in it.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match (&self.args[..], self.listen) {
            ([name], true) => observe(context, name).await,
            ([name, proposal], false) => campaign(context, name, proposal).await,
            ([_], false) => Err(Failure::arguments("no proposal argument but -l not set")),
            ([_, _], true) => Err(Failure::arguments("proposal given but -l is set")),
            _ => Err(Failure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            )),
        }
    }
}

async fn campaign(context: &Context, name: &OsStr, proposal: &OsStr) -> Result<(), Failure> {
    let mut shutdown = ShutdownSignal::new()?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let lease = lease_session::grant(&session, TTL).await?;
    let mut lease_lost = std::pin::pin!(lease_session::keep_alive(&session, lease));
    let (name, proposal) = (argument_bytes(name), argument_bytes(proposal));
    let elected = tokio::select! {
        elected = session.client.campaign(name, lease, proposal) => elected?,
        () = shutdown.recv() => return Err(Failure::general("context canceled")),
        () = &mut lease_lost => return Err(Failure::general("elect: session expired")),
    };
    let leader = elected.leader.unwrap_or_default();
    lease_session::print_key(&session, leader.key.clone(), "elect: session expired").await?;
    tokio::select! {
        () = shutdown.recv() => {}
        () = lease_lost => return Err(Failure::general("elect: session expired")),
    }
    session.client.resign(leader).await?;
    Ok(())
}

async fn observe(context: &Context, name: &OsStr) -> Result<(), Failure> {
    let mut shutdown = ShutdownSignal::new()?;
    let session = context.open(CallTimeout::Unlimited).await?;
    tokio::select! {
        () = shutdown.recv() => Ok(()),
        result = observe_forever(&session, name) => result,
    }
}

/// Prints each new leader of the election. Reconnects if the connection is lost, and does not print
/// the current leader again after reconnecting.
async fn observe_forever(session: &Session, name: &OsStr) -> Result<(), Failure> {
    let mut last_printed = KeyValue::default();
    loop {
        let last_error = match session.client.observe(argument_bytes(name)).await {
            Ok(mut leaders) => loop {
                match leaders.message().await {
                    Ok(Some(leader)) => {
                        let kv = leader.kv.unwrap_or_default();
                        if kv.mod_revision > last_printed.mod_revision {
                            last_printed = kv.clone();
                            let response = pb::RangeResponse {
                                header: leader.header,
                                kvs: vec![kv],
                                ..pb::RangeResponse::default()
                            };
                            session.printer.print(Output::Range(&response))?;
                        }
                    }
                    Ok(None) => return Err(Failure::general("elect: observer lost")),
                    Err(stream_error) => break stream_error.into(),
                }
            },
            Err(error) => error,
        };
        if !is_connection_lost(&last_error) {
            return Err(last_error.into());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Returns whether the error is a connection failure rather than a rejection by the server.
///
/// Both can have the gRPC code `Unknown`, because the election service uses that code for every
/// rejection. However, only a transport error has an underlying cause (`Error::source`).
fn is_connection_lost(error: &ClientError) -> bool {
    match error {
        ClientError::Status(status) => {
            status.code() == Code::Unavailable || status.source().is_some()
        }
        other => matches!(other, ClientError::Connect(_)),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn only_connection_errors_are_retried() {
        let refused = Status::unknown("etcdserver: permission denied");
        assert!(!is_connection_lost(&refused.into()));
        assert!(is_connection_lost(&Status::unavailable("down").into()));
        let stream_error = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        assert!(is_connection_lost(
            &Status::from_error(stream_error.into()).into()
        ));
    }
}
