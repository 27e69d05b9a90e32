//! Chooses the file in which a confirmed plan stays until it is finished.
//!
//! The name follows from the cluster and the selected keys. A second run thus finds the plan, even
//! if a closed terminal has taken the name with it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use quorate_etcd_cli::keys::KeyFilter;
use rustix::fs::Access;
use rustix::process::geteuid;

use super::error::UndoError;

/// Unlike `/tmp`, this directory outlasts a reboot.
const DEFAULT_DIRECTORY: &str = "/var/tmp";

/// Returns the path for an undo of these keys.
pub(super) fn path(cluster_id: u64, filter: &KeyFilter) -> PathBuf {
    let is_chosen = std::env::var_os("TMPDIR").is_some_and(|it| !it.is_empty());
    let is_writable = rustix::fs::access(DEFAULT_DIRECTORY, Access::WRITE_OK).is_ok();
    let directory = match is_writable && !is_chosen {
        true => PathBuf::from(DEFAULT_DIRECTORY),
        false => std::env::temp_dir(),
    };
    let hash = fingerprint(&format!("{} {filter:?}", geteuid().as_raw()));
    directory.join(format!("quorate-undo-{cluster_id:x}-{hash}.plan"))
}

/// Returns whether `path` exists. Fails if another user has put it in the shared directory.
pub(super) fn exists(path: &Path) -> Result<bool, UndoError> {
    let problem = match path.symlink_metadata() {
        Ok(metadata) if metadata.uid() == geteuid().as_raw() => return Ok(true),
        Ok(_) => "it belongs to another user".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => quorate_etcd_cli::go::os_error(&error),
    };
    Err(UndoError::PlanFile(format!(
        "cannot keep the plan in {}: {problem}; set TMPDIR to a directory of your own",
        path.display()
    )))
}

/// Returns a short hash in hexadecimal.
pub(super) fn fingerprint(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    let bytes = hash.as_ref().first_chunk().expect("a hash has 32 bytes");
    format!("{:016x}", u64::from_be_bytes(*bytes))
}
