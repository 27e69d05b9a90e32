//! The flags with which `history` and `undo` select keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_proto::etcdserverpb as pb;

use crate::failure::Failure;
use crate::range::{key_request, prefix_request};

// (A doc comment would replace the help text of the commands.)
#[derive(Debug, Args)]
pub(super) struct Selection {
    /// <key>
    args: Vec<OsString>,
    /// Select all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// With --prefix, select only keys that match one of these comma-separated patterns; * matches
    /// anything
    #[arg(long = "match", value_name = "PATTERN", value_delimiter = ',')]
    patterns: Vec<OsString>,
    /// With the API server's prefix, such as /registry/, select only this namespace's objects
    #[arg(long, value_name = "NAME")]
    kubernetes_namespace: Option<String>,
}

impl Selection {
    pub(super) fn is_given(&self) -> bool {
        let has_filter = !self.patterns.is_empty() || self.kubernetes_namespace.is_some();
        !self.args.is_empty() || self.prefix || has_filter
    }

    /// Checks the flags of `command`, and returns the keys that they select.
    pub(super) fn filter(&self, command: &str) -> Result<KeyFilter, Failure> {
        let [key] = &self.args[..] else {
            let message = format!("{command} takes one argument, the key or prefix");
            return Err(Failure::arguments(message));
        };
        let patterns = self.patterns.iter().map(|it| it.as_bytes().to_vec());
        let filter = KeyFilter {
            key: key.as_bytes().to_vec(),
            is_prefix: self.prefix,
            patterns: patterns.collect(),
            namespace: self.kubernetes_namespace.clone(),
        };
        filter.validate().map_err(Failure::arguments)?;
        Ok(filter)
    }
}

/// Returns a request for the range that contains the selected keys.
pub(super) fn range_of(filter: &KeyFilter) -> pb::RangeRequest {
    if filter.is_prefix {
        prefix_request(&filter.key)
    } else {
        key_request(filter.key.clone())
    }
}
