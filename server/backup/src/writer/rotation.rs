//! Decides when a writer moves its head to a new path, which starts a new *generation*.
//!
//! A busy leader overwrites its head about 55,000 times a day. In a versioned bucket, each write
//! adds a version, and some S3 servers reject writes to a key that has 1,000 or 10,000 versions.

use quorate_core::primitives::sizes::Size;

/// The number of writes after which a head moves. It leaves a margin below the lowest known limit
/// for retried requests and for the delete marker.
const VERSIONS_MAX: Size = Size::new("backup head versions", 500).at_least(50);

/// Counts the writes of a head. A method returns `true` if the next write must use a new path.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// The successful writes to the current path.
    versions: usize,
    /// The failed writes since the last successful one.
    failures: u64,
}

impl Rotation {
    pub(super) fn on_stored(&mut self) {
        self.versions += 1;
        self.failures = 0;
    }

    /// Records a failed write. Servers report their version limit in different ways, so any error
    /// may mean that the limit is reached. A failed write can still create its object, so the head
    /// moves ever less often while the errors continue.
    pub(super) fn on_failed(&mut self) -> bool {
        self.failures += 1;
        self.rotate_if(self.failures.is_power_of_two())
    }

    /// Records that the target holds `generations` of this writer's head. The head stays until its
    /// earlier generations are deleted, because every upload has to read all of them.
    pub(super) fn on_listed(&mut self, generations: usize) -> bool {
        self.rotate_if(self.versions >= VERSIONS_MAX.get() && generations <= 1)
    }

    fn rotate_if(&mut self, is_due: bool) -> bool {
        if is_due {
            self.versions = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_proto::raftpb::Entry;

    use super::*;
    use crate::head::is_head;
    use crate::writer::{Action, Notice, Outcome, Settings, Writer};
    use crate::{Catalog, ClockReading, Heads, Moment, Observation};

    const SECONDS: u64 = 3_600;

    /// A versioned bucket in which every request completes at once.
    #[derive(Default)]
    struct Bucket {
        objects: BTreeMap<String, Bytes>,
        versions: BTreeMap<String, usize>,
        versions_max: usize,
        may_delete: bool,
    }

    impl Bucket {
        fn heads(&self) -> Heads {
            Heads::new(self.objects.clone().into_iter().filter(|it| is_head(&it.0)))
        }

        fn put(&mut self, path: String, content: Bytes) -> Result<Outcome, String> {
            let versions = self.versions.entry(path.clone()).or_default();
            if *versions == self.versions_max {
                return Err("MaxVersionsExceeded".to_owned());
            }
            *versions += 1;
            self.objects.insert(path, content);
            Ok(Outcome::Done)
        }

        fn execute(&mut self, action: Action, status: &Observation) -> Result<Outcome, String> {
            let entry = |index| Entry {
                index,
                term: 1,
                data: Some(Bytes::from_static(b"request")),
                ..Entry::default()
            };
            Ok(match action {
                Action::CopyLog { first, last, .. } => {
                    Outcome::Entries((first..=last).map(entry).collect())
                }
                Action::TakeSnapshot => Outcome::Taken {
                    index: status.applied,
                    revision: status.revision,
                    time: status.after.wall,
                },
                Action::UploadSnapshot(path) => {
                    self.put(path, Bytes::new())?;
                    Outcome::Uploaded(0)
                }
                Action::ReadHeads => Outcome::Heads(self.heads()),
                Action::List => {
                    Outcome::Catalog(Catalog::new(self.objects.keys().map(|it| (it.clone(), 0))))
                }
                Action::ListMarkers => Outcome::Markers(Vec::new()),
                Action::Probe(path) => Outcome::Exists(self.objects.contains_key(&path)),
                Action::Put(path, content) => self.put(path, content)?,
                Action::Remove(_) if !self.may_delete => return Err("AccessDenied".to_owned()),
                Action::Remove(paths) => {
                    self.objects.retain(|path, _| !paths.contains(path));
                    Outcome::Done
                }
                _ => Outcome::Done,
            })
        }
    }

    /// Backs up one write per second, and checks that the backup keeps up in one timeline.
    fn back_up(versions_max: usize, may_delete: bool) -> Bucket {
        let mut bucket = Bucket {
            versions_max,
            may_delete,
            ..Bucket::default()
        };
        let mut writer = Writer::new(Settings {
            snapshot_interval: Duration::from_secs(60),
            retention: Some(Duration::from_secs(60)),
            ..Settings::default()
        });
        for second in 1..=SECONDS {
            let now = ClockReading::new(Moment(second as i64 * 1000), Duration::from_secs(second));
            let status = Observation {
                before: now,
                after: now,
                is_confirmed: true,
                term: 1,
                leader_term: Some(1),
                applied: second,
                revision: second as i64,
            };
            writer.observe(&status);
            while let Some((lane, action)) = writer.poll(now) {
                writer.complete(now, lane, bucket.execute(action, &status));
            }
            let behind_since = writer.behind_since().unwrap_or(now.monotonic);
            assert!(now.monotonic - behind_since <= Duration::from_secs(10));
        }
        let mut notices = writer.take_notices();
        notices.retain(|it| {
            matches!(
                it,
                Notice::Started(..) | Notice::Conflict(_) | Notice::Lost(_)
            )
        });
        assert!(matches!(notices[..], [Notice::Started(..)]), "{notices:?}");
        let heads = bucket.heads();
        let latest = heads.latest(&heads.valid[0].timeline).unwrap();
        assert!(latest.end >= SECONDS - 10 && heads.valid.len() <= 2);
        bucket
    }

    #[test]
    fn no_key_gets_many_more_than_500_versions() {
        let most = back_up(usize::MAX, true).versions.into_values().max();
        assert!(matches!(most, Some(500..=510)), "{most:?}");
    }

    #[test]
    fn the_backup_continues_when_a_head_reaches_a_lower_limit() {
        for limit in [100, 101] {
            let most = back_up(limit, true).versions.into_values().max();
            assert_eq!(most, Some(limit));
        }
    }

    #[test]
    fn heads_do_not_accumulate_if_deletion_is_denied() {
        assert_eq!(back_up(usize::MAX, false).heads().valid.len(), 2);
    }

    #[test]
    fn a_day_of_failed_writes_starts_few_generations() {
        let mut rotation = Rotation::default();
        let generations = (0..43_200).filter(|_| rotation.on_failed()).count();
        assert_eq!(generations, 16);
        rotation.on_stored();
        assert!(rotation.on_failed());
    }
}
