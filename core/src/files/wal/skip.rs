//! Turns one Raft entry in the WAL into a no-op, for members that cannot apply the entry.
//!
//! The entry keeps its index and term, which are all that Raft compares, but loses its payload.
//! Like the empty entry that starts a term, it then has no effect in either Quorate or etcd.
//!
//! The protobuf tag of the payload (`0x22`) is replaced by the tag of an unknown field (`0x7a`),
//! which decoders skip. The payload bytes are overwritten with underscores.
//!
//! The WAL has a running CRC, on which all later records and segments depend. The record therefore
//! keeps its length, and its last four bytes are chosen to leave that CRC unchanged. No other byte
//! of the WAL then has to change. Each affected file is replaced atomically.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::Entry;
use quorate_proto::walpb;

use super::error::WalError;
use super::frame::{self, ParsedFrame};
use super::record::{self, Mismatch, RecordBody};
use super::{Options, segment};
use crate::primitives::disk::{Disk, DiskFile, remove_on_error, write_synced};

/// `PAYLOAD_TAG` is the protobuf tag of a Raft entry's payload field. `UNKNOWN_TAG` is the tag of a
/// field that no etcd version defines.
const PAYLOAD_TAG: u8 = 0x22;
const UNKNOWN_TAG: u8 = 0x7a;

const FILLER: u8 = b'_';
const PATCH_BYTES: usize = 4;

/// The CRC-32C polynomial in reflected bit order.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Removes the payload from every WAL record that holds `entry`, and returns the number of records
/// changed. The WAL must not be open.
///
/// # Errors
/// Fails if a disk operation fails, or if the payload is shorter than four bytes. etcd never
/// writes such a short payload.
pub fn skip_entry<D: Disk>(
    disk: &mut D,
    options: &Options,
    entry: &Entry,
) -> Result<usize, WalError> {
    let mut records = 0;
    for name in disk.list(&options.directory)? {
        if segment::parse_name(&name).is_none() {
            continue;
        }
        let path = options.path(&name);
        let content = disk.open(&path)?.read()?;
        let (changed, found) = blank_in_segment(&content, entry, &path)?;
        if found == 0 {
            continue;
        }
        drop(content);
        let next = format!("{path}.tmp");
        remove_on_error(disk, &next, |disk| {
            write_synced(disk, &next, &changed)?;
            disk.rename(&next, &path)
        })?;
        disk.sync_directory(&options.directory)?;
        records += found;
    }
    Ok(records)
}

/// Copies `segment`, removing the payload from each WAL record that holds `entry`. Returns the copy
/// and the number of records changed. The copy is empty if no record matches.
fn blank_in_segment(
    segment: &Bytes,
    entry: &Entry,
    path: &str,
) -> Result<(Vec<u8>, usize), WalError> {
    let mut changed = Vec::new();
    let (mut offset, mut running_crc, mut found) = (0, 0, 0);
    while let ParsedFrame::Frame { record, next } = frame::read(segment, offset) {
        let fault = |fault: Mismatch| fault.at(path, offset as u64);
        let Ok(read) = walpb::Record::decode(segment.slice(record.clone())) else {
            break;
        };
        let data = read.data.unwrap_or_default();
        if read.r#type == walpb::Record::ENTRY && is_same(&data, entry) {
            if changed.is_empty() {
                changed = segment.to_vec();
            }
            let payload_len = entry.payload().len();
            blank_payload(
                &mut changed[record.clone()],
                payload_len,
                running_crc,
                read.crc,
            )
            .map_err(fault)?;
            let blanked = Bytes::copy_from_slice(&changed[record]);
            match record::decode(blanked, Some(running_crc)).map_err(fault)? {
                (RecordBody::Entry(Entry { data: None, .. }), checksum) if checksum == read.crc => {
                }
                (other, _) => {
                    return Err(fault(Mismatch::new(
                        "an entry without data",
                        format!("{other:?}"),
                    )));
                }
            }
            found += 1;
        }
        offset = next;
        running_crc = read.crc;
    }
    Ok((changed, found))
}

fn is_same(data: &Bytes, entry: &Entry) -> bool {
    Entry::decode(data.clone()).is_ok_and(|read| read == *entry)
}

/// Overwrites a Raft entry's payload with an unknown protobuf field, which decoders skip. The
/// payload is the last `payload_len` bytes of `record`.
///
/// `before` and `after` are the WAL's running CRC at the start and the end of the original record.
/// The new bytes are chosen so that the CRC at the end of the record is still `after`.
fn blank_payload(
    record: &mut [u8],
    payload_len: usize,
    before: u32,
    after: u32,
) -> Result<(), Mismatch> {
    let tag_at = record
        .len()
        .checked_sub(payload_len + prost::length_delimiter_len(payload_len) + 1)
        .filter(|tag_at| record[*tag_at] == PAYLOAD_TAG && payload_len >= PATCH_BYTES)
        .ok_or_else(|| {
            Mismatch::new(
                "an entry that ends with a payload of at least 4 bytes",
                format!("{payload_len} bytes"),
            )
        })?;
    record[tag_at] = UNKNOWN_TAG;
    let patch = record.len() - PATCH_BYTES;
    record[patch - (payload_len - PATCH_BYTES)..patch].fill(FILLER);
    let data = data_of(record)?;
    let reached = crc32c::crc32c_append(before, &data[..data.len() - PATCH_BYTES]);
    record[patch..].copy_from_slice(&forge_crc(reached, after));
    Ok(())
}

fn data_of(record: &[u8]) -> Result<Bytes, Mismatch> {
    let read = walpb::Record::decode(record);
    let read = read.map_err(|error| Mismatch::new("a record", error.to_string()))?;
    Ok(read.data.unwrap_or_default())
}

/// Returns four bytes that, when appended to data whose CRC is `from`, make the CRC equal `to`. The
/// bytes are computed by running the CRC register backward from `to`.
fn forge_crc(from: u32, to: u32) -> [u8; PATCH_BYTES] {
    let mut register = !to;
    for _ in 0..u32::BITS {
        register = if register >> 31 == 1 {
            (register ^ POLYNOMIAL) << 1 | 1
        } else {
            register << 1
        };
    }
    (register ^ !from).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn four_bytes_can_force_any_crc(from in any::<u32>(), to in any::<u32>()) {
            prop_assert_eq!(crc32c::crc32c_append(from, &forge_crc(from, to)), to);
        }
    }
}
