//! `tree`: keys as folders, as far as one wants to see them.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_etcd_cli::go::quote::quote;
use quorate_net::client::{Client, ClientError};

use crate::console::folder::{Wanted, counts, list};
use crate::failure::Failure;
use crate::globals::{Context, Patience, go_int};

/// Flags of `tree`.
#[derive(Debug, Args)]
pub(crate) struct Tree {
    /// [prefix]
    args: Vec<OsString>,
    /// Separator that splits keys into folders
    #[arg(long, default_value = "/")]
    separator: OsString,
    /// Number of levels to expand; 0 means no limit
    #[arg(long, default_value = "3", value_parser = go_int)]
    depth: i64,
    /// Maximum number of entries to show per folder; 0 means no limit
    #[arg(long, default_value = "20", value_parser = go_int)]
    limit: i64,
    /// Specify the kv revision
    #[arg(long, default_value = "0", value_parser = go_int)]
    rev: i64,
}

/// A folder whose entries are being printed.
struct Open {
    prefix: Vec<u8>,
    /// What stands before its entries.
    margin: String,
    rows: std::vec::IntoIter<Row>,
    /// Entries that are not shown; none if they were not even read.
    hidden: Option<Hidden>,
}

struct Row {
    entry: Vec<u8>,
    /// Keys in the folder; none for a key.
    count: Option<i64>,
}

enum Hidden {
    Some(usize),
    Unread,
}

impl Tree {
    /// Prints the tree, folder by folder.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.args.len() > 1 {
            return Err(Failure::arguments(
                "tree takes at most one argument, the prefix",
            ));
        }
        if self.separator.is_empty() {
            return Err(Failure::arguments("--separator must not be empty"));
        }
        let session = context.open(Patience::Short).await?;
        let failed = |error: ClientError| Failure::call(&error);
        let prefix = self
            .args
            .first()
            .map_or(Vec::new(), |prefix| prefix.as_bytes().to_vec());
        let all = counts(&session.client, std::slice::from_ref(&prefix), self.rev).await;
        let count = all.map_err(failed)?.first().copied().unwrap_or_default();
        let line = format!("{} ({count})\n", shown(&prefix, b"."));
        crate::output::write(line.as_bytes())?;

        let mut revision = self.rev;
        let root = self
            .open(&session.client, prefix, String::new(), &mut revision)
            .await;
        let mut folders = vec![root.map_err(failed)?];
        while let Some(folder) = folders.last_mut() {
            let Some(row) = folder.rows.next() else {
                if let Some(hidden) = &folder.hidden {
                    let line = match hidden {
                        Hidden::Some(count) => format!("{}└── … {count} more\n", folder.margin),
                        Hidden::Unread => format!("{}└── … more\n", folder.margin),
                    };
                    crate::output::write(line.as_bytes())?;
                }
                folders.pop();
                continue;
            };
            let is_last = folder.rows.len() == 0 && folder.hidden.is_none();
            let (branch, below) = if is_last {
                ("└── ", "    ")
            } else {
                ("├── ", "│   ")
            };
            let mut line = format!("{}{branch}{}", folder.margin, shown(&row.entry, b"\"\""));
            if let Some(count) = row.count {
                write!(line, " ({count})").expect("a text takes all");
            }
            line.push('\n');
            crate::output::write(line.as_bytes())?;
            let is_open = self.depth <= 0 || (folders.len() as i64) < self.depth;
            if row.count.is_some() && is_open {
                let folder = folders.last().expect("just looked at");
                let prefix = [&folder.prefix[..], &row.entry].concat();
                let margin = format!("{}{below}", folder.margin);
                let opened = self
                    .open(&session.client, prefix, margin, &mut revision)
                    .await;
                folders.push(opened.map_err(failed)?);
            }
        }
        Ok(())
    }

    /// Reads as much of a folder as is shown of it.
    async fn open(
        &self,
        client: &Client,
        prefix: Vec<u8>,
        margin: String,
        revision: &mut i64,
    ) -> Result<Open, ClientError> {
        let limit = usize::try_from(self.limit).unwrap_or_default();
        let separator = self.separator.as_bytes();
        let mut wanted = Wanted {
            prefix: prefix.clone(),
            separator: separator.to_vec(),
            revision: *revision,
            ..Wanted::default()
        };
        let mut entries: Vec<Vec<u8>> = Vec::new();
        let has_more = loop {
            let listed = list(client, &wanted).await?;
            wanted.revision = listed.revision;
            entries.extend(listed.entries);
            if !listed.has_more || (limit > 0 && entries.len() > limit) {
                break listed.has_more;
            }
            wanted.after = entries.last().cloned();
        };
        // The whole tree is of one moment.
        *revision = wanted.revision;
        let total = entries.len();
        if limit > 0 {
            entries.truncate(limit);
        }
        let hidden = match total - entries.len() {
            _ if has_more => Some(Hidden::Unread),
            0 => None,
            count => Some(Hidden::Some(count)),
        };
        let is_folder = |entry: &Vec<u8>| entry.ends_with(separator);
        let folders = entries.iter().filter(|entry| is_folder(entry));
        let folders: Vec<Vec<u8>> = folders.map(|entry| [&prefix[..], entry].concat()).collect();
        let mut counts = counts(client, &folders, *revision).await?.into_iter();
        let rows = entries.into_iter().map(|entry| Row {
            count: is_folder(&entry).then(|| counts.next().unwrap_or_default()),
            entry,
        });
        let rows: Vec<Row> = rows.collect();
        Ok(Open {
            prefix,
            margin,
            rows: rows.into_iter(),
            hidden,
        })
    }
}

/// Bytes as a terminal may show them: anything that could steer it is escaped, in quotes.
fn shown(bytes: &[u8], empty: &[u8]) -> String {
    let bytes = if bytes.is_empty() { empty } else { bytes };
    let quoted = quote(bytes);
    match std::str::from_utf8(bytes) {
        Ok(text) if quoted.len() == text.len() + 2 || bytes == empty => text.to_owned(),
        _ => quoted,
    }
}
