//! The reasons why `undo` stops, each with its remedy.

use std::io;

use bytes::Bytes;
use quorate_etcd_cli::go::os_error;
use quorate_etcd_cli::internal::escape_for_terminal;
use quorate_etcd_cli::table::size;
use quorate_net::client::ClientError;
use quorate_proto::internal::errors;

use super::plan::Source;
use super::space::Budget;
use crate::commands::changes::ChangesError;
use crate::failure::{Failure, describe_cause, print_stderr};

/// An error in making or applying a plan.
#[derive(Debug)]
pub(super) enum UndoError {
    Cluster(ClientError),
    /// The cluster no longer has the revision to return to.
    Compacted,
    /// A compaction at this revision has removed changes that followed the plan.
    PlanCompacted(i64),
    FutureRevision {
        revision: i64,
        current: i64,
    },
    Watch(ChangesError),
    /// The user may not write this key.
    Denied(Bytes),
    /// The backup or snapshot contradicts the cluster, as the text explains.
    OtherHistory(Source, String),
    /// The plan exceeds this budget, or a member has rejected a write for lack of space.
    NoSpace(Option<Budget>),
    /// No member reports its quota, and the plan needs this many bytes.
    UnknownQuota(u64),
    Backup(String),
    PlanFile(String),
    Spool(io::Error),
    Output(Failure),
}

impl UndoError {
    /// Returns whether the cause is an outage or an overload, which may pass.
    pub(super) fn is_retryable(&self) -> bool {
        matches!(self, Self::Cluster(error)
            if error.is_transient() || has_message(error, errors::TOO_MANY_REQUESTS))
    }

    /// Returns the command's failure. `state` tells the operator what has been written.
    pub(super) fn failure(self, state: &str) -> Failure {
        let message = match self {
            Self::Output(failure) => {
                // A closed stdout has no message of its own.
                print_stderr(state);
                return failure;
            }
            Self::Cluster(error) if error.is_transient() => format!(
                "the cluster is unavailable: {}; run `quoratectl check health`",
                describe_cause(&error)
            ),
            Self::Cluster(error) if has_message(&error, errors::PERMISSION_DENIED) => {
                format!("{error}; undo needs permission to read the whole prefix")
            }
            Self::Cluster(error) => describe_cause(&error),
            Self::Compacted => {
                "the revision has been compacted; pass --backup to read it from a backup or a snapshot".to_owned()
            }
            Self::PlanCompacted(revision) => format!(
                "the changes up to revision {revision} have been compacted, so the keys cannot be \
                 checked against them; apply a saved plan with --plan, or make a new plan, \
                 without --unchanged-since"
            ),
            Self::FutureRevision { revision, current } => {
                format!("revision {revision} is in the future; the cluster is at {current}")
            }
            Self::Watch(error) => error.to_string(),
            Self::Denied(key) => format!(
                "permission to write {} was denied; use another user, or narrow the prefix",
                escape_for_terminal(&key)
            ),
            Self::OtherHistory(Source::Snapshot, evidence) => format!(
                "the snapshot is from another cluster, or from before a restore: {evidence}. To \
                 use it anyway, add --allow-other-cluster"
            ),
            Self::OtherHistory(_, evidence) => format!(
                "the backup is from another cluster with the same ID: {evidence}. To use it \
                 anyway, name its timeline from `quorateutl backup list` with --backup-timeline"
            ),
            Self::NoSpace(Some(budget)) => format!("the plan does not fit: it needs {budget}"),
            Self::NoSpace(None) => {
                format!("{}; `quoratectl check health` names the limit", errors::NO_SPACE)
            }
            Self::UnknownQuota(bytes) => format!(
                "the plan needs about {}, but no member reports its storage quota. etcd 3.5 has it \
                 only in /metrics, and later versions give a status only to root. Check the space \
                 yourself, and add --ignore-quotas",
                size(bytes)
            ),
            Self::Backup(message) | Self::PlanFile(message) => message,
            Self::Spool(error) => format!(
                "cannot keep the plan in {}: {}; set TMPDIR to a directory with free space",
                std::env::temp_dir().display(),
                os_error(&error)
            ),
        };
        Failure::general(format!("{message}\n{state}"))
    }
}

impl From<ClientError> for UndoError {
    fn from(error: ClientError) -> Self {
        if has_message(&error, errors::COMPACTED) {
            Self::Compacted
        } else if has_message(&error, errors::NO_SPACE) {
            Self::NoSpace(None)
        } else {
            Self::Cluster(error)
        }
    }
}

impl From<ChangesError> for UndoError {
    fn from(error: ChangesError) -> Self {
        match error {
            ChangesError::Cluster(error) => Self::Cluster(error),
            ChangesError::Compacted(revision) => Self::PlanCompacted(revision),
            ChangesError::Canceled(_) | ChangesError::Stalled(_) => Self::Watch(error),
        }
    }
}

/// Returns whether `error` is one of etcd's errors, which only their texts identify.
pub(super) fn has_message(error: &ClientError, message: &str) -> bool {
    matches!(error, ClientError::Status(status) if status.message() == message)
}
