//! The `undo` command, which returns keys of a running cluster to an earlier revision or time.
//!
//! The `planner` joins the keys of the earlier state with the current ones, and stores the
//! differences in temporary files. The earlier state comes from the cluster (`scan`) or from a
//! `backup`. The `plan` is then limited to one `mistake`, and to what `kubernetes` would not delete
//! again. If it fits the cluster's `space` and the operator confirms it, it is saved in a
//! `plan_file`, and `apply` writes it with compare-and-swap transactions. `resume` compares a saved
//! plan with the cluster again. The writes use only etcd's public API.

mod apply;
mod backup;
mod capacity;
mod deletions;
mod error;
mod groups;
mod kubernetes;
mod mistake;
mod outcome;
mod past_deletions;
mod plan;
mod plan_file;
mod planner;
mod progress;
mod report;
mod resume;
mod scan;
mod signals;
mod space;
mod spool;
mod unfinished;

use std::io::Write as _;
use std::path::PathBuf;

use clap::Args;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb::ResponseHeader;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use self::apply::Applier;
use self::backup::{BackupFlags, Export};
use self::deletions::Deletions;
use self::error::UndoError;
use self::kubernetes::Survey;
use self::mistake::Extent;
use self::outcome::{check_complete, describe_saved, describe_stop, resume_command, space_remedy};
use self::past_deletions::PastDeletions;
use self::plan::{Action, Plan};
use self::plan_file::{PlanFile, Saved};
use self::planner::{Past, Planner, Policy};
use self::report::{Question, Report};
use self::scan::Scan;
use self::signals::Signals;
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
    /// Last revision of the mistake; keys that changed later are skipped (default: restore what one
    /// revision, or the deletion of a Kubernetes namespace, has deleted)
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
    /// With --plan, also restore keys that an earlier run wrote or may have written, and that are
    /// gone
    #[arg(long)]
    restore_again: bool,
    /// Declare that kube-controller-manager is stopped, if it has no lease that shows this
    #[arg(long)]
    controllers_stopped: bool,
    /// Write Kubernetes objects like other keys, even if controllers then delete them
    #[arg(long)]
    ignore_kubernetes: bool,
    /// Write even if the plan may not fit, which can stop the writes of all clients
    #[arg(long)]
    ignore_quotas: bool,
    /// Apply the plan without asking for confirmation
    #[arg(long)]
    yes: bool,
}

/// A plan that has been compared with the cluster.
struct Prepared<'c> {
    filter: &'c KeyFilter,
    plan: Plan,
    deletions: Deletions<'c>,
    /// `None` until a new plan is confirmed.
    file: Option<PlanFile>,
    survey: Survey,
    space: Space,
}

impl Undo {
    /// Shows the plan, and applies it if it is safe and confirmed.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (mut saved, filter) = match &self.plan {
            Some(path) => {
                self.validate_with_saved_plan()
                    .map_err(Failure::arguments)?;
                let saved = PlanFile::open(path, self.dry_run).map_err(unwritten)?;
                let filter = saved.plan.subject.filter();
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
        let header = read_header(client, &filter.key).await;
        let header = header.map_err(|error| unwritten(error.into()))?;
        if saved.is_none() {
            saved = self.find_unfinished(&header, &filter).map_err(unwritten)?;
        }
        let report = Report::new(&session.printer, self.list, self.question(saved.is_some()))?;
        let prepared = self.prepare(client, &filter, &header, saved).await;
        let mut prepared = prepared.map_err(unwritten)?;
        let (plan, space) = (&mut prepared.plan, &mut prepared.space);
        report.plan(plan, space).map_err(unwritten)?;
        if self.ignore_quotas {
            space.ignore_limits();
        }
        if let Some(refusal) = prepared.survey.refusal.take() {
            return Err(unwritten(refusal));
        }
        if let Some(path) = &self.save_plan {
            if plan.write_count() == 0 {
                check_complete(plan, 0)?;
            }
            PlanFile::create(plan, path).map_err(unwritten)?;
            let fits = !matches!(space.check(), Err(UndoError::NoSpace(_)));
            print_stderr(describe_saved(path, fits));
            return check_complete(plan, 0);
        }
        match space.check() {
            Err(error @ UndoError::NoSpace(_)) => {
                let steps = space_remedy(prepared.file.as_ref().map(PlanFile::path));
                return Err(error.failure(&format!("{NOTHING_WRITTEN} {steps}")));
            }
            checked => checked.map_err(unwritten)?,
        }
        if self.dry_run {
            if prepared.survey.needs_stopped_controllers() {
                print_stderr("Stop kube-controller-manager before you apply this plan.");
            }
            return Ok(());
        }
        if plan.write_count() == 0 {
            if let Some(file) = prepared.file {
                close(file, plan, plan.count(Action::SkipDoomed) > 0).map_err(unwritten)?;
            }
            return check_complete(plan, 0);
        }
        self.confirm(client, &prepared).await?;
        self.apply(client, prepared, &report).await
    }

    /// Makes a plan, or finds the remainder of a saved one.
    async fn prepare<'c>(
        &self,
        client: &'c Client,
        filter: &'c KeyFilter,
        header: &ResponseHeader,
        mut saved: Option<Saved>,
    ) -> Result<Prepared<'c>, UndoError> {
        let (mut plan, deletions) = match &mut saved {
            Some(saved) => {
                if !self.backup.allow_other_cluster {
                    resume::check_cluster(&saved.plan.subject, header)?;
                }
                resume::remaining(client, filter, header, saved, self.restore_again).await?
            }
            None => {
                // The snapshot may be replaced at any time after it has been opened.
                let request = self.fingerprint();
                let (mut plan, deletions) = self.make_plan(client, filter, header).await?;
                if self.save_plan.is_none() {
                    plan.subject.request = request;
                }
                if plan.has_deleted_keys {
                    let (subject, current) = (&plan.subject, header.revision);
                    let past = PastDeletions::find(client, filter, subject, &self.backup, current);
                    let past = past.await?;
                    mistake::limit(&mut plan, filter, &past, self.extent())?;
                }
                (plan, deletions)
            }
        };
        let survey = match self.ignore_kubernetes {
            true => Survey::default(),
            false => {
                let selection = saved.is_none().then_some(filter);
                let survey = Survey::take(client, &mut plan, selection).await?;
                survey.adjust(&mut plan)?
            }
        };
        Ok(Prepared {
            filter,
            space: Space::measure(client, &mut plan).await?,
            plan,
            deletions,
            file: saved.map(|saved| saved.file),
            survey,
        })
    }

    /// Fails unless the operator wants the plan, and no controller would work against it.
    async fn confirm(&self, client: &Client, prepared: &Prepared<'_>) -> Result<(), Failure> {
        let (survey, revision) = (&prepared.survey, prepared.plan.subject.revision);
        let stopped = survey.check_controllers(client, revision, self.controllers_stopped);
        let stopped = stopped.await.map_err(unwritten)?;
        if !self.yes && !is_confirmed().await? {
            return Err(Failure::general(
                "undo canceled; nothing was written. To confirm without a prompt, pass --yes",
            ));
        }
        for controllers in stopped {
            controllers.confirm(client).await.map_err(unwritten)?;
        }
        Ok(())
    }

    /// Saves the plan, because its source may be compacted at any time, and then writes it.
    async fn apply(
        &self,
        client: &Client,
        prepared: Prepared<'_>,
        report: &Report<'_>,
    ) -> Result<(), Failure> {
        let Prepared {
            filter,
            mut plan,
            deletions,
            file,
            survey,
            space,
        } = prepared;
        let start = read_header(client, &filter.key).await;
        let start = start.map_or(deletions.since(), |header| header.revision);
        let signals = Signals::new()?;
        // A new file has none of the skipped keys.
        let has_doomed = file.is_some() && plan.count(Action::SkipDoomed) > 0;
        let mut file = match file {
            Some(file) => file,
            None => {
                let path = unfinished::path(plan.subject.cluster_id, filter);
                let file = PlanFile::create(&mut plan, &path).map_err(|error| {
                    let remedy = "Set TMPDIR to a writable directory with free space.";
                    error.failure(&format!("{NOTHING_WRITTEN} {remedy}"))
                })?;
                if report.is_text() {
                    let resume = resume_command(&path);
                    print_stderr(format_args!("If this run stops, resume it with {resume}."));
                }
                file
            }
        };
        let mut applier = Applier::new(client, deletions, space, report, &mut file, signals);
        let mut result = applier.run(&mut plan).await;
        let (totals, has_remainder) = (applier.totals(), applier.has_remainder());
        if result.is_ok() {
            result = survey.check_survival(client, filter, start).await;
        }
        if let Err(error) = result {
            return Err(describe_stop(error, totals, file.path(), &survey));
        }
        let closed = close(file, &plan, has_remainder || has_doomed);
        closed.map_err(|error| error.failure("All keys were written or skipped."))?;
        if survey.needs_stopped_controllers() {
            print_stderr("Start kube-controller-manager again once all objects are back.");
        }
        check_complete(&plan, totals.skipped)
    }

    /// Returns the plan of an earlier run of this command that has not finished. A new plan would
    /// bring back the keys that this run has restored, and that were deleted since.
    fn find_unfinished(
        &self,
        header: &ResponseHeader,
        filter: &KeyFilter,
    ) -> Result<Option<Saved>, UndoError> {
        let path = unfinished::path(header.cluster_id, filter);
        if !unfinished::exists(&path)? {
            return Ok(None);
        }
        let saved = PlanFile::open(&path, self.dry_run)?;
        let subject = &saved.plan.subject;
        let is_same_end = self
            .unchanged_since
            .is_none_or(|it| it == subject.unchanged_since);
        // A relative time means another revision in each run.
        let is_same_start = subject.request == self.fingerprint() && self.time.is_none();
        if !is_same_start || !is_same_end || self.save_plan.is_some() {
            return Err(UndoError::PlanFile(format!(
                "an earlier undo of these keys has not finished, and its flags or its snapshot may \
                 differ. Resume it with {}, or delete that file to make a new plan",
                resume_command(&path)
            )));
        }
        let path = path.display();
        print_stderr(format_args!("Resuming the unfinished plan in {path}."));
        Ok(Some(saved))
    }

    /// Identifies the flags and the snapshot file that choose the earlier state and the actions.
    fn fingerprint(&self) -> String {
        let snapshot = self.backup.snapshot_version();
        let flags = (self.rev, &self.time, &self.backup, snapshot, self.policy);
        unfinished::fingerprint(&format!("{flags:?}"))
    }

    fn extent(&self) -> Extent {
        match (self.unchanged_since, self.rev) {
            (Some(end), _) => Extent::EndsAt(end),
            (None, Some(_)) => Extent::StartsNext,
            (None, None) => Extent::Unknown,
        }
    }

    fn question(&self, is_saved: bool) -> Question {
        match (is_saved, &self.time) {
            (true, _) => Question::SavedPlan,
            (false, Some(_)) => Question::Time,
            (false, None) => Question::Revision,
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
        } else if self.restore_again {
            "--restore-again requires --plan"
        } else if self.save_plan.is_some() && self.yes {
            "--save-plan writes no key, so omit --yes; then apply the file with --plan"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }

    fn validate_with_saved_plan(&self) -> Result<(), &'static str> {
        let has_point = self.rev.is_some() || self.time.is_some() || self.unchanged_since.is_some();
        let has_source = self.backup.has_choice();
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
        header: &ResponseHeader,
    ) -> Result<(Plan, Deletions<'c>), UndoError> {
        let (current, is_explicit) = (header.revision, self.backup.is_explicit());
        let unchanged_since = self.unchanged_since.unwrap_or(current);
        // The revisions in another cluster's backup are unrelated to this cluster's.
        let own_revision = self.rev.filter(|_| !is_explicit);
        let revision = unchanged_since.max(own_revision.unwrap_or(0));
        if revision > current {
            return Err(UndoError::FutureRevision { revision, current });
        }
        // An automatic backup has the deletions that the cluster has compacted.
        let deletions = if self.backup.is_given() && !self.backup.is_snapshot() {
            Deletions::watch_uncompacted(client, filter, unchanged_since).await?
        } else {
            Deletions::watch(client, filter, unchanged_since, current).await?
        };
        let planner = Planner {
            client,
            cluster_id: header.cluster_id,
            filter,
            policy: self.policy,
            unchanged_since,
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
}

fn unwritten(error: UndoError) -> Failure {
    error.failure(NOTHING_WRITTEN)
}

/// Ends the use of a plan's file. It stays as long as it has values that a later run may write.
fn close(mut file: PlanFile, plan: &Plan, has_remainder: bool) -> Result<(), UndoError> {
    file.sync()?;
    if !has_remainder && plan.count(Action::SkipInDoubt) == 0 {
        return file.finish();
    }
    let resume = resume_command(file.path());
    print_stderr(format_args!(
        "The plan keeps the skipped values for {resume}. Delete it if you do not need them."
    ));
    Ok(())
}

/// Prompts on stderr, which keeps stdout valid JSON.
async fn is_confirmed() -> Result<bool, Failure> {
    write!(std::io::stderr(), "Type yes to continue: ")?;
    let mut input = String::new();
    let mut stdin = BufReader::new(tokio::io::stdin());
    stdin.read_line(&mut input).await?;
    Ok(input.trim() == "yes")
}
