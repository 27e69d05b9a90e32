//! The `endpoint health`, `endpoint status` and `endpoint hashkv` commands, which query each
//! endpoint separately.

use std::ffi::OsString;
use std::time::Instant;

use clap::{Args, Subcommand};
use quorate_etcd_cli::go::duration;
use quorate_net::client::{self, Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tonic::Code;

use super::{HiddenArgs, alarm};
use crate::failure::{Failure, describe_error, print_stderr};
use crate::globals::{CallTimeout, Context, Session, parse_int_flag};
pub(super) use crate::health::endpoint_name as name;
use crate::output::{HashKv, Health, Output, Status};
use crate::range::key_request;

/// Arguments of `endpoint`.
#[derive(Debug, Args)]
pub(crate) struct Endpoint {
    /// use all endpoints from the cluster member list
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    command: EndpointCommand,
}

#[derive(Debug, Subcommand)]
enum EndpointCommand {
    /// Checks the healthiness of endpoints specified in `--endpoints` flag
    Health(HiddenArgs),
    /// Prints out the status of endpoints specified in `--endpoints` flag
    Status(HiddenArgs),
    /// Prints the KV history hash for each endpoint in --endpoints
    Hashkv {
        #[arg(hide = true)]
        args: Vec<OsString>,
        /// maximum revision to hash (default: latest revision)
        #[arg(long, default_value = "0", value_parser = parse_int_flag)]
        rev: i64,
    },
}

impl Endpoint {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = context.open(CallTimeout::FromFlag).await?;
        let clients = clients(&session, self.cluster).await?;
        match self.command {
            EndpointCommand::Health(_) => health(&session, clients).await,
            EndpointCommand::Status(_) => status(&session, clients).await,
            EndpointCommand::Hashkv { rev, .. } => hash_kv(&session, clients, rev).await,
        }
    }
}

/// Returns one client per configured endpoint or, if `cluster` is set, per client URL in the member
/// list.
pub(super) async fn clients(session: &Session, cluster: bool) -> Result<Vec<Client>, Failure> {
    let endpoints: Vec<client::Endpoint> = if cluster {
        let members = session.client.member_list(true).await.map_err(|error| {
            let error = describe_error(&error);
            let message =
                format!("failed to fetch endpoints from etcd cluster member list: {error}");
            Failure::general(message)
        })?;
        let urls = members.members.iter().flat_map(|it| &it.client_urls);
        let endpoints: Result<_, client::EndpointError> = urls.map(|url| url.parse()).collect();
        endpoints.map_err(Failure::arguments)?
    } else {
        session.client.endpoints().to_vec()
    };
    let client = |endpoint| Ok(session.client.with_endpoint(endpoint)?);
    endpoints.into_iter().map(client).collect()
}

/// Checks all endpoints concurrently and prints the results in order of completion.
async fn health(session: &Session, clients: Vec<Client>) -> Result<(), Failure> {
    let mut checks = JoinSet::new();
    for client in clients {
        checks.spawn(async move { check_health(&client).await });
    }
    let list = checks.join_all().await;
    session.printer.print(Output::Health(&list))?;
    if list.iter().any(|health| !health.error.is_empty()) {
        return Err(Failure::general("unhealthy cluster"));
    }
    Ok(())
}

/// Checks an endpoint with a linearizable read, then checks for alarms. A read that fails with
/// "permission denied" counts as successful, because it also went through consensus.
async fn check_health(client: &Client) -> Health {
    let start = Instant::now();
    let result = client.range(key_request("health")).await;
    let took = duration::format(start.elapsed());
    let error = match result {
        Err(error) if error.code() != Code::PermissionDenied => describe_error(&error),
        _ => describe_alarms(client).await,
    };
    Health {
        endpoint: name(client),
        took,
        error,
    }
}

/// Returns an error message that lists the active alarms, or an empty string if there are none. If
/// the alarms cannot be fetched, the message says so instead.
async fn describe_alarms(client: &Client) -> String {
    let Ok(response) = alarm::list(client).await else {
        return "Unable to fetch the alarm list".to_string();
    };
    if response.alarms.is_empty() {
        return String::new();
    }
    let names = response.alarms.iter().map(|alarm| match alarm.alarm() {
        pb::AlarmType::Nospace => "NOSPACE ",
        pb::AlarmType::Corrupt => "CORRUPT ",
        pb::AlarmType::None => "UNKNOWN ",
    });
    format!("Active Alarm(s): {}", names.collect::<String>())
}

async fn status(session: &Session, clients: Vec<Client>) -> Result<(), Failure> {
    let mut list = Vec::new();
    let mut has_failed = false;
    for client in &clients {
        let endpoint = name(client);
        match client.status().await {
            Ok(response) => list.push(Status { endpoint, response }),
            Err(error) => {
                report_failure("status", &endpoint, &error);
                has_failed = true;
            }
        }
    }
    session.printer.print(Output::Status(&list))?;
    Failure::silent_if(has_failed)
}

async fn hash_kv(session: &Session, clients: Vec<Client>, revision: i64) -> Result<(), Failure> {
    let mut list = Vec::new();
    let mut failure = None;
    for client in &clients {
        let endpoint = name(client);
        match client.hash_kv(revision).await {
            Ok(response) => list.push(HashKv { endpoint, response }),
            Err(error) => {
                let message = report_failure("hash", &endpoint, &error);
                failure = Some(Failure::general(message));
            }
        }
    }
    session.printer.print(Output::HashKv(&list))?;
    failure.map_or(Ok(()), Err)
}

fn report_failure(subject: &str, endpoint: &str, error: &ClientError) -> String {
    let error = describe_error(error);
    print_stderr(format_args!(
        "Failed to get the {subject} of endpoint {endpoint} ({error})"
    ));
    error
}
