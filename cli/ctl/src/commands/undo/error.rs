//! The reasons why `undo` stops, each with its remedy.

use std::io;

use bytes::Bytes;
use quorate_etcd_cli::go::os_error;
use quorate_etcd_cli::internal::escape_for_terminal;
use quorate_net::client::ClientError;
use quorate_proto::internal::errors;

use crate::failure::{Failure, describe_cause};

/// An error in making or applying a plan.
#[derive(Debug)]
pub(super) enum UndoError {
    Cluster(ClientError),
    /// The cluster no longer has the revision to return to.
    Compacted,
    /// The cluster no longer has the changes that followed the plan's revision.
    PlanCompacted(i64),
    FutureRevision {
        revision: i64,
        current: i64,
    },
    WatchCanceled(String),
    /// The user may not write this key.
    Denied(Bytes),
    /// The backup contradicts the cluster, about this key or about the current revision.
    OtherHistory(Option<Bytes>),
    Backup(String),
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
            Self::Output(failure) => return failure,
            Self::Cluster(error) if error.is_transient() => format!(
                "the cluster is unavailable: {}; run `quoratectl check health`",
                describe_cause(&error)
            ),
            Self::Cluster(error) if has_message(&error, errors::PERMISSION_DENIED) => {
                format!("{error}; undo needs permission to read the whole prefix")
            }
            Self::Cluster(error) => describe_cause(&error),
            Self::Compacted => {
                "the revision has been compacted; pass --backup to read it from a backup".to_owned()
            }
            Self::PlanCompacted(revision) => format!(
                "the changes after revision {revision} have been compacted, so the plan cannot be \
                 checked against them; make a new plan, without --unchanged-since"
            ),
            Self::FutureRevision { revision, current } => {
                format!("revision {revision} is in the future; the cluster is at {current}")
            }
            Self::WatchCanceled(reason) => format!("cannot watch the keys: {reason}"),
            Self::Denied(key) => format!(
                "permission to write {} was denied; use another user, or narrow the prefix",
                escape_for_terminal(&key)
            ),
            Self::OtherHistory(key) => format!(
                "the backup is from another cluster with the same ID: {}. To use it anyway, name \
                 its timeline from `quorateutl backup list` with --backup-timeline",
                match key {
                    Some(key) => format!("the two disagree about {}", escape_for_terminal(&key)),
                    None => "its revision is higher than this cluster's".to_owned(),
                }
            ),
            Self::Backup(message) => message,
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
        } else {
            Self::Cluster(error)
        }
    }
}

/// Returns whether `error` is one of etcd's errors, which only their texts identify.
pub(super) fn has_message(error: &ClientError, message: &str) -> bool {
    matches!(error, ClientError::Status(status) if status.message() == message)
}
