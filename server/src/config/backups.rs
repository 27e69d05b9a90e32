//! Configuration of the built-in continuous backup.

use std::time::Duration;

use super::member::positive;
use super::settings::Settings;
use super::{ConfigError, secrets};
use crate::host::BackupTarget;

pub(super) const KEY_FILE: &str = "backup-key-file";

/// Minimum interval between full snapshots, because each snapshot copies all data.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The backup target, snapshot schedule and retention.
#[derive(Clone, Debug)]
pub struct Backups {
    /// The directory or S3 location that backups are written to, parsed from `--backup-dir`, with
    /// the keys from `--backup-key-file`.
    pub place: BackupTarget,
    /// The value of `--backup-dir` as given, for display.
    pub address: String,
    /// The interval between full snapshots (`--backup-image-interval`).
    pub snapshot_interval: Duration,
    /// The retention period (`--backup-retention`). `None` keeps backups forever.
    pub kept: Option<Duration>,
}

impl Backups {
    /// Parses the backup flags. Returns `None` if `--backup-dir` is not set.
    pub(super) fn new(settings: &Settings) -> Result<Option<Self>, ConfigError> {
        let address = path(settings, "backup-dir");
        if address.is_empty() {
            return Ok(None);
        }
        check_address(&address)?;
        let mut target =
            BackupTarget::open(&address).map_err(|error| format!("--backup-dir {error}"))?;
        let key_file = path(settings, KEY_FILE);
        if !key_file.is_empty() {
            let opened = target.with_key_file(&key_file);
            target = opened.map_err(|error| format!("--{KEY_FILE} {error}"))?;
        }
        let snapshot_interval = settings.duration_or_zero("backup-image-interval");
        if snapshot_interval < SNAPSHOT_INTERVAL_MIN {
            return Err("--backup-image-interval must be at least 1m".into());
        }
        let retention = settings.duration("backup-retention");
        if retention < 0 {
            return Err("--backup-retention must not be negative".into());
        }
        Ok(Some(Self {
            place: target.for_writer(),
            address,
            snapshot_interval,
            kept: positive(retention),
        }))
    }
}

/// Returns the value of `--backup-key-file` for the log.
pub(super) fn shown_key_file(settings: &Settings) -> String {
    secrets::redact(KEY_FILE, &path(settings, KEY_FILE))
}

fn path(settings: &Settings, flag: &str) -> String {
    // A YAML block scalar ends with a line break.
    let text = settings.text(flag);
    text.trim_end_matches(['\r', '\n']).to_owned()
}

/// Rejects the mistakes that would otherwise become part of a directory or bucket name.
fn check_address(address: &str) -> Result<(), String> {
    let is_like_s3 = ["s3:", "S3:", "s3//"]
        .iter()
        .any(|it| address.starts_with(it));
    let problem = if secrets::may_hold_credentials(address) {
        "must not contain credentials or parameters; set the AWS_* variables instead"
    } else if address.trim() != address || address.contains('\n') {
        "must be one line, without spaces around it"
    } else if address.starts_with("--") {
        "is a flag; give a directory or s3://BUCKET/PREFIX"
    } else if is_like_s3 && !address.starts_with("s3://") {
        "is not of the form s3://BUCKET/PREFIX"
    } else {
        return Ok(());
    };
    let shown = secrets::redact("backup-dir", address);
    Err(format!("--backup-dir {shown:?} {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{outcome, rejection};

    fn parse_backups(line: &str, variables: &[(&str, &str)]) -> Option<Backups> {
        outcome(line, variables).expect(line).backups
    }

    #[test]
    fn backups_require_the_flag_or_a_quorate_variable() {
        assert!(parse_backups("", &[]).is_none());
        let backups = parse_backups("--backup-dir=/backups --backup-retention=0", &[]);
        let backups = backups.unwrap();
        assert_eq!(backups.kept, None);
        assert_eq!(backups.snapshot_interval, Duration::from_secs(24 * 3600));
        assert!(parse_backups("", &[("QUORATE_BACKUP_DIR", "/backups")]).is_some());
        let etcd_prefixed = [("ETCD_BACKUP_DIR", "/backups")];
        assert!(parse_backups("", &etcd_prefixed).is_none());
        assert!(parse_backups("--backup-dir=/other", &etcd_prefixed).is_some());
    }

    #[test]
    fn invalid_backup_flags_are_named_in_the_error() {
        for (line, problem) in [
            (
                "--backup-dir=ftp://host/backups",
                "--backup-dir ftp://host/backups: unsupported scheme ftp; the backup target must be \
                 a directory or s3://BUCKET/PREFIX",
            ),
            (
                "--backup-dir=a --backup-image-interval=1s",
                "--backup-image-interval must be at least 1m",
            ),
            (
                "--backup-dir=a --backup-key-file=/dev/null",
                "--backup-key-file \"/dev/null\": the file holds no key; create one with \
                 `age-keygen -o FILE`",
            ),
            (
                "--backup-dir=a --backup-key-file=AGE-SECRET-KEY-1X",
                "--backup-key-file is a key; store it in a file, and give that file's path",
            ),
            (
                "--backup-dir=a --backup-retention=-1h",
                "--backup-retention must not be negative",
            ),
        ] {
            assert_eq!(rejection(line, &[]).error.0, problem);
        }
    }
}
