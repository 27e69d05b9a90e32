//! The `lease` commands: `grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Subcommand;
use quorate_etcd_cli::go::number::parse_int;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Streaming};

use super::HiddenArgs;
use crate::failure::{Exit, Failure, describe_error};
use crate::globals::{CallTimeout, Context, Session};
use crate::output::{Format, Output};

/// Delay between attempts to reconnect to a server.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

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
    renew_until_expired(&session, id, |response| {
        session.printer.print(Output::KeepAlive(response))
    })
    .await?;
    if session.printer.format == Format::Simple {
        let message = format!("lease {id:016x} expired or revoked.\n");
        crate::output::write(message)?;
    }
    Ok(())
}

/// Both directions of a `LeaseKeepAlive` stream.
struct KeepAliveStream {
    requests: tokio::sync::mpsc::Sender<pb::LeaseKeepAliveRequest>,
    responses: Streaming<pb::LeaseKeepAliveResponse>,
}

impl KeepAliveStream {
    /// Opens a stream and sends the first keep-alive request for the lease `id`.
    async fn open(client: &Client, id: i64) -> Result<Self, ClientError> {
        let (requests, receiver) = tokio::sync::mpsc::channel(1);
        let request = pb::LeaseKeepAliveRequest { id };
        requests
            .try_send(request)
            .expect("a new channel has capacity for one request");
        let responses = client.lease_keep_alive(receiver).await?;
        Ok(Self {
            requests,
            responses,
        })
    }

    async fn next_response(&mut self) -> Result<pb::LeaseKeepAliveResponse, ClientError> {
        let closed = || tonic::Status::unavailable("the server closed the keep-alive stream");
        Ok(self.responses.message().await?.ok_or_else(closed)?)
    }
}

/// Renews the lease once, retrying for as long as the error is `Unavailable` or `Internal`.
async fn keep_alive_once(session: &Session, id: i64) -> Result<(), Failure> {
    loop {
        let result = match KeepAliveStream::open(&session.client, id).await {
            Ok(mut stream) => stream.next_response().await,
            Err(error) => Err(error),
        };
        match result {
            Ok(response) if response.ttl <= 0 => {
                let message = "etcdserver: requested lease not found";
                return Err(Failure::new(Exit::Connection, message));
            }
            Ok(response) => return session.printer.print(Output::KeepAlive(&response)),
            Err(error) if matches!(error.code(), Code::Unavailable | Code::Internal) => {
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(connection_failure(error)),
        }
    }
}

/// Renews the lease at intervals of one third of its TTL, and passes each response to `on_renewal`.
/// Returns when the server reports that the lease no longer exists. Also returns if no renewal has
/// succeeded for a whole TTL, because the lease must then have expired.
pub(super) async fn renew_until_expired(
    session: &Session,
    id: i64,
    on_renewal: impl Fn(&pb::LeaseKeepAliveResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut deadline = Instant::now() + session.dial_timeout + Duration::from_secs(1);
    loop {
        if let Ok(Ok(mut stream)) =
            timeout_at(deadline, KeepAliveStream::open(&session.client, id)).await
        {
            while let Ok(Ok(response)) = timeout_at(deadline, stream.next_response()).await {
                let Ok(ttl_secs @ 1..) = u64::try_from(response.ttl) else {
                    return Ok(());
                };
                on_renewal(&response)?;
                let ttl = Duration::from_secs(ttl_secs);
                deadline = Instant::now() + ttl;
                sleep(ttl / 3).await;
                let request = pb::LeaseKeepAliveRequest { id };
                if stream.requests.send(request).await.is_err() {
                    break;
                }
            }
        }
        if Instant::now() + RETRY_PAUSE >= deadline {
            tokio::time::sleep_until(deadline).await;
            return Ok(());
        }
        sleep(RETRY_PAUSE).await;
    }
}
