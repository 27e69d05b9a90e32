//! Applies a plan with one compare-and-swap transaction per key.
//!
//! Each key needs a revision of its own. A Kubernetes informer resumes an interrupted watch after
//! the revision of its last event, so it would miss all other keys with that revision. Throughput
//! comes from sending a window of transactions concurrently.
//!
//! Every write is conditional on the version that the plan saw. Sending one twice is therefore
//! harmless, so a transaction with an unknown outcome is simply retried.
//!
//! The plan's file names each window before it is sent, and gets its outcomes with the next one.

use std::slice;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_net::client::{Client, ClientError};
use quorate_proto::errors;
use tonic::Code;

use super::deletions::Deletions;
use super::error::{UndoError, has_message};
use super::plan::{Action, Plan, PlannedKey};
use super::plan_file::PlanFile;
use super::report::{Report, Totals};
use super::signals::Signals;
use super::space::Space;
use super::spool::windows;
use crate::conditional::{self, Write};
use crate::failure::print_stderr;
use crate::range::{key_request, read_header};

/// Consecutive retries without progress. Together, they outlast an election.
const RETRIES_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The result of one planned write.
enum Outcome {
    Written,
    Skipped(Action),
}

/// The state of a running undo.
pub(super) struct Applier<'a, 'c> {
    client: &'a Client,
    /// `None` once no key remains to be created.
    deletions: Option<Deletions<'c>>,
    space: Space,
    report: &'a Report<'a>,
    file: &'a mut PlanFile,
    signals: Signals,
    totals: Totals,
    /// Whether a key was skipped that a later run may be able to write.
    has_remainder: bool,
    last_progress: Instant,
}

impl<'a, 'c> Applier<'a, 'c> {
    pub(super) fn new(
        client: &'a Client,
        deletions: Deletions<'c>,
        space: Space,
        report: &'a Report<'a>,
        file: &'a mut PlanFile,
        signals: Signals,
    ) -> Self {
        Self {
            client,
            deletions: Some(deletions),
            space,
            report,
            file,
            signals,
            totals: Totals::default(),
            has_remainder: false,
            last_progress: Instant::now(),
        }
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    pub(super) fn has_remainder(&self) -> bool {
        self.has_remainder
    }

    /// Writes or skips each key of the plan, and reports the result.
    pub(super) async fn run(&mut self, plan: &mut Plan) -> Result<(), UndoError> {
        let written = self.write_all(plan).await;
        let recorded = self.file.sync();
        written.and(recorded)?;
        self.report.result(&self.totals)
    }

    async fn write_all(&mut self, plan: &mut Plan) -> Result<(), UndoError> {
        self.totals.planned = plan.write_count();
        for (stage, action) in plan.passes() {
            if action.is_delete() {
                // The watch would otherwise collect these deletions too.
                self.deletions = None;
            }
            let keys = plan
                .keys
                .get_mut(&action)
                .expect("a pass has keys")
                .read()?;
            let is_other_stage = |key: &PlannedKey| key.stage != stage;
            for window in windows(keys.filter(|key| !key.as_ref().is_ok_and(is_other_stage))) {
                let window = window?;
                self.space.admit(&window).await?;
                self.write_with_retries(window).await?;
                self.report_progress();
            }
        }
        Ok(())
    }

    async fn write_with_retries(&mut self, mut window: Vec<PlannedKey>) -> Result<(), UndoError> {
        let (mut retries, mut is_repeated) = (0, false);
        loop {
            if self.signals.has_arrived() {
                return Err(UndoError::Interrupted);
            }
            let before = window.len();
            match self.write_window(&mut window, is_repeated).await {
                Err(error) if error.is_retryable() && window.len() < before => retries = 0,
                Err(error) if error.is_retryable() && retries < RETRIES_MAX => retries += 1,
                result => return result,
            }
            is_repeated = true;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends the writes concurrently. Leaves the failed ones in `window`, and returns an error.
    async fn write_window(
        &mut self,
        window: &mut Vec<PlannedKey>,
        is_repeated: bool,
    ) -> Result<(), UndoError> {
        let Some(first) = window.first() else {
            return Ok(());
        };
        let revision = read_header(self.client, &first.key).await?.revision;
        self.skip_deleted(window, revision).await?;
        let ids = window.iter().map(|key| key.id);
        self.file.announce(ids.collect(), revision)?;
        let writes = Vec::from_iter(window.iter().map(PlannedKey::to_write));
        let outcomes = join_all(writes.iter().map(|write| self.write(write))).await;
        let mut result = Ok(());
        for (key, outcome) in std::mem::take(window).into_iter().zip(outcomes) {
            match &outcome {
                Ok(Outcome::Written | Outcome::Skipped(Action::SkipChanged)) => {
                    self.file.settle(key.id);
                }
                // An earlier attempt may have taken effect.
                _ if is_repeated => {}
                Ok(Outcome::Skipped(_)) | Err(UndoError::Denied(_) | UndoError::NoSpace(_)) => {
                    self.file.reject(key.id);
                }
                Err(_) => {}
            }
            match outcome {
                Ok(Outcome::Written) => self.totals.written += 1,
                Ok(Outcome::Skipped(reason)) => result = self.skip(reason, &key).and(result),
                Err(error) => {
                    window.push(key);
                    result = result.and(Err(error));
                }
            }
        }
        result
    }

    async fn write(&self, write: &Write) -> Result<Outcome, UndoError> {
        let is_lease_gone = |error: &ClientError| has_message(error, errors::LEASE_NOT_FOUND);
        match conditional::commit(self.client, slice::from_ref(write)).await {
            Ok(Some(_)) => Ok(Outcome::Written),
            Ok(None) if self.is_applied(write).await? => Ok(Outcome::Written),
            Ok(None) => Ok(Outcome::Skipped(Action::SkipChanged)),
            Err(error) if is_lease_gone(&error) => Ok(Outcome::Skipped(Action::SkipLeaseGone)),
            Err(error) if is_too_large(&error) => Ok(Outcome::Skipped(Action::SkipTooLarge)),
            Err(error) if has_message(&error, errors::PERMISSION_DENIED) => {
                Err(UndoError::Denied(write.key.clone()))
            }
            // etcd applies the write that exceeds its quota, and still returns this error.
            Err(error)
                if has_message(&error, errors::NO_SPACE) && self.is_applied(write).await? =>
            {
                Ok(Outcome::Written)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the key already has the planned state, usually because an attempt that timed
    /// out has taken effect.
    async fn is_applied(&self, write: &Write) -> Result<bool, ClientError> {
        let response = self.client.range(key_request(write.key.clone())).await?;
        Ok(write.is_applied_to(response.kvs.first()))
    }

    /// Removes the keys that were created and deleted again after the plan, up to `revision`.
    async fn skip_deleted(
        &mut self,
        window: &mut Vec<PlannedKey>,
        revision: i64,
    ) -> Result<(), UndoError> {
        let has_absent = window.iter().any(|key| key.seen.is_none());
        let Some(deletions) = self.deletions.as_mut().filter(|_| has_absent) else {
            return Ok(());
        };
        deletions.catch_up(revision).await?;
        let deleted = window.extract_if(.., |key| deletions.contains(&key.key));
        for key in Vec::from_iter(deleted) {
            self.file.settle(key.id);
            self.skip(Action::SkipChanged, &key)?;
        }
        Ok(())
    }

    fn skip(&mut self, reason: Action, key: &PlannedKey) -> Result<(), UndoError> {
        self.totals.skipped += 1;
        self.has_remainder |= reason == Action::SkipTooLarge;
        self.report.skipped(reason, &key.to_write())
    }

    fn report_progress(&mut self) {
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let (written, planned) = (self.totals.written, self.totals.planned);
            print_stderr(format_args!("writing: {written} of {planned} keys"));
        }
    }
}

/// Returns whether the request exceeded the size limit of the server, of gRPC or of this client.
fn is_too_large(error: &ClientError) -> bool {
    let is_from_grpc = !error.to_string().starts_with(errors::PREFIX);
    has_message(error, errors::REQUEST_TOO_LARGE)
        || is_from_grpc && error.code() == Code::ResourceExhausted
}
