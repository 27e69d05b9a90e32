//! The object that every member writes to the backup target, to show that it could back up there
//! and how long it wants backups to be kept. Only its name is ever read.
//!
//! ```text
//!   <cluster>/members/<member>-<retention in seconds, or "forever">-<generation>
//! ```

use std::time::Duration;

pub(crate) const DIRECTORY: &str = "members";
const FOREVER: &str = "forever";

/// One member's marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    pub(crate) member: u64,
    /// The member's `--backup-retention`. `Duration::MAX` keeps backups forever.
    pub(crate) retention: Duration,
    pub(crate) path: String,
}

impl Marker {
    /// `cluster` is the cluster's directory.
    pub(crate) fn new(cluster: &str, member: u64, retention: Duration, generation: u64) -> Self {
        let period = match retention {
            Duration::MAX => FOREVER.to_owned(),
            period => period.as_secs().to_string(),
        };
        Self {
            member,
            retention,
            path: format!("{cluster}/{DIRECTORY}/{member:x}-{period}-{generation}"),
        }
    }

    /// Returns `None` if `path` does not name a marker.
    pub fn parse(path: &str) -> Option<Self> {
        let [_, DIRECTORY, name] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [member, period, generation] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        generation.parse::<u64>().ok()?;
        Some(Self {
            member: u64::from_str_radix(member, 16).ok()?,
            retention: match period {
                FOREVER => Duration::MAX,
                seconds => Duration::from_secs(seconds.parse().ok()?),
            },
            path: path.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_names_round_trip_and_other_names_are_ignored() {
        for retention in [Duration::from_secs(3600), Duration::MAX] {
            let marker = Marker::new("7", 0xab, retention, 3);
            assert_eq!(Marker::parse(&marker.path).as_ref(), Some(&marker));
            assert_eq!(Marker::parse(&format!("{}.12-0.part", marker.path)), None);
        }
        for path in ["7/heads/ab-60-0", "7/members/notes.txt", "7/members/a-b-c"] {
            assert_eq!(Marker::parse(path), None, "{path}");
        }
    }
}
