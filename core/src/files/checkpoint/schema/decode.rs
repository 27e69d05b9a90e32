//! Decodes a bbolt database into [`Contents`] and MVCC rows.

use bytes::Bytes;
use prost::Message;
use quorate_proto::authpb::{Role, User};
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::leasepb::Lease;
use quorate_proto::read::{Fields, decode};
use serde::de::DeserializeOwned;

use super::encode::hex;
use super::{
    ConfStateJson, Contents, Downgrade, MemberRecord, REVISION_SEPARATOR, TOMBSTONE, bucket, name,
};
use crate::files::checkpoint::bolt::{Bucket, Database, Item, Items};
use crate::files::checkpoint::{DatabaseError, version};
use crate::primitives::types::{Index, MemberId, Revision, Term};
use crate::store::mvcc::Row;

/// A lazy iterator over the MVCC history in a `db` file, oldest first. Each row is one version of
/// one key.
#[derive(Debug)]
pub struct Rows {
    items: Option<Items>,
}

impl Iterator for Rows {
    type Item = Result<Row, DatabaseError>;

    fn next(&mut self) -> Option<Self::Item> {
        let items = self.items.as_mut()?;
        let row = match items.next()? {
            Ok(Item::Pair { key, value }) => row(&key, value),
            Ok(Item::Bucket(inner)) => Err(nested_bucket_error(bucket::KEY, &inner)),
            Err(error) => Err(error),
        };
        if row.is_err() {
            self.items = None;
        }
        Some(row)
    }
}

/// Decodes the [`Contents`], and returns them with a lazy iterator over the MVCC rows.
pub(in crate::files::checkpoint) fn read(
    database: &Database,
) -> Result<(Contents, Rows), DatabaseError> {
    read_buckets(database, |_| true)
}

/// Decodes only the members, the cluster and storage versions, and the applied index and term. The
/// buckets that hold this metadata do not grow with the number of stored keys.
pub(in crate::files::checkpoint) fn read_membership(
    database: &Database,
) -> Result<Contents, DatabaseError> {
    let wanted = [
        bucket::CLUSTER,
        bucket::MEMBERS,
        bucket::MEMBERS_REMOVED,
        bucket::META,
    ];
    Ok(read_buckets(database, |name| wanted.contains(&name))?.0)
}

fn read_buckets(
    database: &Database,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<(Contents, Rows), DatabaseError> {
    let mut contents = Contents::default();
    let mut rows = Rows { items: None };
    for item in database.root().items()? {
        // As etcd does, skip top-level items that are not buckets. The `match` below likewise skips
        // buckets that etcd 3.7 does not define.
        let Item::Bucket(bucket) = item? else {
            continue;
        };
        match std::str::from_utf8(bucket.name()).unwrap_or_default() {
            name if !is_wanted(name) => {}
            bucket::KEY => rows.items = Some(bucket.items()?),
            bucket::META => read_meta(&bucket, &mut contents)?,
            bucket::AUTH => read_auth(&bucket, &mut contents)?,
            bucket::CLUSTER => read_cluster(&bucket, &mut contents)?,
            bucket::ALARM => {
                contents.alarms = collect(bucket::ALARM, &bucket, |key, _| {
                    let alarm: AlarmMember = message(bucket::ALARM, key, key)?;
                    check_key_matches(bucket::ALARM, key, &alarm.encode_to_vec())?;
                    Ok(alarm)
                })?;
            }
            bucket::AUTH_ROLES => {
                let name = |role: &Role| role.name.to_vec();
                contents.auth.roles = messages(bucket::AUTH_ROLES, &bucket, name)?;
            }
            bucket::AUTH_USERS => {
                let name = |user: &User| user.name.to_vec();
                contents.auth.users = messages(bucket::AUTH_USERS, &bucket, name)?;
            }
            bucket::LEASE => {
                let name = |lease: &Lease| lease.id.to_be_bytes().to_vec();
                contents.leases = messages(bucket::LEASE, &bucket, name)?;
            }
            bucket::MEMBERS => contents.members = collect(bucket::MEMBERS, &bucket, member)?,
            bucket::MEMBERS_REMOVED => {
                contents.members_removed = collect(bucket::MEMBERS_REMOVED, &bucket, |key, _| {
                    id(bucket::MEMBERS_REMOVED, key)
                })?;
            }
            _ => {}
        }
    }
    version::check(&contents)?;
    Ok((contents, rows))
}

fn read_meta(bucket: &Bucket, contents: &mut Contents) -> Result<(), DatabaseError> {
    const BUCKET: &str = bucket::META;
    for pair in pairs(BUCKET, bucket)? {
        let (key, value) = pair?;
        match &key[..] {
            name::CONSISTENT_INDEX => {
                contents.consistent_index = Index(decode_u64(BUCKET, &key, &value)?)
            }
            name::TERM => contents.term = Term(decode_u64(BUCKET, &key, &value)?),
            name::CONF_STATE => {
                contents.conf_state = json::<ConfStateJson>(BUCKET, &key, &value)?.0
            }
            name::STORAGE_VERSION => contents.storage_version = Some(text(BUCKET, &key, &value)?),
            name::SCHEDULED_COMPACT => {
                contents.scheduled_compact = Some(compact_revision(&key, &value)?)
            }
            name::FINISHED_COMPACT => {
                contents.finished_compact = Some(compact_revision(&key, &value)?)
            }
            _ => {}
        }
    }
    Ok(())
}

fn read_auth(bucket: &Bucket, contents: &mut Contents) -> Result<(), DatabaseError> {
    const BUCKET: &str = bucket::AUTH;
    for pair in pairs(BUCKET, bucket)? {
        let (key, value) = pair?;
        match &key[..] {
            // etcd treats any value other than the single byte 0x01 as disabled.
            name::AUTH_ENABLED => contents.auth.enabled = Some(value[..] == [1]),
            name::AUTH_REVISION => contents.auth.revision = decode_u64(BUCKET, &key, &value)?,
            _ => {}
        }
    }
    Ok(())
}

fn read_cluster(bucket: &Bucket, contents: &mut Contents) -> Result<(), DatabaseError> {
    const BUCKET: &str = bucket::CLUSTER;
    for pair in pairs(BUCKET, bucket)? {
        let (key, value) = pair?;
        match &key[..] {
            name::CLUSTER_VERSION => contents.cluster_version = Some(text(BUCKET, &key, &value)?),
            name::DOWNGRADE => contents.downgrade = Some(json::<Downgrade>(BUCKET, &key, &value)?),
            _ => {}
        }
    }
    Ok(())
}

/// Decodes a key-value pair of the `key` bucket into an MVCC row.
pub(crate) fn row(key: &[u8], key_value: Bytes) -> Result<Row, DatabaseError> {
    let invalid = |problem| DatabaseError::record(bucket::KEY, key, problem);
    let tombstone = key.len() == 18;
    let is_valid = (key.len() == 17 || tombstone)
        && key[8] == REVISION_SEPARATOR
        && (!tombstone || key[17] == TOMBSTONE);
    if !is_valid {
        return Err(invalid(
            "invalid revision key: expected 8 bytes, '_', 8 bytes, and an optional 't' for a \
             tombstone",
        ));
    }
    let read_i64 = |range: std::ops::Range<usize>| {
        i64::from_be_bytes(key[range].try_into().expect("eight bytes"))
    };
    let (main, sub) = (read_i64(0..8), read_i64(9..17));
    if main < 0 || sub < 0 {
        return Err(invalid("the revision is negative"));
    }
    Ok(Row {
        main,
        sub,
        tombstone,
        key_value,
    })
}

fn compact_revision(key: &[u8], value: &[u8]) -> Result<Revision, DatabaseError> {
    let row = row(value, Bytes::new())
        .map_err(|_| DatabaseError::record(bucket::META, key, "the value is not a revision"))?;
    Ok(Revision(row.main))
}

fn member(key: &Bytes, value: &Bytes) -> Result<MemberRecord, DatabaseError> {
    let member: MemberRecord = json(bucket::MEMBERS, key, value)?;
    check_key_matches(bucket::MEMBERS, key, &hex(member.id.0))?;
    Ok(member)
}

fn id(bucket: &'static str, key: &[u8]) -> Result<MemberId, DatabaseError> {
    let text = std::str::from_utf8(key).ok();
    let parsed = text.and_then(|text| u64::from_str_radix(text, 16).ok());
    let id = parsed
        .filter(|id| hex(*id) == key)
        .ok_or_else(|| DatabaseError::record(bucket, key, "expected a hexadecimal member ID"))?;
    Ok(MemberId(id))
}

/// Decodes every value in a bucket as a protobuf message. `name` computes the expected bucket key
/// from a message. Fails if a message is stored under a different key.
fn messages<M: Fields>(
    bucket_name: &'static str,
    bucket: &Bucket,
    name: impl Fn(&M) -> Vec<u8>,
) -> Result<Vec<M>, DatabaseError> {
    collect(bucket_name, bucket, |key, value| {
        let message = message(bucket_name, key, value)?;
        check_key_matches(bucket_name, key, &name(&message))?;
        Ok(message)
    })
}

/// Checks that a decoded record, such as a user or a lease, is stored under the right key. `key`
/// must equal `name`, the name or ID inside the record. Otherwise, the next checkpoint would write
/// the record under a different key, where it could collide with another record.
fn check_key_matches(bucket: &'static str, key: &[u8], name: &[u8]) -> Result<(), DatabaseError> {
    if key != name {
        let problem = format!(
            "the record's name or ID is {:?}, which does not match its key",
            name.escape_ascii().to_string()
        );
        return Err(DatabaseError::record(bucket, key, problem));
    }
    Ok(())
}

fn collect<T>(
    name: &'static str,
    bucket: &Bucket,
    mut decode_pair: impl FnMut(&Bytes, &Bytes) -> Result<T, DatabaseError>,
) -> Result<Vec<T>, DatabaseError> {
    pairs(name, bucket)?
        .map(|pair| pair.and_then(|(key, value)| decode_pair(&key, &value)))
        .collect()
}

fn pairs(
    name: &'static str,
    bucket: &Bucket,
) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), DatabaseError>>, DatabaseError> {
    Ok(bucket.items()?.map(move |item| match item? {
        Item::Pair { key, value } => Ok((key, value)),
        Item::Bucket(inner) => Err(nested_bucket_error(name, &inner)),
    }))
}

fn nested_bucket_error(name: &'static str, inner: &Bucket) -> DatabaseError {
    let problem = "expected a key-value pair, found a nested bucket";
    DatabaseError::record(name, inner.name(), problem)
}

fn message<M: Fields>(bucket: &'static str, key: &[u8], bytes: &Bytes) -> Result<M, DatabaseError> {
    // Copy the bytes, so that the decoded message does not keep the whole file in memory.
    decode(Bytes::copy_from_slice(bytes))
        .map_err(|error| DatabaseError::record(bucket, key, error.to_string()))
}

fn json<T: DeserializeOwned>(
    bucket: &'static str,
    key: &[u8],
    value: &[u8],
) -> Result<T, DatabaseError> {
    serde_json::from_slice(value)
        .map_err(|error| DatabaseError::record(bucket, key, format!("JSON: {error}")))
}

fn text(bucket: &'static str, key: &[u8], value: &[u8]) -> Result<String, DatabaseError> {
    String::from_utf8(value.to_vec())
        .map_err(|_| DatabaseError::record(bucket, key, "the value is not valid UTF-8"))
}

fn decode_u64(bucket: &'static str, key: &[u8], value: &[u8]) -> Result<u64, DatabaseError> {
    let bytes = value.try_into().map_err(|_| {
        let length = value.len();
        let problem = format!("the value has {length} bytes, expected an 8-byte integer");
        DatabaseError::record(bucket, key, problem)
    })?;
    Ok(u64::from_be_bytes(bytes))
}
