//! The `snapshot` commands. `save` streams a member's snapshot, which is its database followed by a
//! SHA-256 digest, to a file. `restore` and `status` are delegated to `quorateutl`, the equivalent
//! of etcdutl.
//!
//! `save FILE` downloads to `FILE.part` (mode 0600), checks the size, fsyncs, and renames the file
//! to `FILE`. The file therefore gets its final name only when it is complete and durable. A failed
//! attempt removes the partial file.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Subcommand;
use quorate_etcd_cli::go::{duration, os_error};
use quorate_etcd_cli::table::size;
use quorate_net::client::{Client, ClientError};

use super::quorateutl;
use crate::failure::{Exit, Failure, describe_error, log_fields, log_line};
use crate::globals::{CallTimeout, Context};
use crate::output::write;

/// A snapshot consists of a database followed by a SHA-256 digest. The size of the database is a
/// multiple of `SECTOR_BYTES`. A download therefore includes the digest if
/// `size % SECTOR_BYTES == DIGEST_BYTES`.
const SECTOR_BYTES: u64 = 512;
const DIGEST_BYTES: u64 = 32;

/// Interval between progress log lines during a download.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Stores an etcd node backend snapshot to a given file
    Save {
        /// <filename>
        args: Vec<OsString>,
    },
    /// Restores an etcd member snapshot to an etcd directory (runs quorateutl)
    #[command(disable_help_flag = true)]
    Restore {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        args: Vec<OsString>,
    },
    /// Gets backend snapshot status of a given file (runs quorateutl)
    #[command(disable_help_flag = true)]
    Status {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        args: Vec<OsString>,
    },
}

impl Snapshot {
    /// Downloads and saves a snapshot, or runs `quorateutl` for `restore` and `status`.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let args = match &self {
            Self::Save { args } => args,
            Self::Restore { args } => return Err(exec_quorateutl(context, "restore", args)),
            Self::Status { args } => return Err(exec_quorateutl(context, "status", args)),
        };
        let [file] = args.as_slice() else {
            return Err(Failure::arguments(
                "snapshot save expects one argument <filename>",
            ));
        };
        let session = context.open(CallTimeout::Unlimited).await?;
        let path = Path::new(file);
        let part = PartialFile::create(path)?;
        let fetched = fetch(&session.client, part);
        let fetched = match context.explicit_command_timeout() {
            None => fetched.await,
            Some(timeout) => tokio::time::timeout(timeout, fetched)
                .await
                .unwrap_or_else(|_| Err(interrupted("context deadline exceeded"))),
        };
        let (part, version) = fetched?;
        part.rename_to(path)?;
        let mut summary = format!("Snapshot saved at {}\n", path.display());
        if !version.is_empty() {
            summary += &format!("Server version {version}\n");
        }
        write(summary)
    }
}

/// Replaces this process with `quorateutl snapshot <command>`, so that output, exit code and
/// signals need no forwarding. Returns only if `exec` fails.
fn exec_quorateutl(context: &Context, command: &str, args: &[OsString]) -> Failure {
    // clap has consumed the global flags that precede `args`.
    let format = context
        .explicit_format()
        .map(|it| format!("--write-out={it}"));
    let Err(message) = quorateutl::launch(&format!("snapshot {command}"), |mut tool| {
        let tool = tool.args(["snapshot", command]).args(&format).args(args);
        Err::<Infallible, _>(tool.exec())
    });
    Failure::general(message)
}

/// Downloads the snapshot into the temporary file `part` and fsyncs it. Returns the file and the
/// storage version that the server reported.
async fn fetch(client: &Client, mut part: PartialFile) -> Result<(PartialFile, String), Failure> {
    let start = Instant::now();
    let endpoint = match client.endpoints() {
        [endpoint] => endpoint.to_string(),
        several => {
            let names: Vec<String> = several.iter().map(ToString::to_string).collect();
            return Err(interrupted(format!(
                "snapshot must be requested to one selected node, not multiple [{}]",
                names.join(" ")
            )));
        }
    };
    let failed = |error: ClientError| interrupted(describe_error(&error));
    let mut blobs = client.snapshot().await.map_err(failed)?;
    log_line("info", "fetching snapshot", "endpoint", &endpoint);
    let mut version = String::new();
    let mut last_report = start;
    while let Some(message) = blobs.message().await.map_err(|it| failed(it.into()))? {
        part.write(&message.blob)?;
        version = message.version;
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            let fields = [
                ("received", size(part.bytes)),
                ("remaining", size(message.remaining_bytes)),
            ];
            log_fields("info", "downloading snapshot", &fields);
        }
    }
    part.finish()?;
    let fields = [
        ("endpoint", endpoint),
        ("size", size(part.bytes)),
        ("took", duration::format(start.elapsed())),
        ("etcd-version", version.clone()),
    ];
    log_fields("info", "fetched snapshot", &fields);
    Ok((part, version))
}

/// Creates a failure with `Exit::Interrupted`, the exit code for errors while downloading or saving
/// a snapshot.
fn interrupted(message: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Interrupted, message)
}

/// The temporary `.part` file of a download in progress. Dropping it deletes the file unless it was
/// renamed.
struct PartialFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl PartialFile {
    fn create(path: &Path) -> Result<Self, Failure> {
        let mut name = path.as_os_str().to_owned();
        name.push(".part");
        let part = PathBuf::from(name);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&part);
        let display_path = part.display().to_string();
        let file = file.map_err(|error| {
            let reason = os_error(&error);
            interrupted(format!(
                "could not open {display_path} (open {display_path}: {reason})"
            ))
        })?;
        log_line("info", "created temporary db file", "path", &display_path);
        Ok(Self {
            path: part,
            file,
            bytes: 0,
        })
    }

    fn write(&mut self, blob: &[u8]) -> Result<(), Failure> {
        let written = self.file.write_all(blob);
        written.map_err(|error| self.io_failure("write", &error))?;
        self.bytes += blob.len() as u64;
        Ok(())
    }

    /// Checks that the file's size is consistent with a complete database plus its SHA-256 digest,
    /// then fsyncs the file.
    fn finish(&mut self) -> Result<(), Failure> {
        if self.bytes % SECTOR_BYTES != DIGEST_BYTES {
            return Err(interrupted(format!(
                "sha256 checksum not found [bytes: {}]",
                self.bytes
            )));
        }
        let synced = self.file.sync_all();
        synced.map_err(|error| self.io_failure("fsync", &error))
    }

    fn rename_to(self, path: &Path) -> Result<(), Failure> {
        let (part, name) = (self.path.display(), path.display());
        std::fs::rename(&self.path, path).map_err(|error| {
            let reason = os_error(&error);
            interrupted(format!(
                "could not rename {part} to {name} (rename {part} {name}: {reason})"
            ))
        })?;
        // Sync the directory so that the rename survives a power loss.
        let absolute = std::path::absolute(path)?;
        let directory = absolute.parent().unwrap_or(&absolute);
        File::open(directory)?.sync_all()?;
        log_line("info", "saved", "path", &name.to_string());
        Ok(())
    }

    fn io_failure(&self, operation: &str, error: &io::Error) -> Failure {
        let (path, reason) = (self.path.display(), os_error(error));
        interrupted(format!("{operation} {path}: {reason}"))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After a successful rename the path does not exist, so ignore the error.
        let _ = std::fs::remove_file(&self.path);
    }
}
