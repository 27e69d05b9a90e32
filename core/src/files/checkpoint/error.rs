//! Errors from decoding a `db` file.

/// The reason why a `db` file cannot be loaded. A member does not start with such a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// The bbolt structure is corrupt, or the checksum does not match.
    #[error(
        "database file is damaged: page {page}, offset {offset}{}: {problem}",
        in_bucket(bucket)
    )]
    Damaged {
        /// The page that was being read.
        page: u64,
        /// The file offset at which the corruption was detected.
        offset: u64,
        /// The bucket that was being read. Empty if the error is not specific to a bucket.
        bucket: String,
        /// A description of the expected and the actual data.
        problem: String,
    },
    /// The bbolt structure is valid, but a key-value pair in one of the buckets cannot be decoded.
    #[error("database file has an invalid record: bucket {bucket:?}, key {key:?}: {problem}")]
    Record {
        /// The bucket that contains the invalid pair.
        bucket: &'static str,
        /// The key of the invalid pair, escaped like Go's `%q`.
        key: String,
        /// A description of the expected and the actual data.
        problem: String,
    },
    /// The storage version is not supported. The message matches etcd's.
    #[error("{0}")]
    Version(String),
}

impl DatabaseError {
    /// Returns the error for an invalid key-value pair in `bucket`.
    pub(super) fn record(bucket: &'static str, key: &[u8], problem: impl Into<String>) -> Self {
        Self::Record {
            bucket,
            key: key.escape_ascii().to_string(),
            problem: problem.into(),
        }
    }
}

fn in_bucket(bucket: &str) -> String {
    if bucket.is_empty() {
        String::new()
    } else {
        format!(", bucket {bucket:?}")
    }
}
