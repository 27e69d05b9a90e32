//! The `top` command, which lists the busiest clients, prefixes and keys, and the clients that
//! hold the most watches and leases.

use futures_util::future::join_all;
use quorate_etcd_cli::table::{draw, size};
use quorate_net::member_report::{ClientUsage, Holder};
use serde::Serialize;

use crate::failure::{Failure, describe_cause, print_stderr};
use crate::globals::{CallTimeout, Context};
use crate::health::{HotKey, Metrics, by_cpu_usage, holder_name, hot_keys, members, usage_name};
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

const KEY_COLUMNS: &[&str] = &["MEMBER", "KEY", "READS/S", "WRITES/S", "WRITTEN/S"];
const HOLDER_COLUMNS: &[&str] = &["MEMBER", "CLIENT", "HOLDS", "CONNECTIONS"];

/// The usage that one member reports.
#[derive(Debug, Serialize)]
struct MemberClients {
    member: String,
    clients: Vec<ClientUsage>,
    /// `None` if the member does not report prefixes.
    load: Option<Ranking<Rates>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<HotKey>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    watches: Vec<Holder>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    leases: Vec<Holder>,
}

/// Queries all members concurrently and prints their busiest clients. If a member is unreachable,
/// the command reports it on stderr, still prints the results of the other members, and then fails.
pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let members = members(&session.client).await?;
    let scrapes = join_all(members.iter().map(async |member| {
        let client = member.client.as_ref().map_err(Clone::clone)?;
        let (metrics, load, report) = tokio::join!(
            client.metrics(),
            prefixes::fetch_load(client),
            prefixes::fetch_report(client)
        );
        metrics
            .map(|metrics| (metrics, load, report))
            .map_err(|error| describe_cause(&error))
    }));
    let (mut reports, mut loads, mut is_complete) = (Vec::new(), Vec::new(), true);
    for (member, scrape) in members.iter().zip(scrapes.await) {
        let member = member.name.escape_debug().to_string();
        match scrape {
            Ok((metrics, load, report)) => {
                if let Some(reason) = load.as_ref().err().or(report.as_ref().err()) {
                    print_stderr(format_args!("{member}: {}", reason.escape_debug()));
                }
                let report = report.unwrap_or_default();
                reports.push(MemberClients {
                    member,
                    clients: by_cpu_usage(&Metrics(&metrics), Some(&report)),
                    load: load.as_ref().ok().map(|it| Ranking::new(&[it], ROWS)),
                    keys: hot_keys(&report),
                    watches: report.watches,
                    leases: report.leases,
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
        for (columns, rows) in [
            (KEY_COLUMNS, key_rows(&reports)),
            (HOLDER_COLUMNS, holder_rows(&reports)),
        ] {
            if !rows.is_empty() {
                text += &draw(columns, &rows);
            }
        }
        text
    };
    session.printer.report(&reports, table)?;
    Failure::silent_if(!is_complete)
}

fn key_rows(reports: &[MemberClients]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for report in reports {
        rows.extend(report.keys.iter().map(|HotKey { name, rates }| {
            vec![
                report.member.clone(),
                name.escape_debug().to_string(),
                format!("{:.1}", rates.reads),
                format!("{:.1}", rates.writes),
                size(rates.written_bytes as u64),
            ]
        }));
    }
    rows
}

fn holder_rows(reports: &[MemberClients]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for report in reports {
        for (kind, holders) in [("watches", &report.watches), ("leases", &report.leases)] {
            rows.extend(holders.iter().map(|holder| {
                vec![
                    report.member.clone(),
                    holder_name(holder).escape_debug().to_string(),
                    format!("{} {kind}", holder.count),
                    holder.connections.to_string(),
                ]
            }));
        }
    }
    rows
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
            usage_name(client).escape_debug().to_string(),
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
