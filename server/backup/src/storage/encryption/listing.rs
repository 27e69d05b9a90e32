//! Filters listings. Object names decide what a restore reads and what retention deletes, so a key
//! holder must not act on a name that someone without the key could have chosen.

use std::collections::BTreeMap;

use super::{Encryption, Role, SkipReason};
use crate::head::is_head;
use crate::label;
use crate::object::{Kind, Object};
use crate::store::BackupTargetError;

/// A listed snapshot, log segment or head.
struct Entry {
    path: String,
    bytes: u64,
    /// `None` for a head.
    object: Option<Object>,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The label is valid for the key at this index of the key file.
    Key(usize),
    Unencrypted,
    UnknownKey,
    /// The label names one of the keys, but that key did not produce it.
    Forged,
}

impl Encryption {
    /// Returns the objects of `listing` that the caller may use.
    ///
    /// # Errors
    /// Fails if a cluster's backup needs a key that is missing.
    pub(in crate::storage) fn filter(
        &self,
        listing: Vec<(String, u64)>,
    ) -> Result<Vec<(String, u64)>, BackupTargetError> {
        if self.keys.is_empty() && listing.iter().all(|it| label::key_id(&it.0).is_none()) {
            return Ok(listing);
        }
        let mut usable = Vec::new();
        let mut clusters = BTreeMap::<u64, Vec<Entry>>::new();
        for (path, bytes) in listing {
            let object = Object::parse(&path, bytes);
            match cluster_of(&path) {
                Some(id) if object.is_some() || is_head(&label::strip(&path)) => {
                    clusters.entry(id).or_default().push(Entry {
                        origin: self.origin(&path),
                        path,
                        bytes,
                        object,
                    });
                }
                _ => usable.push((path, bytes)),
            }
        }
        for (id, entries) in clusters {
            let is_selected = self.cluster.is_none_or(|it| it == id);
            match self.find_locked(&entries) {
                Some(entry) if is_selected => return Err(self.missing_key(&entry.path)),
                Some(_) => continue,
                None => {}
            }
            let view = View::new(self, &entries);
            let (used, skipped): (Vec<_>, Vec<_>) = entries.iter().partition(|it| view.shows(it));
            // Until it has uploaded a snapshot, a leader also skips objects that it will use later.
            if is_selected && (self.role != Role::Writer || view.has_snapshot_of_first_key) {
                self.report(id, &skipped);
            }
            usable.extend(used.iter().map(|it| (it.path.clone(), it.bytes)));
        }
        Ok(usable)
    }

    fn origin(&self, path: &str) -> Origin {
        if label::key_id(path).is_none() {
            return Origin::Unencrypted;
        }
        match self.key_index(path) {
            Some(index) if self.keys[index].has_labeled(path) => Origin::Key(index),
            Some(_) => Origin::Forged,
            None => Origin::UnknownKey,
        }
    }

    /// Returns an object without whose key the cluster's backup must be neither read nor written.
    /// An older snapshot or segment can be skipped, but a head may describe the latest state.
    fn find_locked<'a>(&self, entries: &'a [Entry]) -> Option<&'a Entry> {
        if self.keys.is_empty() && self.role == Role::UnencryptedReader {
            return None;
        }
        let has_key = entries.iter().any(Entry::is_authentic);
        let mut unknown = entries.iter().filter(|it| it.origin == Origin::UnknownKey);
        let head = unknown.clone().find(|it| it.object.is_none());
        head.or_else(|| unknown.next_back().filter(|_| !has_key))
    }

    fn report(&self, cluster: u64, skipped: &[&Entry]) {
        for (origin, reason) in [
            (Origin::Unencrypted, SkipReason::Unencrypted),
            (Origin::UnknownKey, SkipReason::UnknownKey),
            (Origin::Forged, SkipReason::Forged),
        ] {
            // Unencrypted heads remain from before the first key, and hold no data.
            let entries = skipped.iter().filter(|it| {
                it.origin == origin && (it.object.is_some() || origin != Origin::Unencrypted)
            });
            let time = |entry: &Entry| entry.object.as_ref().map(|it| it.time);
            if let Some(newest) = entries.clone().max_by_key(|it| time(it)) {
                self.record_skipped(cluster, reason, entries.count(), &newest.path, time(newest));
            }
        }
    }
}

/// Decides which of one cluster's objects are usable.
struct View<'a> {
    encryption: &'a Encryption,
    has_encrypted_head: bool,
    has_snapshot_of_first_key: bool,
    /// The timeline and Raft index of the oldest encrypted snapshot.
    oldest_snapshot: Option<(&'a str, u64)>,
}

impl<'a> View<'a> {
    fn new(encryption: &'a Encryption, entries: &'a [Entry]) -> Self {
        let authentic = || entries.iter().filter(|it| it.is_authentic());
        let snapshots = || authentic().filter(|it| it.is_snapshot());
        Self {
            encryption,
            has_encrypted_head: authentic().any(|it| it.object.is_none()),
            has_snapshot_of_first_key: snapshots().any(|it| it.origin == Origin::Key(0)),
            oldest_snapshot: snapshots().filter_map(Entry::position).min(),
        }
    }

    fn shows(&self, entry: &Entry) -> bool {
        match (entry.origin, self.encryption.role) {
            (Origin::UnknownKey | Origin::Forged, _) => false,
            (Origin::Unencrypted, _) if self.encryption.keys.is_empty() => true,
            (Origin::Unencrypted, Role::Reader) => false,
            (Origin::Unencrypted, Role::UnencryptedReader) => true,
            (Origin::Unencrypted, Role::Writer) => self.precedes_encryption(entry),
            // A leader that sees no snapshot uploads one, and deletes nothing until then. A new key
            // thus starts with a snapshot, after which the latest state needs no other key.
            (Origin::Key(_), Role::Writer) if entry.is_snapshot() => self.has_snapshot_of_first_key,
            (Origin::Key(_), _) => true,
        }
    }

    /// Returns whether a leader may use an unencrypted object.
    ///
    /// The first leader with a key needs the heads to continue the timeline without a gap. Later
    /// leaders need the older snapshots and segments to expire them. A forged snapshot that is older
    /// than every encrypted one cannot make an encrypted snapshot expire.
    fn precedes_encryption(&self, entry: &Entry) -> bool {
        let Some((timeline, last)) = entry.position() else {
            return !self.has_encrypted_head;
        };
        self.oldest_snapshot.is_some_and(|oldest| {
            let is_older = last < oldest.1 || (last == oldest.1 && !entry.is_snapshot());
            self.has_snapshot_of_first_key && timeline == oldest.0 && is_older
        })
    }
}

impl Entry {
    fn is_authentic(&self) -> bool {
        matches!(self.origin, Origin::Key(_))
    }

    fn is_snapshot(&self) -> bool {
        let object = self.object.as_ref();
        object.is_some_and(|it| matches!(it.kind, Kind::Snapshot { .. }))
    }

    /// Returns the timeline and the last Raft index of a snapshot or segment.
    fn position(&self) -> Option<(&str, u64)> {
        Some((self.path.rsplit_once('/')?.0, self.object.as_ref()?.last()))
    }
}

fn cluster_of(path: &str) -> Option<u64> {
    u64::from_str_radix(path.split_once('/')?.0, 16).ok()
}
