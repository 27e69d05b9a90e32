//! Encodes [`Contents`] and MVCC rows as a bbolt database. The output is deterministic and does not
//! depend on the order of the lists in `Contents`.

use crc32c::crc32c_append;
use prost::Message;

use super::{ConfStateJson, Contents, REVISION_SEPARATOR, TOMBSTONE, bucket, name};
use crate::bugs::failpoint;
use crate::files::checkpoint::bolt::{Packing, Writer, Written};
use crate::files::checkpoint::json::to_go_json;
use crate::primitives::disk::{DiskError, DiskFile};
use crate::primitives::types::Revision;
use crate::store::mvcc::Row;

/// An encoded key and value.
type Pair = (Vec<u8>, Vec<u8>);

/// Writes `contents` and `rows` as a bbolt database into an empty file, and returns the file
/// without syncing it. The rows must be in ascending revision order.
pub(in crate::files::checkpoint) fn write<F: DiskFile, E: From<DiskError>>(
    file: F,
    contents: &Contents,
    mut rows: impl Iterator<Item = Result<Row, E>>,
    packing: Packing,
) -> Result<(F, Written), E> {
    let mut writer = Writer::new(file)?.with_packing(packing);
    for (name, pairs) in buckets(contents) {
        writer.bucket(name.as_bytes())?;
        for (key, value) in pairs {
            writer.put(&key, &value)?;
        }
        if name == bucket::KEY {
            for row in &mut rows {
                let row = row?;
                let (key, length) = row_key(&row);
                writer.put(&key[..length], &row.key_value)?;
            }
        }
    }
    Ok(writer.finish()?)
}

/// Computes [`Written::hash`] without encoding any page. `append_rows` must extend the given
/// CRC-32C with the keys and values of the MVCC rows, or return `None`.
pub(in crate::files::checkpoint) fn hash(
    contents: &Contents,
    append_rows: impl Fn(u32) -> Option<u32>,
) -> Option<u32> {
    let mut crc = 0;
    for (name, pairs) in buckets(contents) {
        crc = crc32c_append(crc, name.as_bytes());
        for (key, value) in pairs {
            crc = crc32c_append(crc32c_append(crc, &key), &value);
        }
        if name == bucket::KEY {
            crc = append_rows(crc)?;
        }
    }
    Some(crc)
}

/// Returns the name and the sorted pairs of each bucket, in name order. The `key` bucket, which
/// holds the MVCC rows, is left empty.
fn buckets(contents: &Contents) -> [(&'static str, Vec<Pair>); 10] {
    let auth = &contents.auth;
    let alarms = pairs(&contents.alarms, |it| (it.encode_to_vec(), Vec::new()));
    let roles = pairs(&auth.roles, |it| (it.name.to_vec(), it.encode_to_vec()));
    let users = pairs(&auth.users, |it| (it.name.to_vec(), it.encode_to_vec()));
    let leases = pairs(&contents.leases, |it| {
        (it.id.to_be_bytes().to_vec(), it.encode_to_vec())
    });
    let members = pairs(&contents.members, |it| (hex(it.id.0), it.to_json()));
    let removed = pairs(&contents.members_removed, |id| {
        (hex(id.0), b"removed".to_vec())
    });
    let mut buckets = [
        (bucket::ALARM, alarms),
        (bucket::AUTH, auth_pairs(contents)),
        (bucket::AUTH_ROLES, roles),
        (bucket::AUTH_USERS, users),
        (bucket::CLUSTER, cluster_pairs(contents)),
        (bucket::KEY, Vec::new()),
        (bucket::LEASE, leases),
        (bucket::MEMBERS, members),
        (bucket::MEMBERS_REMOVED, removed),
        (bucket::META, meta_pairs(contents)),
    ];
    for (_, pairs) in &mut buckets {
        pairs.sort_unstable();
    }
    buckets
}

fn pairs<T>(items: &[T], encode: impl Fn(&T) -> Pair) -> Vec<Pair> {
    items.iter().map(encode).collect()
}

fn auth_pairs(contents: &Contents) -> Vec<Pair> {
    let mut pairs = vec![(
        name::AUTH_REVISION.to_vec(),
        contents.auth.revision.to_be_bytes().to_vec(),
    )];
    if let Some(enabled) = contents.auth.enabled {
        pairs.push((name::AUTH_ENABLED.to_vec(), vec![u8::from(enabled)]));
    }
    pairs
}

fn cluster_pairs(contents: &Contents) -> Vec<Pair> {
    let mut pairs = Vec::new();
    if let Some(version) = &contents.cluster_version {
        pairs.push((name::CLUSTER_VERSION.to_vec(), version.clone().into_bytes()));
    }
    if let Some(downgrade) = &contents.downgrade {
        pairs.push((name::DOWNGRADE.to_vec(), to_go_json(downgrade)));
    }
    pairs
}

fn meta_pairs(contents: &Contents) -> Vec<Pair> {
    let mut pairs = Vec::new();
    let mut put = |name: &[u8], value: Vec<u8>| pairs.push((name.to_vec(), value));
    // etcd never writes a zero index: a missing key means that no entry has been applied.
    if contents.consistent_index.0 != 0 {
        let index = contents.consistent_index.0;
        failpoint!(IndexBeforeRows => let index = index + 1);
        failpoint!(RowsBeforeIndex => let index = index - 1);
        put(name::CONSISTENT_INDEX, index.to_be_bytes().to_vec());
    }
    if contents.term.0 != 0 {
        put(name::TERM, contents.term.0.to_be_bytes().to_vec());
    }
    if contents.conf_state != Default::default() {
        let conf_state = ConfStateJson(contents.conf_state.clone());
        put(name::CONF_STATE, to_go_json(&conf_state));
    }
    if let Some(version) = &contents.storage_version {
        put(name::STORAGE_VERSION, version.clone().into_bytes());
    }
    if let Some(revision) = contents.scheduled_compact {
        put(name::SCHEDULED_COMPACT, compact_value(revision));
    }
    if let Some(revision) = contents.finished_compact {
        put(name::FINISHED_COMPACT, compact_value(revision));
    }
    pairs
}

fn compact_value(revision: Revision) -> Vec<u8> {
    revision_bytes(revision.0, 0).to_vec()
}

/// Encodes the revision of `row` as a bbolt key. Returns a fixed-size buffer and the number of
/// bytes in it that form the key. The key of a tombstone has one extra byte.
fn row_key(row: &Row) -> ([u8; 18], usize) {
    let mut key = [TOMBSTONE; 18];
    key[..17].copy_from_slice(&revision_bytes(row.main, row.sub));
    (key, if row.tombstone { 18 } else { 17 })
}

pub(super) fn revision_bytes(main: i64, sub: i64) -> [u8; 17] {
    let mut bytes = [REVISION_SEPARATOR; 17];
    bytes[..8].copy_from_slice(&main.to_be_bytes());
    bytes[9..].copy_from_slice(&sub.to_be_bytes());
    bytes
}

/// Formats a member ID as a bucket key: hexadecimal, without leading zeros.
pub(super) fn hex(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}
