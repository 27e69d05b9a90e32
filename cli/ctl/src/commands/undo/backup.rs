//! Reads an earlier state from a backup, through a pipe from `quorateutl backup export`.

use std::io;
use std::process::Stdio;

use clap::Args;
use prost::Message;
use quorate_etcd_cli::go::quote::quote;
use quorate_etcd_cli::internal::KeyFilter;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use super::error::UndoError;
use crate::commands::quorateutl;

// The flags that select a backup. (A doc comment would replace the help text of `undo`.)
#[derive(Debug, Args)]
pub(super) struct BackupFlags {
    /// Backup target (a directory or s3://bucket/prefix) to read for --time or a compacted revision
    #[arg(long, value_name = "TARGET")]
    backup: Option<String>,
    /// Read the backup of this cluster ID, in hexadecimal (default: the running cluster's)
    #[arg(long, value_name = "ID")]
    backup_cluster: Option<String>,
    /// Read this timeline from `quorateutl backup list`
    #[arg(long, value_name = "NAME")]
    backup_timeline: Option<String>,
    /// File with the keys of an encrypted backup (default: $QUORATE_BACKUP_KEY_FILE)
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<String>,
    /// Also use the unencrypted objects of an encrypted backup, which could be forged
    #[arg(long)]
    allow_unencrypted: bool,
}

impl BackupFlags {
    pub(super) fn is_given(&self) -> bool {
        self.backup.is_some()
    }

    /// Returns whether the operator has chosen a backup that may be of another cluster.
    pub(super) fn is_explicit(&self) -> bool {
        self.backup_cluster.is_some() || self.backup_timeline.is_some()
    }
}

/// A running `quorateutl backup export`. Dropping it kills the process.
pub(super) struct Export<'c> {
    process: Child,
    output: BufReader<ChildStdout>,
    filter: &'c KeyFilter,
    revision: i64,
}

impl<'c> Export<'c> {
    /// Starts the export, and waits until it has rebuilt the state. `point` is its `--revision` or
    /// `--time` flag.
    pub(super) async fn start(
        flags: &BackupFlags,
        own_cluster: u64,
        point: &str,
        filter: &'c KeyFilter,
    ) -> Result<Self, UndoError> {
        let own_cluster = format!("{own_cluster:x}");
        let cluster = flags.backup_cluster.as_ref().unwrap_or(&own_cluster);
        let timeline = flags.backup_timeline.as_deref().unwrap_or_default();
        let key_file = flags.backup_key_file.as_deref().unwrap_or_default();
        let process = quorateutl::launch("undo --backup", |tool| {
            Command::from(tool)
                .args(["backup", "export", point, "--quoted"])
                .arg(format!("--prefix={}", filter.is_prefix))
                .arg(format!("--cluster={cluster}"))
                .arg(format!("--timeline={timeline}"))
                .arg(format!("--backup-key-file={key_file}"))
                .arg(format!("--allow-unencrypted={}", flags.allow_unencrypted))
                .arg("--")
                .args(&flags.backup)
                .arg(quote(&filter.key))
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()
        });
        let mut process = process.map_err(UndoError::Backup)?;
        let mut output = BufReader::new(process.stdout.take().expect("stdout is a pipe"));
        let header: Option<pb::ResponseHeader> = read(&mut output).await.map_err(read_error)?;
        let Some(header) = header else {
            return Err(UndoError::Backup(format!(
                "quorateutl could not read the backup of cluster {cluster}. If it is the wrong \
                 backup, select another with --backup-cluster and --backup-timeline"
            )));
        };
        Ok(Self {
            process,
            output,
            filter,
            revision: header.revision,
        })
    }

    /// Returns the revision of the exported state.
    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the next selected key with its value.
    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, UndoError> {
        while let Some(kv) = read::<KeyValue>(&mut self.output)
            .await
            .map_err(read_error)?
        {
            if self.filter.contains(&kv.key) {
                return Ok(Some(kv));
            }
        }
        // After a truncated export, the remaining keys would look new, and could be deleted.
        match self.process.wait().await.map_err(read_error)? {
            status if status.success() => Ok(None),
            status => Err(read_error(io::Error::other(status.to_string()))),
        }
    }
}

/// Reads a message that follows its 32-bit length. Returns `None` at the end of the output.
async fn read<M: Message + Default>(output: &mut BufReader<ChildStdout>) -> io::Result<Option<M>> {
    if output.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let mut message = vec![0; output.read_u32().await? as usize];
    output.read_exact(&mut message).await?;
    Ok(Some(M::decode(&message[..])?))
}

fn read_error(error: io::Error) -> UndoError {
    UndoError::Backup(format!("`quorateutl backup export` failed: {error}"))
}
