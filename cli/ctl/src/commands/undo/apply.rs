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
use quorate_proto::mvccpb::KeyValue;
use tonic::Code;

use super::deletions::Deletions;
use super::error::{UndoError, has_message};
use super::plan::{Action, Plan, Policy};
use super::report::{Report, Totals};
use super::scan::read_header;
use crate::conditional::{self, Write};
use crate::failure::{Failure, print_stderr};
use crate::range::key_request;

/// The limits of the writes in flight: enough to share an fsync, and few enough to leave capacity
/// for other clients.
const WINDOW_KEYS: usize = 128;
const WINDOW_BYTES: usize = 1 << 20;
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
    policy: Policy,
    report: &'c Report<'c>,
    totals: Totals,
    last_progress: Instant,
}

impl<'c> Applier<'c> {
    pub(super) fn new(
        client: &'c Client,
        deletions: Deletions<'c>,
        policy: Policy,
        report: &'c Report<'c>,
    ) -> Self {
        Self {
            client,
            deletions: Some(deletions),
            policy,
            report,
            totals: Totals::default(),
            last_progress: Instant::now(),
        }
    }

    /// Writes the plan and reports the result. Fails unless every planned write was applied.
    pub(super) async fn run(mut self, mut plan: Plan) -> Result<(), Failure> {
        self.totals.planned = plan.write_count();
        let result = self.write_plan(&mut plan).await;
        let (written, planned) = (self.totals.written, self.totals.planned);
        let mut state = format!("At least {written} of {planned} keys were written.");
        if !matches!(result, Err(UndoError::PlanCompacted(_))) {
            let since = plan.unchanged_since;
            state =
                format!("{state} To resume, run the command again with --unchanged-since={since}.");
        }
        let result = result.and_then(|()| self.report.result(&self.totals));
        result.map_err(|error| error.failure(&state))?;
        match self.totals.skipped {
            0 => Ok(()),
            count => Err(Failure::general(format!(
                "{count} of the planned writes were skipped; the output lists their keys"
            ))),
        }
    }

    async fn write_plan(&mut self, plan: &mut Plan) -> Result<(), UndoError> {
        for (action, keys) in plan.keys.iter_mut().filter(|(action, _)| action.is_write()) {
            if *action == Action::Delete {
                // The watch would otherwise collect these deletions too.
                self.deletions = None;
            }
            let mut keys = keys.read()?.peekable();
            while keys.peek().is_some() {
                let (mut window, mut bytes) = (Vec::new(), 0);
                while window.len() < WINDOW_KEYS
                    && bytes < WINDOW_BYTES
                    && let Some(kv) = keys.next().transpose()?
                {
                    bytes += kv.key.len() + kv.value.len();
                    window.push(to_write(*action, kv));
                }
                self.write_with_retries(window).await?;
                self.report_progress();
            }
        }
        Ok(())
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
        let mut write = write.clone();
        let mut result = conditional::commit(self.client, slice::from_ref(&write)).await;
        if self.policy.make_permanent && result.as_ref().is_err_and(is_lease_gone) {
            write.lease = Some(0);
            result = conditional::commit(self.client, slice::from_ref(&write)).await;
        }
        match result {
            Ok(Some(_)) => Ok(Outcome::Written),
            Ok(None) if self.is_applied(&write).await? => Ok(Outcome::Written),
            Ok(None) => Ok(Outcome::Skipped(Action::SkipChanged)),
            Err(error) if is_lease_gone(&error) => Ok(Outcome::Skipped(Action::SkipLeaseGone)),
            Err(error) if is_too_large(&error) => Ok(Outcome::Skipped(Action::SkipTooLarge)),
            Err(error) if has_message(&error, errors::PERMISSION_DENIED) => {
                Err(UndoError::Denied(write.key))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the key already has the planned state, usually because an attempt that timed
    /// out has taken effect.
    async fn is_applied(&self, write: &Write) -> Result<bool, ClientError> {
        let response = self.client.range(key_request(write.key.clone())).await?;
        let current = response.kvs.first().map(|kv| (&kv.value, kv.lease));
        Ok(current == write.value.as_ref().zip(write.lease))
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

fn to_write(action: Action, kv: KeyValue) -> Write {
    let keeps_lease = action != Action::MakePermanent;
    Write {
        key: kv.key,
        seen: kv.mod_revision,
        value: (action != Action::Delete).then_some(kv.value),
        lease: Some(if keeps_lease { kv.lease } else { 0 }),
    }
}

/// Returns whether the request exceeded the size limit of the server, of gRPC or of this client.
fn is_too_large(error: &ClientError) -> bool {
    let is_from_grpc = !error.to_string().starts_with(errors::PREFIX);
    has_message(error, errors::REQUEST_TOO_LARGE)
        || is_from_grpc && error.code() == Code::ResourceExhausted
}
