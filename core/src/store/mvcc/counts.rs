//! Operation counters of the store. They feed metrics and never affect behavior.

/// Monotonic counters of the operations on a store since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of range reads that ran inside write transactions. The count excludes reads
    /// through a [`super::View`], the store's read-only handle.
    pub ranges: u64,
    /// The number of puts.
    pub puts: u64,
    /// The total size of the keys and values of all puts, in bytes.
    pub put_bytes: u64,
    /// The number of range deletes, including those that matched no key.
    pub deletes: u64,
    /// The number of transactions with more than one operation (range, put or delete).
    pub txns: u64,
    /// The number of key versions and tombstones removed by compaction.
    pub rows_compacted: u64,
}

impl Counts {
    /// Adds the counters of one finished transaction.
    pub(super) fn end_txn(&mut self, txn: &Self) {
        self.ranges += txn.ranges;
        self.puts += txn.puts;
        self.put_bytes += txn.put_bytes;
        self.deletes += txn.deletes;
        self.txns += u64::from(txn.ranges + txn.puts + txn.deletes > 1);
    }
}
