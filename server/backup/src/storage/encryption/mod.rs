//! Authenticated encryption of backup objects in the age format. The threat model and the format
//! are in `docs/reference/backup-encryption.md`.
//!
//! This layer lies between the backup target's interface and its backend, so the writer and the
//! restore planner know nothing of keys. With a key, it never uploads plaintext. It never returns
//! unauthenticated content for a labeled path.

mod key;
mod listing;
mod stream;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use self::key::Key;
pub(super) use self::stream::{Decryptor, Encryptor};
use crate::head::is_head;
use crate::label;
use crate::marker::Marker;
use crate::moment::Moment;
use crate::store::BackupTargetError;

/// A larger object is decrypted on the blocking pool, so that a restore can replay one segment
/// while it decrypts the next ones.
const INLINE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Encryption {
    /// The first key encrypts, and all keys decrypt. Empty if there is no key file.
    keys: Vec<Arc<Key>>,
    pub(super) role: Role,
    /// If set, other clusters' backups cause no warnings, and are omitted if their key is missing.
    pub(super) cluster: Option<u64>,
    report: Arc<Mutex<Report>>,
}

/// Determines which unencrypted objects a key holder uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// Uses none.
    #[default]
    Reader,
    /// Uses all.
    UnencryptedReader,
    /// Uses those from before encryption was turned on.
    Writer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SkipReason {
    Unencrypted,
    UnknownKey,
    Forged,
    DamagedHead,
}

/// The objects that were skipped. Bounded by keeping one warning per cluster and reason.
#[derive(Debug, Default)]
struct Report {
    warnings: BTreeMap<(u64, SkipReason), String>,
    newest_unencrypted: BTreeMap<u64, Moment>,
    newest_undecryptable: BTreeMap<u64, Moment>,
}

impl Encryption {
    pub(super) fn load_keys(&mut self, path: &Path) -> Result<(), String> {
        self.keys = Key::read_all(path)?.into_iter().map(Arc::new).collect();
        Ok(())
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    pub(super) fn key_ids(&self) -> Vec<&str> {
        self.keys.iter().map(|key| key.id.as_str()).collect()
    }

    /// Returns the encryptor for an upload, or `None` if there is no key. A marker stays
    /// unencrypted: it has no content, and a forged one can only delay a deletion.
    pub(super) fn encryptor(&self, path: &str, bytes: u64) -> Option<Box<Encryptor>> {
        let key = self
            .keys
            .first()
            .filter(|_| Marker::parse(path).is_none())?;
        Some(Box::new(Encryptor::new(key, path, bytes)))
    }

    /// Returns the stored path of an object that was listed, or that this process has uploaded.
    pub(super) fn stored_path<'a>(&self, path: &'a str) -> Cow<'a, str> {
        match (self.keys.first(), label::key_id(path)) {
            (Some(key), None) => key.labeled(path).into(),
            _ => path.into(),
        }
    }

    /// Returns the stored paths that a deletion of `path` covers. The writer takes the paths of
    /// snapshots and segments from a listing, but computes those of heads, without a label.
    pub(super) fn paths_to_remove(&self, path: &str) -> Vec<String> {
        if self.has_keys() && label::key_id(path).is_none() && is_head(path) {
            return self.keys.iter().map(|key| key.labeled(path)).collect();
        }
        vec![path.to_owned()]
    }

    /// Returns the plaintext of the object that was read from `path`.
    pub(super) async fn decrypt(
        &self,
        path: &str,
        stored: Bytes,
    ) -> Result<Bytes, BackupTargetError> {
        let Some(key) = self.key_to_read(path)? else {
            return Ok(stored);
        };
        if stored.len() > INLINE_BYTES_MAX
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let own_path = path.to_owned();
            let task = runtime.spawn_blocking(move || stream::decrypt(&key, &own_path, &stored));
            let result = task.await;
            return result.map_err(|error| decrypt_error(path, error.to_string()))?;
        }
        match stream::decrypt(&key, path, &stored) {
            // One damaged head must not stop the backup. The writer reports an empty head as
            // damaged, and continues without it.
            Err(error) if self.role == Role::Writer && is_head(&label::strip(path)) => {
                let warnings = &mut self.lock_report().warnings;
                warnings.insert((0, SkipReason::DamagedHead), error.to_string());
                Ok(Bytes::new())
            }
            result => result,
        }
    }

    /// Returns the decryptor for a download, or `None` if the object is not encrypted.
    pub(super) fn decryptor(&self, path: &str) -> Result<Option<Decryptor>, BackupTargetError> {
        let key = self.key_to_read(path)?;
        key.map(|key| Decryptor::start(key, path)).transpose()
    }

    pub(super) fn take_warnings(&self) -> Vec<String> {
        let warnings = std::mem::take(&mut self.lock_report().warnings);
        warnings.into_values().collect()
    }

    pub(super) fn newest_unencrypted(&self, cluster: u64) -> Option<Moment> {
        self.lock_report().newest_unencrypted.get(&cluster).copied()
    }

    pub(super) fn newest_undecryptable(&self, cluster: u64) -> Option<Moment> {
        let report = self.lock_report();
        report.newest_undecryptable.get(&cluster).copied()
    }

    pub(super) fn ignored_clusters(&self) -> Vec<(u64, Moment)> {
        let report = self.lock_report();
        let unencrypted = report.newest_unencrypted.iter();
        let ignored = unencrypted.chain(&report.newest_undecryptable);
        ignored.map(|(cluster, time)| (*cluster, *time)).collect()
    }

    fn key_to_read(&self, path: &str) -> Result<Option<Arc<Key>>, BackupTargetError> {
        if label::key_id(path).is_some() {
            let index = self.key_index(path).ok_or_else(|| self.missing_key(path))?;
            return Ok(Some(Arc::clone(&self.keys[index])));
        }
        if self.has_keys() && self.role == Role::Reader {
            return Err(decrypt_error(path, "it is not encrypted".to_owned()));
        }
        Ok(None)
    }

    fn key_index(&self, path: &str) -> Option<usize> {
        let id = label::key_id(path)?;
        self.keys.iter().position(|key| key.id == id)
    }

    fn missing_key(&self, path: &str) -> BackupTargetError {
        let key = describe_key(path);
        let problem = match self.has_keys() {
            true => format!("the key file lacks {key}; add that key to --backup-key-file"),
            false => format!("the backup is encrypted; set --backup-key-file to a file with {key}"),
        };
        decrypt_error(path, problem)
    }

    /// Records a warning about `count` objects, the newest of which is `path`.
    fn record_skipped(
        &self,
        cluster: u64,
        reason: SkipReason,
        count: usize,
        path: &str,
        time: Option<Moment>,
    ) {
        let explanation = match (reason, self.role) {
            (SkipReason::Unencrypted, Role::Writer) => {
                "They are not encrypted, and retention skips them. Check that every member \
                 supports and has --backup-key-file, and delete them when they are no longer needed"
                    .to_owned()
            }
            (SkipReason::Unencrypted, _) => {
                "They are not encrypted, so anyone who can write to the backup target could have \
                 forged them. To use them anyway, add --allow-unencrypted"
                    .to_owned()
            }
            (SkipReason::UnknownKey, _) => {
                format!("To use it, add {} to --backup-key-file", describe_key(path))
            }
            _ => "Someone without the key has renamed or forged them".to_owned(),
        };
        let path = path.escape_debug();
        let warning = format!("ignoring {count} object(s), the newest being {path}. {explanation}");
        let mut report = self.lock_report();
        report.warnings.insert((cluster, reason), warning);
        let newest = match reason {
            SkipReason::Unencrypted => &mut report.newest_unencrypted,
            // A key holder fails on a head that it cannot decrypt, so it misses no later state.
            SkipReason::UnknownKey if !self.has_keys() => &mut report.newest_undecryptable,
            _ => return,
        };
        newest.extend(time.map(|time| (cluster, time)));
    }

    fn lock_report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().expect("no holder of the lock panics")
    }
}

fn describe_key(path: &str) -> String {
    let id = label::key_id(path).unwrap_or_default();
    format!("the key whose public key ends in {id}")
}

fn not_authentic(path: &str) -> BackupTargetError {
    let problem = "it is damaged, or someone without the key has changed or replaced it";
    decrypt_error(path, problem.to_owned())
}

fn decrypt_error(path: &str, problem: String) -> BackupTargetError {
    BackupTargetError {
        operation: "decrypt",
        path: path.escape_debug().to_string(),
        problem,
    }
}

#[cfg(test)]
mod tests;
