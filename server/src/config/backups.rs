//! The backups that a member is to make by itself.

use std::time::Duration;

use quorate_backup::Place;

use super::ConfigError;
use super::member::positive;
use super::settings::Settings;

/// A shorter interval of full images would copy all data again and again.
const IMAGE_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Where backups go, and what is kept of them.
#[derive(Clone, Debug)]
pub struct Backups {
    /// `--backup-dir`.
    pub place: Place,
    /// The same as it was written, for people.
    pub address: String,
    /// `--backup-image-interval`.
    pub image_interval: Duration,
    /// `--backup-retention`; none is for ever.
    pub kept: Option<Duration>,
}

impl Backups {
    /// What the flags ask for.
    pub(super) fn new(settings: &Settings) -> Result<Option<Self>, ConfigError> {
        let address = settings.text("backup-dir");
        if address.is_empty() {
            return Ok(None);
        }
        let place = Place::open(&address).map_err(|error| format!("--backup-dir {error}"))?;
        let image_interval = positive(settings.duration("backup-image-interval"));
        let image_interval = image_interval.filter(|interval| *interval >= IMAGE_INTERVAL_MIN);
        let Some(image_interval) = image_interval else {
            return Err("--backup-image-interval must be at least 1m".into());
        };
        let retention = settings.duration("backup-retention");
        if retention < 0 {
            return Err("--backup-retention must not be negative".into());
        }
        Ok(Some(Self {
            place,
            address,
            image_interval,
            kept: positive(retention),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Outcome, parse};
    use super::*;

    fn parsed(line: &str, variables: &[(&str, &str)]) -> Outcome {
        let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let variables: Vec<_> = variables.iter().map(owned).collect();
        parse(&words, &variables)
    }

    fn wanted(line: &str, variables: &[(&str, &str)]) -> Option<Backups> {
        match parsed(line, variables) {
            Outcome::Run(config) => config.backups,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn they_are_made_only_where_our_own_flag_or_variable_says_so() {
        assert!(wanted("", &[]).is_none());
        let backups = wanted("--backup-dir=/backups --backup-retention=0", &[]);
        let backups = backups.expect("they are wanted");
        assert_eq!(backups.kept, None);
        assert_eq!(backups.image_interval, Duration::from_secs(24 * 3600));
        assert!(wanted("", &[("QUORATE_BACKUP_DIR", "/backups")]).is_some());
        let of_a_script = [("ETCD_BACKUP_DIR", "/backups")];
        assert!(wanted("", &of_a_script).is_none());
        assert!(wanted("--backup-dir=/other", &of_a_script).is_some());
    }

    #[test]
    fn what_cannot_be_done_is_refused_by_name() {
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
                "--backup-dir=a --backup-retention=-1h",
                "--backup-retention must not be negative",
            ),
        ] {
            let Outcome::Refused(refusal) = parsed(line, &[]) else {
                panic!("{line} is taken");
            };
            assert_eq!(refusal.error.0, problem);
        }
    }
}
