//! Silent data corruption: rewrites a checkpoint with one row (one version of one key) changed, as
//! etcd's own tests do.
//!
//! The file stays valid, so only a hash comparison with other members can reveal the change.

use std::collections::BTreeMap;
use std::error::Error;

use prost::Message as _;
use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::maintenance::offline::Replay;
use quorate_core::primitives::disk::{Disk, DiskError, DiskFile as _};
use quorate_core::store::mvcc::Row;
use quorate_proto::mvccpb::KeyValue;

use crate::case::plan::Alteration;
use crate::engine::check::outcome::{Checked, OrViolation};
use crate::engine::check::symptoms::Symptom;
use crate::engine::world::{Context, World};
use crate::runtime::disk::SimDisk;
use crate::runtime::random::Stream;

/// The temporary file for a deliberately corrupted checkpoint. The file is then renamed over the
/// member's real checkpoint.
const TEMP_CHECKPOINT: &str = "member/snap/altered";
const SNAP_DIRECTORY: &str = "member/snap";

impl World {
    /// Restarts all members, so that no comparison of the old data is left, and gives the altered
    /// ones the data of the committed log.
    pub(crate) fn restore_altered_data(&mut self) -> Checked {
        for member in self.cx.machines.members() {
            self.crash(member);
            let cx = &mut self.cx;
            for peer in cx.machines.peers_of(member) {
                cx.network.reset(member, peer);
            }
            if cx.checks.corruption.is_altered(member) {
                cx.machines[&member].repair_disk();
                rebuild_checkpoint(cx, cx.machines[&member].disk.clone())
                    .or_violation(Symptom::FailedDrillStep)?;
            }
            cx.machines[&member].failed_initial_check = false;
            cx.boot_later(member);
        }
        self.cx.checks.corruption.is_repaired = true;
        self.cx.checks.is_quota_bypassed = false;
        self.cx.count("altered data restored");
        Ok(())
    }
}

fn rebuild_checkpoint(cx: &Context, mut disk: SimDisk) -> Result<(), Box<dyn Error>> {
    // A member that is rejoining has no usable checkpoint.
    let Some(Ok(altered)) = disk.read_file(DATABASE).map(checkpoint::load) else {
        return Ok(());
    };
    let mut replay = Replay::begin(None, cx.setup.lease_config(), cx.setup.learners_max)?;
    for committed in
        (1..=altered.contents.consistent_index.0).filter_map(|it| cx.checks.ledger.get(it))
    {
        replay.apply(&committed.entry)?;
    }
    // The volume may have no room for both files.
    drop(altered);
    disk.remove(DATABASE)?;
    replay.checkpoint().write(&mut disk)?;
    Ok(())
}

/// Durably replaces the member's checkpoint with one that holds `rows`.
pub(crate) fn replace_checkpoint(
    disk: &mut impl Disk,
    contents: &checkpoint::Contents,
    rows: Vec<Row>,
) -> Result<(), DiskError> {
    let file = disk.create(TEMP_CHECKPOINT, 0)?;
    let (mut file, _) = checkpoint::write_database(file, contents, rows.into_iter())?;
    file.sync()?;
    drop(file);
    disk.rename(TEMP_CHECKPOINT, DATABASE)?;
    disk.sync_directory(SNAP_DIRECTORY)
}

/// Corrupts the newest version of one key in `rows`, and returns the modified rows. Deleted keys
/// are never chosen. Returns `None` if there is no key to choose.
pub(crate) fn alter_rows(
    mut rows: Vec<Row>,
    alteration: Alteration,
    stream: &mut Stream,
) -> Option<Vec<Row>> {
    let mut newest = BTreeMap::new();
    for (position, row) in rows.iter().enumerate() {
        let kv = KeyValue::decode(row.key_value.clone()).ok()?;
        newest.insert(kv.key.clone(), (position, row.tombstone));
    }
    // Choose a live key, so that compaction does not remove the corruption soon.
    let live = newest.values().filter(|(_, is_deleted)| !is_deleted);
    let live: Vec<_> = live.map(|(position, _)| *position).collect();
    if live.is_empty() {
        return None;
    }
    // Of two random keys, take the one written less recently, which is less likely to be
    // overwritten soon.
    let (one, other) = (*stream.pick(&live), *stream.pick(&live));
    let position = one.min(other);
    let row = &mut rows[position];
    let mut kv = KeyValue::decode(row.key_value.clone()).ok()?;
    match alteration {
        Alteration::Value => {
            let mut value = kv.value.to_vec();
            value.push(b'!');
            kv.value = value.into();
        }
        Alteration::Revision => kv.mod_revision += 1,
        Alteration::Missing => {
            rows.remove(position);
            return Some(rows);
        }
        Alteration::Extra => {
            let mut key = kv.key.to_vec();
            key.push(b'~');
            let main = row.main;
            let kv = KeyValue {
                key: key.into(),
                create_revision: main,
                mod_revision: main,
                version: 1,
                value: kv.value,
                lease: 0,
            };
            let end = rows.partition_point(|row| row.main <= main);
            let extra = Row {
                main,
                sub: rows[end - 1].sub + 1,
                tombstone: false,
                key_value: kv.encode_to_vec().into(),
            };
            rows.insert(end, extra);
            return Some(rows);
        }
    }
    row.key_value = kv.encode_to_vec().into();
    Some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::random::Purpose;

    fn row(main: i64, key: &'static str, tombstone: bool) -> Row {
        let kv = KeyValue {
            key: key.into(),
            mod_revision: main,
            ..KeyValue::default()
        };
        Row {
            main,
            sub: 0,
            tombstone,
            key_value: kv.encode_to_vec().into(),
        }
    }

    #[test]
    fn each_alteration_changes_one_live_row() {
        let rows = vec![
            row(2, "gone", false),
            row(3, "stays", false),
            row(4, "gone", true),
        ];
        let alter = |alteration| {
            let stream = &mut Stream::new(1, Purpose::Compare, 9);
            alter_rows(rows.clone(), alteration, stream).unwrap()
        };
        for alteration in Alteration::ALL {
            let altered = alter(alteration);
            assert_ne!(altered, rows, "{alteration:?}");
            assert!(altered.contains(&rows[0]) && altered.contains(&rows[2]));
        }
        assert_eq!(alter(Alteration::Missing).len(), 2);
        assert_eq!(alter(Alteration::Extra)[2].sub, 1);
        let stream = &mut Stream::new(1, Purpose::Compare, 9);
        let gone = vec![row(2, "gone", false), row(4, "gone", true)];
        assert!(alter_rows(gone, Alteration::Value, stream).is_none());
    }
}
