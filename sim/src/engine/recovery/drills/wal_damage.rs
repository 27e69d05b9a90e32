//! Damages a WAL in ways that recovery can always detect: it flips bits in synced records, loses
//! segments, and appends records that have a valid CRC but contradict the log.
//!
//! The framing and the CRC are implemented here again, so that they do not depend on the core.

use prost::Message as _;
use quorate_core::machine::node::LogContents;
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{Entry, EntryType, HardState};
use quorate_proto::walpb::{self, Record};

use super::tampering::{Damage, NO_FAULTS, flip_bit, truncate};
use crate::runtime::disk::SimDisk;
use crate::runtime::random::Stream;

/// The size of a frame's length word, to which frames are also aligned.
const WORD_BYTES: usize = 8;

/// The layout of an intact WAL, oldest segment first.
pub(super) struct Segments(Vec<Segment>);

struct Segment {
    path: String,
    /// Each record, with the offset of its frame.
    records: Vec<(u64, Record)>,
    /// The offset after the last frame.
    end: u64,
}

impl Segments {
    pub(super) fn read(disk: &SimDisk, directory: &str) -> Self {
        let paths = Self::paths(disk, directory).into_iter();
        Self(paths.map(|path| Segment::read(disk, path)).collect())
    }

    pub(super) fn paths(disk: &SimDisk, directory: &str) -> Vec<String> {
        let mut names = disk.list(directory).expect(NO_FAULTS);
        names.retain(|name| name.ends_with(".wal"));
        names.sort_unstable();
        let paths = names.iter().map(|name| format!("{directory}/{name}"));
        paths.collect()
    }

    pub(super) fn remove_all(&self, disk: &mut SimDisk) {
        for segment in &self.0 {
            disk.remove(&segment.path).expect(NO_FAULTS);
        }
    }

    /// Damages the WAL on `disk`, which holds `log`. Returns `None` if the sampled kind of damage
    /// does not apply to this WAL.
    pub(super) fn damage(
        &self,
        disk: &mut SimDisk,
        log: &LogContents,
        stream: &mut Stream,
    ) -> Option<Damage> {
        let (last, older) = self.0.split_last()?;
        let chosen = stream.pick(&self.0);
        let (path, is_older) = (&chosen.path, chosen.path != last.path);
        let description = match stream.below(16) {
            0..=7 => return last.append_contradiction(disk, log, stream),
            // The loss of the last segment's end looks like a power loss.
            8 | 9 if is_older => {
                disk.remove(path).expect(NO_FAULTS);
                format!("deleting {path}")
            }
            10 if is_older => {
                let length = stream.below(chosen.end);
                truncate(disk, path, length);
                format!("truncating {path} to {length} bytes")
            }
            11 if !older.is_empty() => {
                let (sequence, _) = older[0].path.rsplit_once('-')?;
                let duplicate = format!("{sequence}-{:016x}.wal", u32::MAX);
                disk.rename(&last.path, &duplicate).expect(NO_FAULTS);
                format!("renaming {} to {duplicate}", last.path)
            }
            // A power loss only zeroes sectors, so a wrong padding is damage even in the last record.
            12 => {
                let (frame, _) = last.records.last()?;
                flip_bit(disk, &last.path, frame + WORD_BYTES as u64 - 1, stream)
            }
            13 => return self.damage_covered_entry(disk, log, stream),
            _ => {
                // A CRC record that starts a batch proves that the earlier records were synced.
                let mut pairs = chosen.records.windows(2);
                let starts_batch = |it: &[(u64, Record)]| {
                    it[0].1.r#type == Record::CRC && it[1].1.r#type != Record::CRC
                };
                let synced = match is_older {
                    true => chosen.records.len(),
                    false => pairs.rposition(starts_batch).filter(|count| *count > 0)?,
                };
                let (frame, _) = stream.pick(&chosen.records[..synced]);
                flip_bit(
                    disk,
                    path,
                    frame + stream.below(2 * WORD_BYTES as u64),
                    stream,
                )
            }
        };
        Some(description.into())
    }

    /// Damages an entry in a segment that the checkpoint has made obsolete.
    fn damage_covered_entry(
        &self,
        disk: &mut SimDisk,
        log: &LogContents,
        stream: &mut Stream,
    ) -> Option<Damage> {
        let [oldest, next, ..] = &self.0[..] else {
            return None;
        };
        let (_, first) = next.path.strip_suffix(".wal")?.rsplit_once('-')?;
        let is_covered = u64::from_str_radix(first, 16).ok()? <= log.snapshot_index.0;
        let entries = oldest.records.iter();
        let entries = Vec::from_iter(entries.filter(|it| it.1.r#type == Record::ENTRY));
        if !is_covered || entries.is_empty() {
            return None;
        }
        let (frame, record) = stream.pick(&entries);
        let last_byte = frame + (WORD_BYTES + record.encoded_len() - 1) as u64;
        Some(Damage {
            description: flip_bit(disk, &oldest.path, last_byte, stream),
            must_start: true,
        })
    }
}

impl Segment {
    fn read(disk: &SimDisk, path: String) -> Self {
        let bytes = disk.read_file(&path).expect(NO_FAULTS);
        let (mut records, mut offset) = (Vec::new(), 0);
        // No simulated record needs more than the low half of the length word.
        while let Some(word) = bytes[offset..].first_chunk().filter(|it| **it != [0; 4]) {
            let (start, length) = (offset + WORD_BYTES, u32::from_le_bytes(*word) as usize);
            let record = Record::decode(bytes.slice(start..start + length));
            records.push((
                offset as u64,
                record.expect("recovery has accepted the segment"),
            ));
            offset = start + length.next_multiple_of(WORD_BYTES);
        }
        let end = offset as u64;
        Self { path, records, end }
    }

    /// Appends records that must not become part of `log`.
    fn append_contradiction(
        &self,
        disk: &mut SimDisk,
        log: &LogContents,
        stream: &mut Stream,
    ) -> Option<Damage> {
        let (&Entry { index, term, .. }, state) = (log.entries.last()?, log.hard_state);
        let entry = |index, term, kind: EntryType| {
            let (r#type, data) = (Some(kind as i32), None);
            let entry = Entry {
                r#type,
                term,
                index,
                data,
            };
            (Record::ENTRY, entry.encode_to_vec())
        };
        let empty = |index, term| entry(index, term, EntryType::EntryNormal);
        let hard_state = |term, commit| {
            (
                Record::STATE,
                HardState {
                    term,
                    commit,
                    ..state
                }
                .encode_to_vec(),
            )
        };
        let snapshot = walpb::Snapshot {
            index: index + 5,
            term,
            conf_state: None,
        };
        let snapshot = (Record::SNAPSHOT, snapshot.encode_to_vec());
        let other_member = pb::Metadata {
            node_id: 1,
            cluster_id: 1,
        };
        let (name, records) = match stream.below(12) {
            0 => ("an entry after a gap", vec![empty(index + 2, term)]),
            1 => (
                "an entry with an older term",
                vec![empty(index + 1, term - 1)],
            ),
            2 if state.commit > log.snapshot_index.0 => (
                "a replacement for a committed entry",
                vec![empty(state.commit, term + 1)],
            ),
            3 => {
                let change = entry(index + 1, term, EntryType::EntryConfChange);
                ("a conf change without data", vec![change])
            }
            4 => (
                "an older term",
                vec![hard_state(state.term - 1, state.commit)],
            ),
            5 => (
                "a commit index past the log",
                vec![hard_state(state.term, index + 1)],
            ),
            6 => (
                "another member's metadata",
                vec![(Record::METADATA, other_member.encode_to_vec())],
            ),
            7 => (
                "a record of an unknown type",
                vec![(Record::SNAPSHOT + 1, vec![1])],
            ),
            8 => ("a CRC record with data", vec![(Record::CRC, vec![1])]),
            9 => (
                "an empty snapshot record",
                vec![(Record::SNAPSHOT, Vec::new())],
            ),
            10 => ("an uncommitted snapshot record", vec![snapshot]),
            _ => (
                "an uncommitted snapshot record and an entry",
                vec![snapshot, empty(index + 6, term)],
            ),
        };
        // A crash during a snapshot install can leave an uncommitted snapshot record.
        let must_start = matches!(&records[0], (Record::SNAPSHOT, data) if !data.is_empty());
        self.append(disk, records);
        let description = format!("appending {name} to {}", self.path);
        Some(Damage {
            description,
            must_start,
        })
    }

    /// Appends records, each given as its type and data.
    fn append(&self, disk: &mut SimDisk, records: Vec<(i64, Vec<u8>)>) {
        let mut crc = self.records.last().map_or(0, |(_, record)| record.crc);
        let mut frames = Vec::new();
        for (r#type, data) in records {
            crc = crc32c(crc, &data);
            let data = Some(data.into());
            let record = Record { r#type, crc, data }.encode_to_vec();
            let padding = record.len().next_multiple_of(WORD_BYTES) - record.len();
            let flags = if padding == 0 {
                0
            } else {
                0x80 | padding as u64
            };
            frames.extend((record.len() as u64 | flags << 56).to_le_bytes());
            frames.extend(record);
            frames.resize(frames.len() + padding, 0);
        }
        let mut file = disk.open(&self.path).expect(NO_FAULTS);
        file.write_at(self.end, &frames).expect(NO_FAULTS);
    }
}

/// Extends the CRC-32C `crc` by `data`.
fn crc32c(crc: u32, data: &[u8]) -> u32 {
    let shift = |register: u32, _| (register >> 1) ^ ((register & 1) * 0x82f6_3b78);
    let add = |register, byte: &u8| (0..8).fold(register ^ u32::from(*byte), shift);
    !data.iter().fold(!crc, add)
}
