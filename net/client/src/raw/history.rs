//! Detects that a watch has resumed on a restored cluster, where its revision no longer identifies
//! a point in the history that it has seen.
//!
//! A restore shows as a new cluster ID or as a lower revision. It is invisible if the cluster keeps
//! its ID and has already passed the old revision.

use bytes::Bytes;
use quorate_proto::{errors, etcdserverpb as pb};
use tonic::Status;

/// The cluster that a watch follows, and the highest revision that it has reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct History {
    cluster_id: u64,
    revision: i64,
}

impl History {
    /// Records a response's header. A proxy makes up some headers, which have no cluster ID.
    pub fn observe(&mut self, header: &pb::ResponseHeader) {
        if header.cluster_id != 0 {
            self.cluster_id = header.cluster_id;
            self.revision = self.revision.max(header.revision);
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.cluster_id != 0
    }

    /// Returns a read for [`Self::is_restored`] if the header of a resumed watch on `key` suggests
    /// a restore. Only a linearizable read tells a restored member from a lagging one.
    pub fn suspect(&self, header: &pb::ResponseHeader, key: &Bytes) -> Option<pb::RangeRequest> {
        let is_comparable = self.cluster_id != 0 && header.cluster_id != 0;
        let differs = header.cluster_id != self.cluster_id || header.revision < self.revision;
        (is_comparable && differs).then(|| pb::RangeRequest {
            // A watch treats the empty key as the smallest one, but a read rejects it.
            key: if key.is_empty() {
                "\0".into()
            } else {
                key.clone()
            },
            revision: self.revision,
            count_only: true,
            ..pb::RangeRequest::default()
        })
    }

    /// Decides from the result of the read that [`Self::suspect`] returned.
    pub fn is_restored(&self, read: Result<pb::RangeResponse, Status>) -> Result<bool, Status> {
        match read {
            Ok(read) => Ok(read
                .header
                .is_some_and(|it| it.cluster_id != self.cluster_id)),
            Err(status) if status.message() == errors::FUTURE_REV => Ok(true),
            // The member cancels the watch itself, as a restore with `--mark-compacted` intends.
            Err(status) if status.message() == errors::COMPACTED => Ok(false),
            Err(status) => Err(status),
        }
    }
}
