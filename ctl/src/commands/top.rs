//! `top`: the clients that cost each member the most.

use std::ffi::OsString;

use clap::Args;
use futures_util::future::join_all;
use quorate_etcd_cli::table::{draw, size};
use serde::Serialize;

use super::check::{Client, Page, largest_clients, members};
use crate::failure::{Exit, Failure, complain, describe};
use crate::globals::{Context, Patience};
use crate::output::{Format, write};

const COLUMNS: &[&str] = &[
    "MEMBER",
    "CLIENT",
    "CPU",
    "REQUESTS/S",
    "RECEIVED/S",
    "SENT/S",
];

/// `top`.
#[derive(Debug, Args)]
pub(crate) struct Top {
    #[arg(hide = true)]
    args: Vec<OsString>,
}

/// What a member tells of its clients.
#[derive(Debug, Serialize)]
struct Told {
    member: String,
    clients: Vec<Client>,
}

impl Top {
    /// Asks all members. Those that do not answer are named, and make the command fail when all others are shown.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = context.open(Patience::Short).await?;
        let members = members(&session.client).await?;
        let pages = join_all(members.iter().map(async |member| {
            let client = member.client.as_ref().map_err(Clone::clone)?;
            client.metrics().await.map_err(|error| describe(&error))
        }));
        let (mut told, mut is_whole) = (Vec::new(), true);
        for (member, page) in members.iter().zip(pages.await) {
            let member = member.name.escape_debug().to_string();
            match page {
                Ok(page) => told.push(Told {
                    member,
                    clients: largest_clients(&Page(&page)),
                }),
                Err(error) => {
                    complain(format_args!("{member}: {}", error.escape_debug()));
                    is_whole = false;
                }
            }
        }
        let text = match session.printer.format {
            Format::Json => serde_json::to_string(&told).expect("it is plain data") + "\n",
            _ => draw(COLUMNS, &rows(&told)),
        };
        write(text.as_bytes())?;
        if !is_whole {
            return Err(Failure::said(Exit::General, String::new()));
        }
        Ok(())
    }
}

fn rows(told: &[Told]) -> Vec<Vec<String>> {
    let row = |member: &str, client: &Client| {
        vec![
            member.to_owned(),
            client.name().escape_debug().to_string(),
            format!("{:.1}%", client.processor * 100.0),
            format!("{:.1}", client.requests),
            size(client.received_bytes as u64),
            size(client.sent_bytes as u64),
        ]
    };
    let rows = told
        .iter()
        .flat_map(|Told { member, clients }| clients.iter().map(move |client| row(member, client)));
    rows.collect()
}
