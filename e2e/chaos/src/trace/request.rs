//! Decoded client requests, and the keys that they read and write.

use std::fmt;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_sim::runtime::record::summary;

/// A request of the client. Auth requests are [`Request::Other`], so no password is recorded.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Watch(pb::WatchCreateRequest),
    LeaseGrant,
    LeaseRevoke(i64),
    KeepAlive(i64),
    /// A request for a lock or a campaign in an election, with its name and lease.
    Lock(Bytes, i64),
    Login,
    /// Any other request, with its path.
    Other(String),
}

/// A key or a key range, as etcd's `key` and `range_end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Keys<'a>(pub(crate) &'a [u8], pub(crate) &'a [u8]);

impl Request {
    /// Returns the keys that the request reads, in either branch of a transaction.
    pub(crate) fn reads(&self) -> Vec<Keys<'_>> {
        let ranges = self.ranges().into_iter();
        ranges.map(|it| Keys(&it.key, &it.range_end)).collect()
    }

    /// Returns the range requests, in either branch of a transaction.
    pub(crate) fn ranges(&self) -> Vec<&pb::RangeRequest> {
        if let Self::Range(range) = self {
            return vec![range];
        }
        let ranges = self.operations().into_iter().filter_map(|it| match it {
            Operation::RequestRange(range) => Some(range),
            _ => None,
        });
        ranges.collect()
    }

    /// Returns whether the response holds a value that the request itself then overwrites.
    pub(crate) fn is_swap(&self) -> bool {
        let mut read = Vec::new();
        for operation in self.operations() {
            match operation {
                Operation::RequestRange(it) => read.push(Keys(&it.key, &it.range_end)),
                Operation::RequestPut(put) if read.iter().any(|it| it.contains(&put.key)) => {
                    return true;
                }
                _ => {}
            }
        }
        self.puts().iter().any(|put| put.prev_kv)
    }

    /// Returns the puts of the request, in either branch of a transaction.
    pub(crate) fn puts(&self) -> Vec<&pb::PutRequest> {
        if let Self::Put(put) = self {
            return vec![put];
        }
        let puts = self.operations().into_iter().filter_map(|it| match it {
            Operation::RequestPut(put) => Some(put),
            _ => None,
        });
        puts.collect()
    }

    /// Returns the keys that the request may put or delete.
    pub(crate) fn writes(&self) -> Vec<Keys<'_>> {
        if let Self::Delete(delete) = self {
            return vec![Keys(&delete.key, &delete.range_end)];
        }
        let deletes = self.operations().into_iter().filter_map(|it| match it {
            Operation::RequestDeleteRange(it) => Some(Keys(&it.key, &it.range_end)),
            _ => None,
        });
        let puts = self.puts().into_iter().map(|put| Keys(&put.key, &[]));
        puts.chain(deletes).collect()
    }

    /// Returns the comparisons of a transaction and of those nested in it.
    pub(crate) fn compares(&self) -> Vec<&pb::Compare> {
        let Self::Txn(txn) = self else {
            return Vec::new();
        };
        let nested = self.operations().into_iter().filter_map(|it| match it {
            Operation::RequestTxn(txn) => Some(&txn.compare),
            _ => None,
        });
        txn.compare.iter().chain(nested.flatten()).collect()
    }

    /// Returns every key that the request mentions.
    pub(crate) fn keys(&self) -> Vec<Keys<'_>> {
        match self {
            Self::Watch(watch) => vec![Keys(&watch.key, &watch.range_end)],
            Self::Lock(name, _) => vec![Keys(name, &[])],
            _ => {
                let compared = self.compares().into_iter();
                let compared = compared.map(|it| Keys(&it.key, &it.range_end));
                compared.chain(self.writes()).chain(self.reads()).collect()
            }
        }
    }

    /// Returns bytes that are equal for equal requests, and that approximate the request's size.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        let (tag, body) = match self {
            Self::Range(it) => (0, it.encode_to_vec()),
            Self::Put(it) => (1, it.encode_to_vec()),
            Self::Delete(it) => (2, it.encode_to_vec()),
            Self::Txn(it) => (3, it.encode_to_vec()),
            Self::Watch(it) => {
                // Some clients number their watches, so a retry has a new ID.
                let mut watch = it.clone();
                watch.watch_id = 0;
                (4, watch.encode_to_vec())
            }
            other => (5, format!("{other:?}").into_bytes()),
        };
        [&[tag][..], &body].concat()
    }

    /// Returns all operations of a transaction, including nested ones.
    fn operations(&self) -> Vec<&Operation> {
        let Self::Txn(txn) = self else {
            return Vec::new();
        };
        let (mut pending, mut found) = (vec![txn], Vec::new());
        while let Some(txn) = pending.pop() {
            let both = txn.success.iter().chain(&txn.failure);
            for operation in both.filter_map(|it| it.request.as_ref()) {
                if let Operation::RequestTxn(nested) = operation {
                    pending.push(nested);
                }
                found.push(operation);
            }
        }
        found
    }
}

impl Keys<'_> {
    pub(crate) fn contains(self, key: &[u8]) -> bool {
        quorate_sim::oracle::model::in_range(self.0, self.1, key)
    }

    /// Returns whether the two ranges have a key in common.
    pub(crate) fn overlaps(self, other: Keys<'_>) -> bool {
        self.contains(other.0) || other.contains(self.0)
    }

    /// Returns whether the range has a key that starts with `prefix`.
    pub(crate) fn touches_prefix(self, prefix: &[u8]) -> bool {
        self.0.starts_with(prefix) || self.contains(prefix)
    }
}

impl fmt::Display for Keys<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_prefix = match (self.0.split_last(), self.1.split_last()) {
            (Some((last, stem)), Some((end, end_stem))) => {
                stem == end_stem && last.checked_add(1) == Some(*end)
            }
            _ => false,
        };
        match is_prefix {
            true => write!(f, "{}*", String::from_utf8_lossy(self.0)),
            false => write!(f, "{}", summary::KeyRange::new(self.0, self.1)),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Range(range) => write!(f, "{}", summary::range(range).text),
            Self::Put(put) => write!(f, "{}", summary::put(put).text),
            Self::Delete(delete) => write!(f, "delete {}", Keys(&delete.key, &delete.range_end)),
            Self::Txn(txn) => write!(f, "{}", summary::txn(txn).text),
            Self::Watch(watch) => {
                write!(f, "watch {}", Keys(&watch.key, &watch.range_end))?;
                match watch.start_revision {
                    0 => write!(f, " from now"),
                    revision => write!(f, " from revision {revision}"),
                }
            }
            Self::LeaseGrant => write!(f, "grant a lease"),
            Self::LeaseRevoke(lease) => write!(f, "revoke lease {lease}"),
            Self::KeepAlive(lease) => write!(f, "keep lease {lease} alive"),
            Self::Lock(name, lease) => write!(f, "acquire {} with lease {lease}", Keys(name, &[])),
            Self::Login => write!(f, "log in"),
            Self::Other(path) => f.write_str(path),
        }
    }
}

/// Returns the key up to and including its last slash.
pub(crate) fn directory(key: &[u8]) -> &[u8] {
    let slash = key.iter().rposition(|byte| *byte == b'/');
    &key[..slash.map_or(0, |position| position + 1)]
}
