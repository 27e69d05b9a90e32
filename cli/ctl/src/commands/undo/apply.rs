//! Applies a plan with one compare-and-swap transaction per key.
//!
//! Each key needs a revision of its own. A Kubernetes informer resumes an interrupted watch after
//! the revision of its last event, so it would miss all other keys with that revision. Throughput
//! comes from sending a window of transactions concurrently.
//!
//! Every write is conditional on the version that the plan saw. Sending one twice is therefore
//! harmless, so a transaction with an unknown outcome is simply retried.

use std::slice;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_net::client::{Client, ClientError};
use quorate_proto::internal::errors;
use tonic::Code;

use super::deletions::Deletions;
use super::error::{UndoError, has_message};
use super::plan::{Action, Plan, PlannedKey};
use super::report::{Report, Totals};
use super::space::Space;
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
pub(super) struct Applier<'c> {
    client: &'c Client,
    /// `None` once no key remains to be created.
    deletions: Option<Deletions<'c>>,
    space: Space,
    report: &'c Report<'c>,
    totals: Totals,
    last_progress: Instant,
}

impl<'c> Applier<'c> {
    pub(super) fn new(
        client: &'c Client,
        deletions: Deletions<'c>,
        space: Space,
        report: &'c Report<'c>,
    ) -> Self {
        Self {
            client,
            deletions: Some(deletions),
            space,
            report,
            totals: Totals::default(),
            last_progress: Instant::now(),
        }
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// Writes or skips each key of the plan, and reports the result.
    pub(super) async fn run(&mut self, plan: &mut Plan) -> Result<(), UndoError> {
        self.totals.planned = plan.write_count();
        for (action, keys) in plan.writes() {
            if action.is_delete() {
                // The watch would otherwise collect these deletions too.
                self.deletions = None;
            }
            for window in keys.read_windows()? {
                let window = window?;
                self.space.admit(&window).await?;
                let writes = window.iter().map(PlannedKey::to_write);
                self.write_with_retries(writes.collect()).await?;
                self.report_progress();
            }
        }
        self.report.result(&self.totals)
    }

    async fn write_with_retries(&mut self, mut window: Vec<Write>) -> Result<(), UndoError> {
        let mut retries = 0;
        loop {
            let before = window.len();
            match self.write_window(&mut window).await {
                Err(error) if error.is_retryable() && window.len() < before => retries = 0,
                Err(error) if error.is_retryable() && retries < RETRIES_MAX => retries += 1,
                result => return result,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends the writes concurrently. Leaves the failed ones in `window`, and returns an error.
    async fn write_window(&mut self, window: &mut Vec<Write>) -> Result<(), UndoError> {
        self.skip_deleted(window).await?;
        let outcomes = join_all(window.iter().map(|write| self.write(write))).await;
        let mut result = Ok(());
        for (write, outcome) in std::mem::take(window).into_iter().zip(outcomes) {
            match outcome {
                Ok(Outcome::Written) => self.totals.written += 1,
                Ok(Outcome::Skipped(reason)) => self.skip(reason, &write)?,
                Err(error) => {
                    window.push(write);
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
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the key already has the planned state, usually because an attempt that timed
    /// out has taken effect.
    async fn is_applied(&self, write: &Write) -> Result<bool, ClientError> {
        let response = self.client.range(key_request(write.key.clone())).await?;
        Ok(write.is_applied_to(response.kvs.first()))
    }

    /// Removes the keys that were created and deleted again after the plan.
    async fn skip_deleted(&mut self, window: &mut Vec<Write>) -> Result<(), UndoError> {
        let absent = window.iter().find(|write| write.seen == 0);
        let (Some(deletions), Some(absent)) = (&mut self.deletions, absent) else {
            return Ok(());
        };
        let header = read_header(self.client, &absent.key).await?;
        deletions.catch_up(header.revision).await?;
        let deleted = window.extract_if(.., |write| deletions.contains(&write.key));
        for write in Vec::from_iter(deleted) {
            self.skip(Action::SkipChanged, &write)?;
        }
        Ok(())
    }

    fn skip(&mut self, reason: Action, write: &Write) -> Result<(), UndoError> {
        self.totals.skipped += 1;
        self.report.skipped(reason, write)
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
