//! A naive reference model of the MVCC store: a flat list of all rows.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::mvccpb::KeyValue;

use crate::primitives::error::RequestError;
use crate::primitives::types::Revision;
use crate::store::mvcc::{HashKv, Row, header};
use crate::testing::requests::is_in_range;

/// A row of the model; `kv` is `None` for a tombstone.
#[derive(Clone, Debug)]
pub(super) struct ModelRow {
    pub(super) main: i64,
    pub(super) sub: i64,
    pub(super) key: Vec<u8>,
    pub(super) kv: Option<KeyValue>,
}

impl ModelRow {
    pub(super) fn to_row(&self) -> Row {
        let tombstone = KeyValue {
            key: self.key.clone().into(),
            ..KeyValue::default()
        };
        let kv = self.kv.as_ref().unwrap_or(&tombstone);
        Row {
            main: self.main,
            sub: self.sub,
            tombstone: self.kv.is_none(),
            key_value: kv.encode_to_vec().into(),
        }
    }
}

/// The reference store. Unlike the real store, it removes compacted rows immediately.
#[derive(Clone, Debug)]
pub(super) struct Model {
    pub(super) rows: Vec<ModelRow>,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) hashes: Vec<HashKv>,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            rows: Vec::new(),
            revision: 1,
            compacted: -1,
            hashes: Vec::new(),
        }
    }

    /// Returns the live keys at `revision`.
    pub(super) fn at(&self, revision: i64) -> BTreeMap<Vec<u8>, KeyValue> {
        let mut keys = BTreeMap::new();
        for row in self.rows.iter().filter(|row| row.main <= revision) {
            match &row.kv {
                Some(kv) => keys.insert(row.key.clone(), kv.clone()),
                None => keys.remove(&row.key),
            };
        }
        keys
    }

    /// Adds a put to the transaction with revision `main`, and increments the sub revision `sub`.
    pub(super) fn put(&mut self, main: i64, sub: &mut i64, key: &[u8], value: &[u8], lease: i64) {
        let old = self.at(main).remove(key);
        let kv = KeyValue {
            key: key.to_vec().into(),
            create_revision: old.as_ref().map_or(main, |old| old.create_revision),
            mod_revision: main,
            version: old.map_or(0, |old| old.version) + 1,
            value: value.to_vec().into(),
            lease,
        };
        self.rows.push(ModelRow {
            main,
            sub: *sub,
            key: key.to_vec(),
            kv: Some(kv),
        });
        *sub += 1;
    }

    pub(super) fn delete_range(
        &mut self,
        main: i64,
        sub: &mut i64,
        key: &[u8],
        range_end: &[u8],
    ) -> i64 {
        let deleted: Vec<Vec<u8>> = self
            .at(main)
            .into_keys()
            .filter(|other| is_in_range(other, key, range_end))
            .collect();
        for key in &deleted {
            self.rows.push(ModelRow {
                main,
                sub: *sub,
                key: key.clone(),
                kv: None,
            });
            *sub += 1;
        }
        deleted.len() as i64
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<(), RequestError> {
        if revision <= self.compacted {
            return Err(RequestError::Compacted);
        }
        if revision > self.revision {
            return Err(RequestError::FutureRev);
        }
        let mut kept = self.newest(revision);
        kept.retain(|position| {
            let row = &self.rows[*position];
            row.kv.is_some() || row.main == revision
        });
        let hash = HashKv {
            hash: self.hash_rows(self.compacted, revision, &kept),
            compact_revision: Revision(self.compacted),
            hash_revision: Revision(revision),
        };
        self.hashes.push(hash);
        if self.hashes.len() > 10 {
            self.hashes.remove(0);
        }
        let mut position = 0;
        self.rows.retain(|row| {
            position += 1;
            row.main > revision || kept.contains(&(position - 1))
        });
        self.compacted = revision;
        Ok(())
    }

    pub(super) fn hash_kv(&self, revision: i64) -> Result<HashKv, RequestError> {
        let mut hashes = self.hashes.iter();
        if let Some(cached) = hashes.find(|it| revision != 0 && it.hash_revision.0 == revision) {
            return Ok(*cached);
        }
        if revision > 0 && revision < self.compacted {
            return Err(RequestError::Compacted);
        }
        if revision > self.revision {
            return Err(RequestError::FutureRev);
        }
        let at = if revision == 0 {
            self.revision
        } else {
            revision
        };
        let mut keep = self.newest(at);
        let deleted = self
            .rows
            .iter()
            .filter(|it| it.main == at && it.kv.is_none());
        let deleted: BTreeSet<_> = deleted.map(|row| &row.key).collect();
        keep.retain(|position| {
            let row = &self.rows[*position];
            row.kv.is_some() && !deleted.contains(&row.key)
        });
        let hash = self.hash_rows(self.compacted, at, &keep);
        Ok(HashKv {
            hash,
            compact_revision: Revision(self.compacted),
            hash_revision: Revision(at),
        })
    }

    /// Hashes the rows (key versions) with a direct port of etcd's `HashKV` algorithm.
    fn hash_rows(&self, compacted: i64, revision: i64, keep: &BTreeSet<usize>) -> u32 {
        let mut hashed = b"key".to_vec();
        for (position, row) in self.rows.iter().enumerate() {
            let superseded = row.main <= compacted && !keep.is_empty() && !keep.contains(&position);
            let old_tombstone = row.main == compacted && row.kv.is_none();
            if row.main > revision || superseded || old_tombstone {
                continue;
            }
            hashed.extend_from_slice(&row.main.to_be_bytes());
            hashed.push(b'_');
            hashed.extend_from_slice(&row.sub.to_be_bytes());
            if row.kv.is_none() {
                hashed.push(b't');
            }
            hashed.extend_from_slice(&row.to_row().key_value);
        }
        crc32c::crc32c(&hashed)
    }

    /// For each key, finds the newest version whose revision is at most `revision`. Returns the
    /// indexes of those versions in `rows`.
    fn newest(&self, revision: i64) -> BTreeSet<usize> {
        let rows = self
            .rows
            .iter()
            .enumerate()
            .filter(|(_, row)| row.main <= revision);
        let newest: BTreeMap<&[u8], usize> = rows
            .map(|(position, row)| (&row.key[..], position))
            .collect();
        newest.into_values().collect()
    }

    pub(super) fn range(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, RequestError> {
        if request.revision > self.revision {
            return Err(RequestError::FutureRev);
        }
        let revision = if request.revision <= 0 {
            self.revision
        } else {
            request.revision
        };
        if revision < self.compacted {
            return Err(RequestError::Compacted);
        }
        let keys = self.at(revision).into_values();
        let mut kvs: Vec<KeyValue> = keys
            .filter(|kv| is_in_range(&kv.key, &request.key, &request.range_end))
            .collect();
        let mut response = pb::RangeResponse {
            header: Some(header(self.revision)),
            count: kvs.len() as i64,
            ..pb::RangeResponse::default()
        };

        if request.count_only {
            return Ok(response);
        }
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|it| *it > 0)
            .unwrap_or(usize::MAX);
        let at_least = |revision, min| min == 0 || revision >= min;
        let at_most = |revision, max| max == 0 || revision <= max;
        kvs.retain(|kv| at_most(kv.mod_revision, request.max_mod_revision));
        kvs.retain(|kv| at_least(kv.mod_revision, request.min_mod_revision));
        kvs.retain(|kv| at_most(kv.create_revision, request.max_create_revision));
        kvs.retain(|kv| at_least(kv.create_revision, request.min_create_revision));
        let numeric_field = |kv: &KeyValue| match request.sort_target() {
            SortTarget::Version => kv.version,
            SortTarget::Create => kv.create_revision,
            SortTarget::Mod => kv.mod_revision,
            SortTarget::Key | SortTarget::Value => 0,
        };
        let bytes_field = |kv: &KeyValue| match request.sort_target() {
            SortTarget::Key => kv.key.clone(),
            SortTarget::Value => kv.value.clone(),
            _ => bytes::Bytes::new(),
        };
        let descend = request.sort_order() == SortOrder::Descend;
        kvs.sort_by(|a, b| {
            let ordering =
                (numeric_field(a), bytes_field(a)).cmp(&(numeric_field(b), bytes_field(b)));
            if descend {
                ordering.reverse()
            } else {
                ordering
            }
        });
        response.more = kvs.len() > limit;
        kvs.truncate(limit);
        for kv in &mut kvs {
            if request.keys_only {
                kv.value = bytes::Bytes::new();
            }
        }
        response.kvs = kvs;
        Ok(response)
    }
}
