//! The `tree` command, which splits keys at a separator and prints them as a directory tree, with
//! limits on depth and on entries per directory.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_etcd_cli::keys::escape_for_terminal;
use quorate_net::client::{Client, ClientError};

use crate::console::directory::{ListRequest, counts, list};
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, parse_int_flag};

/// Flags of `tree`.
#[derive(Debug, Args)]
pub(crate) struct Tree {
    /// [prefix]
    args: Vec<OsString>,
    /// Separator that splits keys into folders
    #[arg(long, default_value = "/")]
    separator: OsString,
    /// Number of levels to expand; 0 means no limit
    #[arg(long, default_value = "3", value_parser = parse_int_flag)]
    depth: i64,
    /// Maximum number of entries to show per folder; 0 means no limit
    #[arg(long, default_value = "20", value_parser = parse_int_flag)]
    limit: i64,
    /// Specify the kv revision
    #[arg(long, default_value = "0", value_parser = parse_int_flag)]
    rev: i64,
}

/// A directory (a key prefix) on the depth-first traversal stack, with the entries that remain to
/// be printed.
struct OpenDirectory {
    prefix: Vec<u8>,
    /// The indentation and tree lines printed before each entry.
    indent: String,
    rows: std::vec::IntoIter<Row>,
    /// How many entries `--limit` cut off, or `None` if every entry is shown.
    omitted: Option<Omitted>,
}

struct Row {
    entry: Vec<u8>,
    /// For a subdirectory, the number of keys under it. `None` if the entry is a single key.
    count: Option<i64>,
}

enum Omitted {
    Count(usize),
    Unknown,
}

impl Tree {
    /// Prints the tree depth-first.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.args.len() > 1 {
            return Err(Failure::arguments(
                "tree takes at most one argument, the prefix",
            ));
        }
        if self.separator.is_empty() {
            return Err(Failure::arguments("--separator must not be empty"));
        }
        let session = context.open(CallTimeout::FromFlag).await?;
        let client = &session.client;
        let prefix = self.args.first().map(|prefix| prefix.as_bytes().to_vec());
        let prefix = prefix.unwrap_or_default();
        let all = counts(client, std::slice::from_ref(&prefix), self.rev).await?;
        let count = all.first().copied().unwrap_or_default();
        let root: &[u8] = if prefix.is_empty() { b"." } else { &prefix };
        let line = format!("{} ({count})\n", escape_for_terminal(root));
        crate::output::write(line)?;

        let mut revision = self.rev;
        let root = self.read_directory(client, prefix, String::new(), &mut revision);
        let mut directories = vec![root.await?];
        while let Some(directory) = directories.last_mut() {
            let Some(row) = directory.rows.next() else {
                if let Some(omitted) = &directory.omitted {
                    let line = match omitted {
                        Omitted::Count(count) => {
                            format!("{}└── … {count} more\n", directory.indent)
                        }
                        Omitted::Unknown => format!("{}└── … more\n", directory.indent),
                    };
                    crate::output::write(line)?;
                }
                directories.pop();
                continue;
            };
            let is_last = directory.rows.len() == 0 && directory.omitted.is_none();
            let (branch, child_indent) = if is_last {
                ("└── ", "    ")
            } else {
                ("├── ", "│   ")
            };
            let mut line = format!(
                "{}{branch}{}",
                directory.indent,
                escape_for_terminal(&row.entry)
            );
            if let Some(count) = row.count {
                write!(line, " ({count})").expect("writing to a String cannot fail");
            }
            line.push('\n');
            crate::output::write(line)?;
            let expands = self.depth <= 0 || (directories.len() as i64) < self.depth;
            if row.count.is_some() && expands {
                let directory = directories
                    .last()
                    .expect("the current directory is on the stack");
                let prefix = [&directory.prefix[..], &row.entry].concat();
                let indent = format!("{}{child_indent}", directory.indent);
                let opened = self.read_directory(client, prefix, indent, &mut revision);
                directories.push(opened.await?);
            }
        }
        Ok(())
    }

    /// Reads up to `--limit` entries of the directory `prefix`, and counts the keys in each
    /// subdirectory.
    async fn read_directory(
        &self,
        client: &Client,
        prefix: Vec<u8>,
        indent: String,
        revision: &mut i64,
    ) -> Result<OpenDirectory, ClientError> {
        let limit = usize::try_from(self.limit).unwrap_or_default();
        let separator = self.separator.as_bytes();
        let mut request = ListRequest {
            prefix: prefix.clone(),
            separator: separator.to_vec(),
            revision: *revision,
            ..ListRequest::default()
        };
        let mut entries: Vec<Vec<u8>> = Vec::new();
        let has_more = loop {
            let listing = list(client, &request).await?;
            request.revision = listing.revision;
            entries.extend(listing.entries);
            if !listing.has_more || (limit > 0 && entries.len() > limit) {
                break listing.has_more;
            }
            request.after = entries.last().cloned();
        };
        // Store the revision that was just read, so that the caller reads the remaining directories
        // at the same revision and the tree is consistent.
        *revision = request.revision;
        let total = entries.len();
        if limit > 0 {
            entries.truncate(limit);
        }
        let omitted = match total - entries.len() {
            _ if has_more => Some(Omitted::Unknown),
            0 => None,
            count => Some(Omitted::Count(count)),
        };
        let is_directory = |entry: &Vec<u8>| entry.ends_with(separator);
        let directories = entries.iter().filter(|entry| is_directory(entry));
        let directories: Vec<Vec<u8>> = directories
            .map(|entry| [&prefix[..], entry].concat())
            .collect();
        let mut counts = counts(client, &directories, *revision).await?.into_iter();
        let rows = entries.into_iter().map(|entry| Row {
            count: is_directory(&entry).then(|| counts.next().unwrap_or_default()),
            entry,
        });
        let rows: Vec<Row> = rows.collect();
        Ok(OpenDirectory {
            prefix,
            indent,
            rows: rows.into_iter(),
            omitted,
        })
    }
}
