//! The subcommands. Each module declares a command's flags, sends its requests and prints the
//! result.

mod alarm;
mod auth;
mod changes;
pub(crate) mod check;
mod compaction;
mod completion;
mod defrag;
mod del;
mod downgrade;
mod elect;
mod endpoint;
mod get;
mod history;
mod lease;
mod lease_session;
mod lock;
mod make_mirror;
mod member;
mod move_leader;
mod options;
mod process_tree;
mod put;
mod quorateutl;
mod role;
mod selection;
mod snapshot;
mod top;
mod tree;
mod txn;
mod ui;
mod undo;
mod user;
mod version;
mod watch;

use std::ffi::{OsStr, OsString};

use clap::{Args, Subcommand};
use quorate_etcd_cli::go::quote::quote;

use crate::failure::Failure;
use crate::globals::Context;

// Collects the positional arguments given to a command that takes none, so that clap does not
// reject them. As in etcdctl, the command then either ignores them or reports its own error. (This
// is not a doc comment, because clap would print that as help text.)
#[derive(Debug, Args)]
pub(crate) struct HiddenArgs {
    #[arg(hide = true)]
    args: Vec<OsString>,
}

/// The top-level subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Gets the key or a range of keys
    Get(get::Get),
    /// Puts the given key into the store
    Put(put::Put),
    /// Removes the specified key or range of keys [key, range_end)
    Del(del::Del),
    /// Txn processes all the requests in one transaction
    Txn(txn::Txn),
    /// Compacts the event history in etcd
    Compaction(compaction::Compaction),
    /// Watches events stream on keys or prefixes
    Watch(watch::Watch),
    /// Lease related commands
    #[command(subcommand, infer_subcommands = true)]
    Lease(lease::Lease),
    /// Membership related commands
    #[command(subcommand, infer_subcommands = true)]
    Member(member::Member),
    /// Endpoint related commands
    #[command(infer_subcommands = true)]
    Endpoint(endpoint::Endpoint),
    /// Alarm related commands
    #[command(subcommand, infer_subcommands = true)]
    Alarm(alarm::Alarm),
    /// Defragments the storage of the etcd members with given endpoints
    Defrag(defrag::Defrag),
    /// Downgrade related commands
    #[command(subcommand, infer_subcommands = true)]
    Downgrade(downgrade::Downgrade),
    /// Enable, disable, or check authentication
    #[command(subcommand, infer_subcommands = true)]
    Auth(auth::Auth),
    /// User related commands
    #[command(subcommand, infer_subcommands = true)]
    User(user::User),
    /// Role related commands
    #[command(subcommand, infer_subcommands = true)]
    Role(role::Role),
    /// Acquires a named lock
    Lock(lock::Lock),
    /// Observes and participates in leader election
    Elect(elect::Elect),
    /// Makes a mirror at the destination etcd cluster
    MakeMirror(make_mirror::MakeMirror),
    /// Transfers leadership to another etcd cluster member
    MoveLeader(move_leader::MoveLeader),
    /// Manages etcd node snapshots
    #[command(subcommand, infer_subcommands = true)]
    Snapshot(snapshot::Snapshot),
    /// Commands for checking properties of the etcd cluster
    #[command(subcommand, infer_subcommands = true)]
    Check(check::Check),
    /// Generate completion script
    Completion(completion::Completion),
    /// Show the global command-line flags
    Options(HiddenArgs),
    /// Shows keys as a directory tree
    Tree(tree::Tree),
    /// Shows the busiest clients and key prefixes
    Top(HiddenArgs),
    /// Lists the uncompacted changes to a key or prefix
    History(history::History),
    /// Returns keys to an earlier revision or time, after showing a plan
    Undo(undo::Undo),
    /// Serves a web console for browsing keys and managing the cluster
    Ui(ui::Ui),
    /// Prints the version of etcdctl
    Version,
}

impl Command {
    /// Runs the command. `definition` returns clap's description of the whole CLI, which only the
    /// `completion` and `options` subcommands need.
    pub(crate) async fn run(
        self,
        context: &Context,
        definition: fn() -> clap::Command,
    ) -> Result<(), Failure> {
        match self {
            Self::Get(get) => get.run(context).await,
            Self::Put(put) => put.run(context).await,
            Self::Del(del) => del.run(context).await,
            Self::Txn(txn) => txn.run(context).await,
            Self::Compaction(compaction) => compaction.run(context).await,
            Self::Watch(watch) => watch.run(context).await,
            Self::Lease(lease) => lease.run(context).await,
            Self::Member(member) => member.run(context).await,
            Self::Endpoint(endpoint) => endpoint.run(context).await,
            Self::Alarm(alarm) => alarm.run(context).await,
            Self::Defrag(defrag) => defrag.run(context).await,
            Self::Downgrade(downgrade) => downgrade.run(context).await,
            Self::Auth(auth) => auth.run(context).await,
            Self::User(user) => user.run(context).await,
            Self::Role(role) => role.run(context).await,
            Self::Lock(lock) => lock.run(context).await,
            Self::Elect(elect) => elect.run(context).await,
            Self::MakeMirror(mirror) => mirror.run(context).await,
            Self::MoveLeader(move_leader) => move_leader.run(context).await,
            Self::Snapshot(snapshot) => snapshot.run(context).await,
            Self::Check(check) => check.run(context).await,
            Self::Completion(completion) => completion.run(definition()),
            Self::Options(_) => options::run(&definition()),
            Self::Tree(tree) => tree.run(context).await,
            Self::Top(_) => top::run(context).await,
            Self::History(history) => history.run(context).await,
            Self::Undo(undo) => undo.run(context).await,
            Self::Ui(ui) => ui.run(context).await,
            Self::Version => version::run(),
        }
    }
}

/// Converts a command-line argument lossily to UTF-8, which protobuf string fields require.
fn lossy_string(argument: &OsStr) -> String {
    argument.to_string_lossy().into_owned()
}

/// Parses `--consistency` and returns whether it selects serializable reads.
fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => {
            let other = quote(other.as_bytes());
            let message = format!("unknown consistency flag {other}");
            Err(Failure::feature(message))
        }
    }
}
