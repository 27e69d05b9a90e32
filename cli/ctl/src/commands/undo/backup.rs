//! Reads an earlier state from a backup or a snapshot file, through a pipe from `quorateutl backup
//! export`.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;

use clap::Args;
use prost::Message;
use quorate_etcd_cli::go::quote::quote;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_net::export::ExportHeader;
use quorate_proto::mvccpb::KeyValue;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::task::JoinHandle;

use super::error::UndoError;
use super::plan::Source;
use crate::commands::quorateutl;
use crate::failure::print_stderr;
use crate::range::read_header;

/// The flags of `quorateutl` that have another name in `undo`.
const RENAMED_FLAGS: [(&str, &str); 3] = [
    ("--cluster", "--backup-cluster"),
    ("--revision", "--rev"),
    ("--timeline", "--backup-timeline"),
];

// The flags that select a backup. (A doc comment would replace the help text of `undo`.)
#[derive(Debug, Args)]
pub(super) struct BackupFlags {
    /// Snapshot file to read, or backup target (a directory or s3://bucket/prefix) for --time or a
    /// compacted revision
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
    /// Use a snapshot file or a saved plan that is not from this cluster's history
    #[arg(long)]
    pub(super) allow_other_cluster: bool,
    /// Use a copy of member/snap/db even if it lacks recent writes
    #[arg(long)]
    allow_stale_db: bool,
}

impl BackupFlags {
    pub(super) fn is_given(&self) -> bool {
        self.backup.is_some()
    }

    pub(super) fn is_snapshot(&self) -> bool {
        self.backup
            .as_ref()
            .is_some_and(|it| Path::new(it).is_file())
    }

    /// Returns a value that changes when the snapshot file is replaced or rewritten.
    pub(super) fn snapshot_version(&self) -> Option<impl std::fmt::Debug + use<>> {
        let file = std::fs::metadata(self.backup.as_ref()?).ok()?;
        let version = (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
        file.is_file().then_some(version)
    }

    /// Returns whether the operator has chosen a backup that may be of another cluster.
    pub(super) fn is_explicit(&self) -> bool {
        self.backup_cluster.is_some() || self.backup_timeline.is_some() || self.allow_other_cluster
    }

    /// Returns whether a flag chooses a backup.
    pub(super) fn has_choice(&self) -> bool {
        self.is_given() || self.backup_cluster.is_some() || self.backup_timeline.is_some()
    }

    /// Returns the arguments of `quorateutl history` that open this automatic backup.
    pub(super) fn history_arguments(&self, own_cluster: u64) -> [String; 6] {
        let text = |flag: &Option<String>| flag.clone().unwrap_or_default();
        let cluster = self.backup_cluster.clone();
        let cluster = cluster.unwrap_or_else(|| format!("{own_cluster:x}"));
        [
            format!("--cluster={cluster}"),
            format!("--timeline={}", text(&self.backup_timeline)),
            format!("--backup-key-file={}", text(&self.backup_key_file)),
            format!("--allow-unencrypted={}", self.allow_unencrypted),
            "--".to_owned(),
            text(&self.backup),
        ]
    }

    /// Returns the path if it names neither a file, a directory nor a bucket.
    pub(super) fn missing_path(&self) -> Option<&str> {
        let location = self.backup.as_deref();
        location.filter(|it| !it.contains("://") && !Path::new(it).exists())
    }
}

/// A running `quorateutl backup export`. Dropping it kills the process.
pub(super) struct Export<'c> {
    process: Child,
    output: BufReader<ChildStdout>,
    filter: &'c KeyFilter,
    source: Source,
    header: ExportHeader,
    /// Copies the tool's messages to stderr.
    messages: Option<JoinHandle<()>>,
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
        let (source, own_cluster) = match flags.is_snapshot() {
            true => (Source::Snapshot, String::new()),
            false => (Source::Backup, format!("{own_cluster:x}")),
        };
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
                .arg(format!("--allow-stale-db={}", flags.allow_stale_db))
                .arg("--")
                .args(&flags.backup)
                .arg(quote(&filter.key))
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .kill_on_drop(true)
                .spawn()
        });
        let mut process = process.map_err(UndoError::Backup)?;
        let mut output = BufReader::new(process.stdout.take().expect("stdout is a pipe"));
        let stderr = process.stderr.take().expect("stderr is a pipe");
        let messages = tokio::spawn(forward_messages(stderr));
        let Some(header) = read(&mut output).await.map_err(read_error)? else {
            let _ = messages.await;
            return Err(UndoError::Backup(match source {
                Source::Snapshot => "quorateutl could not read the snapshot".to_owned(),
                _ => format!("quorateutl could not read the backup of cluster {cluster}"),
            }));
        };
        Ok(Self {
            process,
            output,
            filter,
            source,
            header,
            messages: Some(messages),
        })
    }

    /// Returns the revision of the exported state.
    pub(super) fn revision(&self) -> i64 {
        self.header.revision
    }

    pub(super) fn source(&self) -> Source {
        self.source
    }

    /// Fails if the cluster's revision or members show that it has another history.
    pub(super) async fn check_origin(&self, client: &Client) -> Result<(), UndoError> {
        let other = |evidence: &str| Err(UndoError::OtherHistory(self.source, evidence.to_owned()));
        let cluster = read_header(client, &self.filter.key).await?;
        if self.header.revision.max(self.header.last_revision) > cluster.revision {
            return other("its revision is higher than this cluster's");
        }
        let known = &self.header.member_ids;
        if known.is_empty() || known.contains(&cluster.member_id) {
            return Ok(());
        }
        let members = client.member_list(false).await?.members;
        if members.iter().any(|member| known.contains(&member.id)) {
            return Ok(());
        }
        other("the two have no member in common")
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
        if let Some(messages) = self.messages.take() {
            let _ = messages.await;
        }
        // After a truncated export, the remaining keys would look new, and could be deleted.
        match self.process.wait().await.map_err(read_error)? {
            status if status.success() => Ok(None),
            status => Err(read_error(io::Error::other(status.to_string()))),
        }
    }
}

/// Prints the messages of `quorateutl` with the flag names of `undo`.
async fn forward_messages(stderr: ChildStderr) {
    let mut lines = BufReader::new(stderr).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        print_stderr(Vec::from_iter(line.split(' ').map(rename_flag)).join(" "));
    }
}

fn rename_flag(word: &str) -> String {
    let name = word.trim_end_matches([',', ':', ';', '.']);
    match RENAMED_FLAGS.iter().find(|(old, _)| *old == name) {
        Some((old, new)) => word.replacen(old, new, 1),
        None => word.to_owned(),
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
