//! The `top` command, which lists the busiest clients and key prefixes.

use futures_util::future::join_all;
use quorate_etcd_cli::table::{draw, size};
use serde::Serialize;

use crate::failure::{Failure, describe_cause, print_stderr};
use crate::globals::{CallTimeout, Context};
use crate::health::{ClientUsage, Metrics, by_cpu_usage, members};
use crate::prefixes::{self, ROWS, Ranking, Rates};

const COLUMNS: &[&str] = &[
    "MEMBER",
    "CLIENT",
    "CPU",
    "REQUESTS/S",
    "RECEIVED/S",
    "SENT/S",
];

const PREFIX_COLUMNS: &[&str] = &[
    "PREFIX",
    "READS/S",
    "KEYS SCANNED/S",
    "READ/S",
    "WRITES/S",
    "WRITTEN/S",
];

/// The usage that one member reports.
#[derive(Debug, Serialize)]
struct MemberClients {
    member: String,
    clients: Vec<ClientUsage>,
    /// `None` if the member does not report prefixes.
    load: Option<Ranking<Rates>>,
}

/// Queries all members concurrently and prints their busiest clients. If a member is unreachable,
/// the command reports it on stderr, still prints the results of the other members, and then fails.
pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let members = members(&session.client).await?;
    let scrapes = join_all(members.iter().map(async |member| {
        let client = member.client.as_ref().map_err(Clone::clone)?;
        let (metrics, load) = tokio::join!(client.metrics(), prefixes::fetch_load(client));
        metrics
            .map(|metrics| (metrics, load))
            .map_err(|error| describe_cause(&error))
    }));
    let (mut reports, mut loads, mut is_complete) = (Vec::new(), Vec::new(), true);
    for (member, scrape) in members.iter().zip(scrapes.await) {
        let member = member.name.escape_debug().to_string();
        match scrape {
            Ok((metrics, load)) => {
                if let Err(reason) = &load {
                    print_stderr(format_args!("{member}: {}", reason.escape_debug()));
                }
                reports.push(MemberClients {
                    member,
                    clients: by_cpu_usage(&Metrics(&metrics)),
                    load: load.as_ref().ok().map(|it| Ranking::new(&[it], ROWS)),
                });
                loads.extend(load);
            }
            Err(error) => {
                print_stderr(format_args!("{member}: {}", error.escape_debug()));
                is_complete = false;
            }
        }
    }
    let table = || {
        let mut text = draw(COLUMNS, &rows(&reports));
        if !loads.is_empty() {
            let ranking = Ranking::new(&Vec::from_iter(&loads), ROWS);
            text += &ranking.table(PREFIX_COLUMNS, prefix_cells);
        }
        text
    };
    session.printer.report(&reports, table)?;
    Failure::silent_if(!is_complete)
}

fn prefix_cells(rates: &Rates) -> Vec<String> {
    vec![
        format!("{:.1}", rates.reads),
        format!("{:.0}", rates.read_keys),
        size(rates.read_bytes as u64),
        format!("{:.1}", rates.writes),
        size(rates.written_bytes as u64),
    ]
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
    let rows = reports.iter().flat_map(
        |MemberClients {
             member, clients, ..
         }| { clients.iter().map(move |client| row(member, client)) },
    );
    rows.collect()
}
