//! Groups the keys of a plan by the revision that deleted them.

use std::collections::BTreeMap;
use std::fmt;

use quorate_etcd_cli::keys::escape_for_terminal;

use super::error::UndoError;
use super::spool::Spool;

/// The keys that one revision has deleted, or several revisions in one directory.
pub(super) struct Group {
    /// 0 if the revision is unknown. `last_revision` is then its upper bound, or 0.
    first_revision: i64,
    last_revision: i64,
    count: u64,
    /// The longest common prefix of the keys.
    prefix: Vec<u8>,
}

impl Group {
    /// Returns the groups of the absent keys, in the order of deletion. If there are more than
    /// `separate_max` revisions, those that follow each other in one directory share a group.
    pub(super) fn all(
        keys: &mut Spool,
        separate_max: usize,
        unknown_until: Option<i64>,
    ) -> Result<Vec<Self>, UndoError> {
        let mut by_revision: BTreeMap<i64, Self> = BTreeMap::new();
        for key in keys.read()? {
            let key = key?;
            if key.seen.is_some() {
                continue;
            }
            let group = Self {
                first_revision: key.deleted_at,
                last_revision: match key.deleted_at {
                    0 => unknown_until.unwrap_or(0),
                    known => known,
                },
                count: 1,
                prefix: key.key.to_vec(),
            };
            by_revision
                .entry(key.deleted_at)
                .and_modify(|it| it.append(&group))
                .or_insert(group);
        }
        let mut groups = Vec::from_iter(by_revision.into_values());
        if groups.len() > separate_max {
            groups.dedup_by(|next, group| {
                let is_joined = group.first_revision != 0 && group.directory() == next.directory();
                if is_joined {
                    group.append(next);
                }
                is_joined
            });
        }
        Ok(groups)
    }

    fn append(&mut self, next: &Self) {
        self.last_revision = next.last_revision;
        self.count += next.count;
        let pairs = self.prefix.iter().zip(&next.prefix);
        let common = pairs.take_while(|(a, b)| a == b).count();
        self.prefix.truncate(common);
    }

    fn directory(&self) -> &[u8] {
        let slash = self.prefix.iter().rposition(|byte| *byte == b'/');
        &self.prefix[..slash.unwrap_or(0)]
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first_revision, self.last_revision) {
            (0, 0) => write!(f, "Unknown revisions, perhaps deliberate ones, deleted ")?,
            (0, last) => write!(
                f,
                "Unknown revisions up to {last}, perhaps deliberate ones, deleted "
            )?,
            (first, last) if first == last => write!(f, "Revision {first} deleted ")?,
            (first, last) => write!(f, "Revisions {first}-{last} deleted ")?,
        }
        let prefix = escape_for_terminal(&self.prefix);
        match self.count {
            1 => f.write_str(&prefix),
            count => write!(f, "{count} keys under {prefix}"),
        }
    }
}
