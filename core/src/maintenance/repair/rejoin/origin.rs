//! Keeps a member from giving up its data for a place in an unrelated cluster.

use super::OLD_SUFFIX;
use crate::files::checkpoint::{self, DATABASE};
use crate::files::wal;
use crate::primitives::disk::{Disk, DiskFile as _};
use crate::primitives::repair::{ListedMember, is_rejoining_voter};
use crate::primitives::types::{ClusterId, MemberId};

/// This many bytes hold a segment's header.
const HEADER_BYTES: usize = 512;

/// The facts that a member's unusable files still show about its cluster.
#[derive(Debug, Default)]
pub(super) struct Origin {
    cluster: Option<ClusterId>,
    /// Whether that cluster knows that the member has run.
    has_run: bool,
}

impl Origin {
    /// Reads the files of the member `name`. Unreadable files show nothing.
    pub(super) fn read(
        disk: &mut impl Disk,
        wal: &wal::Options,
        name: &str,
        is_set_aside: bool,
    ) -> Self {
        let is_segment = |name: &&String| {
            let old = name.strip_suffix(OLD_SUFFIX).filter(|_| is_set_aside);
            wal::is_segment_file(old.unwrap_or(name))
        };
        let names = disk.list(&wal.directory).unwrap_or_default();
        let owner = names.iter().filter(is_segment).find_map(|name| {
            let path = format!("{}/{name}", wal.directory);
            wal::owner_of(&disk.read_uncached(&path, 0, HEADER_BYTES).ok()?)
        });
        let file = disk.open(DATABASE).and_then(|file| file.content()).ok();
        let contents = file.and_then(|it| checkpoint::load_membership(it.bytes().clone()).ok());
        let members = contents.unwrap_or_default().members;
        Self {
            cluster: owner.map(|it| it.cluster),
            has_run: members
                .iter()
                .any(|it| it.name == name && !it.client_urls.is_empty()),
        }
    }

    /// Returns whether the files cannot come from `cluster`. `entry` is this member's entry in the
    /// leader's member list. A cluster that was bootstrapped again can have the same ID, but it lists
    /// this member as an initial voter that has never run.
    pub(super) fn excludes(&self, cluster: ClusterId, entry: Option<&ListedMember>) -> bool {
        let is_unused = |it: &ListedMember| {
            it.is_voter
                && !it.has_run
                && !it.name.is_empty()
                && !is_rejoining_voter(MemberId(it.id))
        };
        self.cluster.is_some_and(|own| own != cluster)
            || self.has_run && entry.is_some_and(is_unused)
    }
}
