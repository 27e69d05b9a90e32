//! The `lease` commands: `grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Subcommand;
use quorate_etcd_cli::go::number::parse_int;
use quorate_net::client::ClientError;
use quorate_proto::{errors, etcdserverpb as pb};

use super::HiddenArgs;
use crate::failure::{Exit, Failure, describe_error, log_line};
use crate::globals::{CallTimeout, Context, Session};
use crate::output::{Format, Output};

#[derive(Debug, Subcommand)]
pub(crate) enum Lease {
    /// Creates leases
    Grant {
        /// <ttl>
        args: Vec<OsString>,
    },
    /// Revokes leases
    Revoke {
        /// <leaseID>
        args: Vec<OsString>,
    },
    /// Get lease information
    Timetolive {
        /// <leaseID>
        args: Vec<OsString>,
        /// Get keys attached to this lease
        #[arg(long)]
        keys: bool,
    },
    /// List all active leases
    List(HiddenArgs),
    /// Keeps leases alive (renew)
    KeepAlive {
        /// <leaseID>
        args: Vec<OsString>,
        /// Resets the keep-alive time to its original value and exits immediately
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Grant { args } => grant(context, &args).await,
            Self::Revoke { args } => revoke(context, &args).await,
            Self::Timetolive { args, keys } => time_to_live(context, &args, keys).await,
            Self::List(_) => list(context).await,
            Self::KeepAlive { args, once } => keep_alive(context, &args, once).await,
        }
    }
}

fn single_argument<'a>(args: &'a [OsString], usage_error: &str) -> Result<&'a [u8], Failure> {
    match args {
        [arg] => Ok(arg.as_bytes()),
        _ => Err(Failure::arguments(usage_error)),
    }
}

fn lease_id(text: &[u8]) -> Result<i64, Failure> {
    parse_int(text, 16).map_err(|error| {
        Failure::arguments(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    })
}

/// Converts any client error to a failure with `Exit::Connection`. Some of etcdctl's lease commands
/// use that exit code even for errors unrelated to the connection.
fn connection_failure(error: ClientError) -> Failure {
    Failure::new(Exit::Connection, describe_error(&error))
}

async fn grant(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let ttl = single_argument(args, "lease grant command needs TTL argument")?;
    let ttl =
        parse_int(ttl, 10).map_err(|error| Failure::arguments(format!("bad TTL ({error})")))?;
    let session = context.open(CallTimeout::FromFlag).await?;
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let result = session.client.lease_grant(request).await;
    let response = result.map_err(|error| {
        let error = describe_error(&error);
        Failure::general(format!("failed to grant lease ({error})"))
    })?;
    session.printer.print(Output::Grant(&response))
}

async fn revoke(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let id = single_argument(args, "lease revoke command needs 1 argument")?;
    let id = lease_id(id)?;
    let session = context.open(CallTimeout::FromFlag).await?;
    let request = pb::LeaseRevokeRequest { id };
    let result = session.client.lease_revoke(request).await;
    let response = result.map_err(|error| {
        let error = describe_error(&error);
        Failure::general(format!("failed to revoke lease ({error})"))
    })?;
    session.printer.print(Output::Revoke(id, &response))
}

async fn time_to_live(context: &Context, args: &[OsString], keys: bool) -> Result<(), Failure> {
    let id = single_argument(args, "lease timetolive command needs lease ID as argument")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let id = lease_id(id)?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let result = session.client.lease_time_to_live(request).await;
    let response = result.map_err(connection_failure)?;
    session.printer.print(Output::TimeToLive(&response, keys))
}

async fn list(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::Unlimited).await?;
    let result = session.client.lease_leases().await;
    let response = result.map_err(connection_failure)?;
    session.printer.print(Output::Leases(&response))
}

async fn keep_alive(context: &Context, args: &[OsString], once: bool) -> Result<(), Failure> {
    let id = single_argument(args, "lease keep-alive command needs lease ID as argument")?;
    let id = lease_id(id)?;
    let session = context.open(CallTimeout::Unlimited).await?;
    if once {
        return keep_alive_once(&session, id).await;
    }
    let first_timeout = session.dial_timeout + Duration::from_secs(1);
    let mut keeper = session.client.lease_keeper(id, first_timeout);
    loop {
        match keeper.renew().await {
            Ok(Some(response)) => session.printer.print(Output::KeepAlive(&response))?,
            Ok(None) => break,
            // etcdctl reports this case as an expiry too.
            Err(error) => {
                let message = "failed to renew the lease in time";
                let error = ClientError::from(error);
                log_line("warn", message, "error", &error.to_string());
                break;
            }
        }
    }
    if session.printer.format == Format::Simple {
        let message = format!("lease {id:016x} expired or revoked.\n");
        crate::output::write(message)?;
    }
    Ok(())
}

async fn keep_alive_once(session: &Session, id: i64) -> Result<(), Failure> {
    let result = session.client.lease_renew(id).await;
    let response = result.map_err(connection_failure)?;
    if response.ttl <= 0 {
        return Err(Failure::new(Exit::Connection, errors::LEASE_NOT_FOUND));
    }
    session.printer.print(Output::KeepAlive(&response))
}
