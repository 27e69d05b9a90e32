//! The `top` command, which lists the clients that use the most CPU time on each member.

use futures_util::future::join_all;
use quorate_etcd_cli::table::{draw, size};
use serde::Serialize;

use super::check::{ClientUsage, Metrics, by_cpu_usage, members};
use crate::failure::{Failure, describe_error, print_stderr};
use crate::globals::{CallTimeout, Context};

const COLUMNS: &[&str] = &[
    "MEMBER",
    "CLIENT",
    "CPU",
    "REQUESTS/S",
    "RECEIVED/S",
    "SENT/S",
];

/// The per-client usage that one member reports in its metrics.
#[derive(Debug, Serialize)]
struct MemberClients {
    member: String,
    clients: Vec<ClientUsage>,
}

/// Queries all members concurrently and prints their busiest clients. If a member is unreachable,
/// the command reports it on stderr, still prints the results of the other members, and then fails.
pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let members = members(&session.client).await?;
    let scrapes = join_all(members.iter().map(async |member| {
        let client = member.client.as_ref().map_err(Clone::clone)?;
        let metrics = client.metrics().await;
        metrics.map_err(|error| describe_error(&error))
    }));
    let (mut reports, mut is_complete) = (Vec::new(), true);
    for (member, metrics) in members.iter().zip(scrapes.await) {
        let member = member.name.escape_debug().to_string();
        match metrics {
            Ok(metrics) => reports.push(MemberClients {
                member,
                clients: by_cpu_usage(&Metrics(&metrics)),
            }),
            Err(error) => {
                print_stderr(format_args!("{member}: {}", error.escape_debug()));
                is_complete = false;
            }
        }
    }
    let table = || draw(COLUMNS, &rows(&reports));
    session.printer.report(&reports, table)?;
    Failure::silent_if(!is_complete)
}

fn rows(reports: &[MemberClients]) -> Vec<Vec<String>> {
    let row = |member: &str, client: &ClientUsage| {
        vec![
            member.to_owned(),
            client.name().escape_debug().to_string(),
            format!("{:.1}%", client.cpu * 100.0),
            format!("{:.1}", client.requests),
            size(client.received_bytes as u64),
            size(client.sent_bytes as u64),
        ]
    };
    let rows = reports
        .iter()
        .flat_map(|MemberClients { member, clients }| {
            clients.iter().map(move |client| row(member, client))
        });
    rows.collect()
}
