//! The reasons why `undo` stops, each with its remedy.

use std::io;

use bytes::Bytes;
use quorate_etcd_cli::go::os_error;
use quorate_etcd_cli::keys::escape_for_terminal;
use quorate_etcd_cli::table::size;
use quorate_net::client::ClientError;
use quorate_proto::errors;

use super::plan::{Action, Source};
use super::space::Budget;
use crate::commands::changes::ChangesError;
use crate::failure::{Failure, describe_cause, print_stderr};

pub(super) const NAME_THE_END: &str = "Find the mistake's last revision in the plan, and pass it \
    to --unchanged-since";
const STOP_CONTROLLERS: &str = "Save the plan with --save-plan FILE, because the API server \
    compacts the history within minutes. Then stop every kube-controller-manager, and the \
    operators that manage these objects, and run `quoratectl undo --plan FILE`";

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
    /// Neither state has an object of this Kubernetes namespace.
    NoNamespace(String),
    ControllersRunning,
    /// Nothing shows that the controllers, which might delete this object, are stopped.
    ControllersUnknown(Bytes),
    /// The plan would restore only the first revision of a cascade of deletions.
    PartialCascade,
    /// The plan would restore an owner, but skip this terminating or deleted dependent.
    LostDependent(Bytes, Action),
    /// The plan would restore an owner of volume claims that the selection leaves out.
    UnselectedClaims {
        example: Bytes,
        root: String,
        namespace: String,
    },
    NamespaceTerminating(String),
    /// This many Kubernetes objects, such as this one, have not stayed.
    DeletedAgain(Bytes, usize),
    Interrupted,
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
                 checked against them; apply a saved plan with --plan, or make a new plan, with an \
                 automatic backup or with --unchanged-since={revision}, which counts all of those \
                 changes as the mistake"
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
            Self::NoNamespace(name) => format!(
                "the namespace {} has no key under this prefix, at that revision or now; pass the \
                 API server's --etcd-prefix, and a revision from before the mistake",
                escape_for_terminal(name.as_bytes())
            ),
            Self::ControllersRunning => format!(
                "kube-controller-manager is renewing its lease, and would delete or replace \
                 objects as they return. {STOP_CONTROLLERS}"
            ),
            Self::ControllersUnknown(key) => format!(
                "Kubernetes' controllers could delete or replace objects such as {} as they \
                 return, and no lease shows that kube-controller-manager has stopped. \
                 {STOP_CONTROLLERS}, with --controllers-stopped",
                escape_for_terminal(&key)
            ),
            Self::PartialCascade => format!(
                "Kubernetes deletes an object's dependents in later revisions, and replaces those \
                 that do not return with it. {NAME_THE_END}"
            ),
            Self::LostDependent(key, action) => format!(
                "the plan restores the owner of {0}, but skips that object, which is deleted or \
                 may be terminating. Kubernetes would replace it, and a new claim is empty. {1}",
                escape_for_terminal(&key),
                match action {
                    Action::SkipModified => "Add --overwrite, or wait until the object is gone",
                    _ => "Make a new plan with --overwrite and a later --unchanged-since, or add \
                          --ignore-kubernetes to accept the replacement",
                }
            ),
            Self::UnselectedClaims {
                example,
                root,
                namespace,
            } => format!(
                "the plan restores an owner of volume claims without selecting them (see {}), and \
                 Kubernetes replaces a missing claim with an empty one. Select the keys with `{} \
                 --prefix --kubernetes-namespace {}`",
                escape_for_terminal(&example),
                escape_for_terminal(root.as_bytes()),
                escape_for_terminal(namespace.as_bytes())
            ),
            Self::NamespaceTerminating(name) => format!(
                "the namespace {} is still terminating, so the plan would miss the objects that \
                 are deleted next. Run `quoratectl snapshot save` before the next compaction, and \
                 wait until the namespace is gone. If it is stuck, stop kube-controller-manager \
                 and add --overwrite",
                escape_for_terminal(name.as_bytes())
            ),
            Self::DeletedAgain(key, count) => format!(
                "{count} of the restored objects were deleted again, such as {}; a controller is \
                 running, or their owners are gone",
                escape_for_terminal(&key)
            ),
            Self::Interrupted => "undo was interrupted".to_owned(),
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
