//! The `undo` command, which returns keys of a running cluster to an earlier revision or time.
//!
//! `plan` joins the keys of the earlier state with the current ones, and stores the differences in
//! temporary files. The earlier state comes from the cluster (`scan`) or from a `backup`. Once the
//! operator has confirmed, `apply` writes the plan with compare-and-swap transactions. The command
//! uses only etcd's public API, and keeps no state between runs.

mod apply;
mod backup;
mod deletions;
mod error;
mod leases;
mod plan;
mod report;
mod scan;
mod spool;

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_etcd_cli::internal::KeyFilter;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use self::apply::Applier;
use self::backup::{BackupFlags, Export};
use self::deletions::Deletions;
use self::error::UndoError;
use self::plan::{Past, Plan, Planner, Policy};
use self::report::Report;
use self::scan::{Scan, read_header};
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, Session, parse_int_flag};

/// Flags of `undo`.
#[derive(Debug, Args)]
pub(crate) struct Undo {
    /// <key>
    args: Vec<OsString>,
    /// Undo the changes to all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// With --prefix, select only keys that match one of these comma-separated patterns; * matches
    /// anything
    #[arg(long = "match", value_name = "PATTERN", value_delimiter = ',')]
    patterns: Vec<OsString>,
    /// Revision to return to, which is the last one before the mistake
    #[arg(long, value_parser = parse_int_flag)]
    rev: Option<i64>,
    /// Time to return to, such as 2026-01-31T13:45:00Z; requires --backup
    #[arg(long)]
    time: Option<String>,
    #[command(flatten)]
    backup: BackupFlags,
    #[command(flatten)]
    policy: Policy,
    /// Skip keys that changed after this revision (default: the revision when the command starts)
    #[arg(long, value_name = "REV", value_parser = parse_int_flag)]
    unchanged_since: Option<i64>,
    /// List every key in the plan, instead of the first ten of each kind
    #[arg(long)]
    list: bool,
    /// Show the plan and exit
    #[arg(long)]
    dry_run: bool,
    /// Apply the plan without asking for confirmation
    #[arg(long)]
    yes: bool,
}

impl Undo {
    /// Shows the plan, and applies it if it is confirmed.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let filter = self.validate().map_err(Failure::arguments)?;
        let session = context.open(CallTimeout::FromFlag).await?;
        let report = Report::new(&session.printer, self.list)?;
        let planned = self.plan(&session, &filter).await;
        let (mut plan, deletions) = planned.map_err(|it| it.failure("Nothing was written."))?;
        let shown = report.plan(&mut plan, &filter);
        shown.map_err(|it| it.failure("Nothing was written."))?;
        if self.dry_run || plan.write_count() == 0 {
            return Ok(());
        }
        if !self.yes && !is_confirmed().await? {
            return Err(Failure::general(
                "undo canceled; nothing was written. To confirm without a prompt, pass --yes",
            ));
        }
        let applier = Applier::new(&session.client, deletions, self.policy, &report);
        applier.run(plan).await
    }

    /// Checks the flags, and returns the keys that they select.
    fn validate(&self) -> Result<KeyFilter, &'static str> {
        let [key] = &self.args[..] else {
            return Err("undo takes one argument, the key or prefix");
        };
        if key.is_empty() && !self.prefix {
            return Err("the key is empty; add --prefix to select all keys");
        }
        if !self.patterns.is_empty() && !self.prefix {
            return Err("--match requires --prefix");
        }
        if self.rev.is_some() == self.time.is_some() {
            return Err("undo needs either --rev or --time; `quorateutl history` shows both");
        }
        if self
            .rev
            .iter()
            .chain(&self.unchanged_since)
            .any(|it| *it < 1)
        {
            return Err("a revision must be at least 1");
        }
        if self.time.as_deref() == Some("") {
            return Err("--time must not be empty");
        }
        if self.time.is_some() && !self.backup.is_given() {
            return Err("--time requires --backup, because a cluster records no times");
        }
        if self.backup.is_explicit() && !self.backup.is_given() {
            return Err("--backup-cluster and --backup-timeline require --backup");
        }
        let patterns = self.patterns.iter().map(|it| it.as_bytes().to_vec());
        Ok(KeyFilter {
            key: key.as_bytes().to_vec(),
            is_prefix: self.prefix,
            patterns: patterns.collect(),
        })
    }

    /// Makes the plan, and starts to watch for the deletions that would invalidate parts of it.
    async fn plan<'c>(
        &self,
        session: &'c Session,
        filter: &'c KeyFilter,
    ) -> Result<(Plan, Deletions<'c>), UndoError> {
        let client = &session.client;
        let header = read_header(client, &filter.key).await?;
        let (current, is_explicit) = (header.revision, self.backup.is_explicit());
        let unchanged_since = self.unchanged_since.unwrap_or(current);
        // The revisions in another cluster's backup are unrelated to this cluster's.
        let own_revision = self.rev.filter(|_| !is_explicit);
        let revision = unchanged_since.max(own_revision.unwrap_or(0));
        if revision > current {
            return Err(UndoError::FutureRevision { revision, current });
        }
        let timeout = session.command_timeout;
        let mut deletions = Deletions::watch(client, filter, unchanged_since, timeout).await?;
        deletions.catch_up(current).await?;
        let planner = Planner {
            client,
            filter,
            policy: self.policy,
            deletions: &deletions,
            checks_history: !is_explicit,
        };
        if let Some(revision) = own_revision {
            let scan = Scan::new(client, filter, revision);
            match planner.plan(Past::Cluster(scan)).await {
                Err(UndoError::Compacted) if self.backup.is_given() => {}
                planned => return Ok((planned?, deletions)),
            }
        }
        let point = match &self.time {
            Some(time) => format!("--time={time}"),
            None => format!("--revision={}", self.rev.unwrap_or_default()),
        };
        let export = Export::start(&self.backup, header.cluster_id, &point, filter).await?;
        if export.revision() > current && !is_explicit {
            return Err(UndoError::OtherHistory(None));
        }
        let plan = planner.plan(Past::Backup(export)).await?;
        Ok((plan, deletions))
    }
}

/// Prompts on stderr, which keeps stdout valid JSON.
async fn is_confirmed() -> Result<bool, Failure> {
    write!(std::io::stderr(), "Type yes to continue: ")?;
    let mut input = String::new();
    let mut stdin = BufReader::new(tokio::io::stdin());
    stdin.read_line(&mut input).await?;
    Ok(input.trim() == "yes")
}
