//! The `undo` command, which returns keys of a running cluster to an earlier revision or time.
//!
//! The `planner` joins the keys of the earlier state with the current ones, and stores the
//! differences in temporary files. The earlier state comes from the cluster (`scan`) or from a
//! `backup`. A `plan` can also be kept in a `plan_file`, and `resume` compares it with the cluster
//! again. If it fits the cluster's `space` and the operator confirms it, `apply` writes it with
//! compare-and-swap transactions. The writes use only etcd's public API.

mod apply;
mod backup;
mod capacity;
mod deletions;
mod error;
mod leases;
mod plan;
mod plan_file;
mod planner;
mod report;
mod resume;
mod scan;
mod space;
mod spool;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_etcd_cli::internal::KeyFilter;
use quorate_net::client::Client;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use self::apply::Applier;
use self::backup::{BackupFlags, Export};
use self::deletions::Deletions;
use self::error::UndoError;
use self::plan::Plan;
use self::planner::{Past, Planner, Policy};
use self::report::{Question, Report, Totals};
use self::scan::Scan;
use self::space::Space;
use super::selection::Selection;
use crate::failure::{Failure, print_stderr};
use crate::globals::{CallTimeout, Context, parse_int_flag};
use crate::range::read_header;

const NOTHING_WRITTEN: &str = "Nothing was written.";

/// Flags of `undo`.
#[derive(Debug, Args)]
pub(crate) struct Undo {
    #[command(flatten)]
    selection: Selection,
    /// Revision to return to, which is the last one before the mistake (default: a snapshot file's)
    #[arg(long, value_parser = parse_int_flag)]
    rev: Option<i64>,
    /// Time to return to, such as 2026-01-31T13:45:00Z, or 10m for that long ago; requires --backup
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
    /// Show the plan, save it with its values in this new file, and exit
    #[arg(long, value_name = "FILE")]
    save_plan: Option<PathBuf>,
    /// Apply or resume the plan in this file, even after a compaction
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Write even if the plan may not fit, which can stop the writes of all clients
    #[arg(long)]
    ignore_quotas: bool,
    /// Apply the plan without asking for confirmation
    #[arg(long)]
    yes: bool,
}

impl Undo {
    /// Shows the plan, and applies it if it fits and is confirmed.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let unwritten = |error: UndoError| error.failure(NOTHING_WRITTEN);
        let (saved, filter) = match &self.plan {
            Some(path) => {
                self.validate_with_saved_plan()
                    .map_err(Failure::arguments)?;
                let saved = plan_file::load(path).map_err(unwritten)?;
                let filter = saved.subject.filter();
                (Some(saved), filter)
            }
            None => {
                let filter = self.selection.filter("undo")?;
                self.validate().map_err(Failure::arguments)?;
                (None, filter)
            }
        };
        let session = context.open(CallTimeout::FromFlag).await?;
        let client = &session.client;
        let report = Report::new(&session.printer, self.list, self.question())?;
        let planned = match saved {
            Some(saved) => resume::remaining(client, &filter, saved).await,
            None => self.make_plan(client, &filter).await,
        };
        let (mut plan, deletions) = planned.map_err(unwritten)?;
        let mut space = Space::measure(client, &mut plan).await.map_err(unwritten)?;
        report.plan(&mut plan, &space).map_err(unwritten)?;
        if self.ignore_quotas {
            space.ignore_limits();
        }
        if let Some(path) = &self.save_plan {
            plan_file::save(&mut plan, path).map_err(unwritten)?;
            let fits = !matches!(space.check(), Err(UndoError::NoSpace(_)));
            print_stderr(describe_saved(path, fits));
            return check_complete(plan.missed_count);
        }
        match space.check() {
            Err(error @ UndoError::NoSpace(_)) => {
                let steps = space_remedy(self.plan.as_deref());
                return Err(error.failure(&format!("{NOTHING_WRITTEN} {steps}")));
            }
            checked => checked.map_err(unwritten)?,
        }
        if self.dry_run {
            return Ok(());
        }
        if plan.write_count() == 0 {
            return check_complete(plan.missed_count);
        }
        if !self.yes && !is_confirmed().await? {
            return Err(Failure::general(
                "undo canceled; nothing was written. To confirm without a prompt, pass --yes",
            ));
        }
        let mut applier = Applier::new(client, deletions, space, &report);
        match applier.run(&mut plan).await {
            Ok(()) => check_complete(plan.missed_count + applier.totals().skipped),
            Err(error) => Err(self.interrupted(error, applier.totals(), &mut plan)),
        }
    }

    fn question(&self) -> Question {
        match (&self.plan, &self.time) {
            (Some(_), _) => Question::SavedPlan,
            (None, Some(_)) => Question::Time,
            (None, None) => Question::Revision,
        }
    }

    fn validate(&self) -> Result<(), String> {
        let (backup, has_point) = (&self.backup, self.rev.is_some() || self.time.is_some());
        let mut revisions = self.rev.iter().chain(&self.unchanged_since);
        if let Some(path) = backup.missing_path().filter(|_| !has_point) {
            return Err(format!("--backup {path}: no such file or directory"));
        }
        if let Some(path) = self.save_plan.as_ref().filter(|path| path.exists()) {
            return Err(format!("--save-plan {}: the file exists", path.display()));
        }
        let problem = if self.rev.is_some() && self.time.is_some() {
            "undo takes either --rev or --time"
        } else if !has_point && !backup.is_snapshot() {
            "undo needs either --rev or --time, or a snapshot file as --backup; `quoratectl \
             history` shows the revisions"
        } else if revisions.any(|revision| *revision < 1) {
            "a revision must be at least 1"
        } else if self.time.as_deref() == Some("") {
            "--time must not be empty"
        } else if self.time.is_some() && !backup.is_given() {
            "--time requires --backup, because a cluster records no times"
        } else if backup.is_explicit() && !backup.is_given() {
            "--backup-cluster, --backup-timeline and --allow-other-cluster require --backup"
        } else if self.save_plan.is_some() && self.yes {
            "--save-plan writes no key, so omit --yes; then apply the file with --plan"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }

    fn validate_with_saved_plan(&self) -> Result<(), &'static str> {
        let has_point = self.rev.is_some() || self.time.is_some() || self.unchanged_since.is_some();
        let has_source = self.backup.is_given() || self.backup.is_explicit();
        let has_choice = self.selection.is_given() || self.policy.is_given();
        if has_point || has_source || has_choice || self.save_plan.is_some() {
            return Err("--plan takes no key, and no flag that chooses the keys or their state");
        }
        Ok(())
    }

    /// Makes the plan, and starts to watch for the deletions that would invalidate parts of it.
    async fn make_plan<'c>(
        &self,
        client: &'c Client,
        filter: &'c KeyFilter,
    ) -> Result<(Plan, Deletions<'c>), UndoError> {
        let header = read_header(client, &filter.key).await?;
        let (current, is_explicit) = (header.revision, self.backup.is_explicit());
        let unchanged_since = self.unchanged_since.unwrap_or(current);
        // The revisions in another cluster's backup are unrelated to this cluster's.
        let own_revision = self.rev.filter(|_| !is_explicit);
        let revision = unchanged_since.max(own_revision.unwrap_or(0));
        if revision > current {
            return Err(UndoError::FutureRevision { revision, current });
        }
        let deletions = Deletions::watch(client, filter, unchanged_since, current).await?;
        let planner = Planner {
            client,
            cluster_id: header.cluster_id,
            filter,
            policy: self.policy,
            deletions: &deletions,
            checks_history: !is_explicit,
        };
        // A snapshot may be from before a restore, after which the cluster reuses its revisions.
        if let Some(revision) = own_revision.filter(|_| !self.backup.is_snapshot()) {
            let scan = Scan::new(client, filter, revision);
            match planner.plan(Past::Cluster(Box::new(scan))).await {
                Err(UndoError::Compacted) if self.backup.is_given() => {}
                planned => return Ok((planned?, deletions)),
            }
        }
        let point = match &self.time {
            Some(time) => format!("--time={time}"),
            None => format!("--revision={}", self.rev.unwrap_or_default()),
        };
        let export = Export::start(&self.backup, header.cluster_id, &point, filter).await?;
        if !is_explicit {
            export.check_origin(client).await?;
        }
        let plan = planner.plan(Past::Backup(Box::new(export))).await?;
        Ok((plan, deletions))
    }

    /// Keeps the plan of a run that has stopped, because its source may be compacted at any time.
    fn interrupted(&self, error: UndoError, totals: Totals, plan: &mut Plan) -> Failure {
        if totals.written + totals.skipped == totals.planned {
            return error.failure("All keys were written or skipped.");
        }
        let repetition = self.question().repetition(&plan.subject);
        let path = self.plan.clone();
        let path = path.or_else(|| plan_file::save_temporarily(plan).ok());
        let steps = match (&error, path) {
            (UndoError::NoSpace(_), path) => space_remedy(path.as_deref()),
            (_, Some(path)) => format!(
                "To resume, even after a compaction, run `quoratectl undo --plan {}`.",
                path.display()
            ),
            (_, None) => format!("To resume, {repetition}, and run the command again."),
        };
        let (written, planned) = (totals.written, totals.planned);
        error.failure(&format!(
            "At least {written} of {planned} keys were written. {steps}"
        ))
    }
}

fn check_complete(skipped: u64) -> Result<(), Failure> {
    match skipped {
        0 => Ok(()),
        count => Err(Failure::general(format!(
            "{count} of the planned writes were skipped; the output lists their keys"
        ))),
    }
}

fn describe_saved(path: &Path, fits: bool) -> String {
    let saved = format!("The plan and its values are in {}.", path.display());
    if fits {
        format!(
            "{saved} To apply it, run `quoratectl undo --plan {}`.",
            path.display()
        )
    } else {
        format!("{saved} It does not fit yet. {}", space_remedy(Some(path)))
    }
}

/// Returns the steps that make space. A compaction destroys the source, so it must not come first.
fn space_remedy(saved: Option<&Path>) -> String {
    let (save, file) = match saved {
        Some(path) => (format!("Keep {}.", path.display()), path),
        None => {
            let save =
                "Save the plan: repeat this command with --save-plan FILE in place of --yes.";
            (save.to_owned(), Path::new("FILE"))
        }
    };
    let steps = [
        save,
        "Run `quoratectl snapshot save`, because a compaction removes the history of all keys."
            .to_owned(),
        "Raise the limit on every member. Or run `quoratectl compaction --physical` with the \
         current revision, and `quoratectl defrag --cluster`."
            .to_owned(),
        "If NOSPACE is raised, run `quoratectl alarm disarm`.".to_owned(),
        format!("Run `quoratectl undo --plan {}`.", file.display()),
    ];
    let lines = (1..).zip(steps);
    let lines = lines.map(|(number, step): (u32, String)| format!("\n  {number}. {step}"));
    format!("Make space in this order:{}", lines.collect::<String>())
}

/// Prompts on stderr, which keeps stdout valid JSON.
async fn is_confirmed() -> Result<bool, Failure> {
    write!(std::io::stderr(), "Type yes to continue: ")?;
    let mut input = String::new();
    let mut stdin = BufReader::new(tokio::io::stdin());
    stdin.read_line(&mut input).await?;
    Ok(input.trim() == "yes")
}
