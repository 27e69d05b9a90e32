//! Builds response headers. etcd 3.8 added a leader ID field to the header. That field is sent only
//! to clients that support etcd 3.8 headers.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use quorate_proto::etcdserverpb as pb;

use super::ServerState;

thread_local! {
    /// Whether the client that this thread is serving supports etcd 3.8 response headers.
    static IS_V38_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// Calls `respond`. Response headers that are built during the call include the leader ID only if
/// `is_v38` is true, which means that the client supports etcd 3.8 headers.
pub(crate) fn with_client_version<T>(is_v38: bool, respond: impl FnOnce() -> T) -> T {
    let before = IS_V38_CLIENT.replace(is_v38);
    let result = respond();
    IS_V38_CLIENT.set(before);
    result
}

/// Returns whether the client that this thread is serving supports etcd 3.8 response headers.
pub(crate) fn is_v38_client() -> bool {
    IS_V38_CLIENT.get()
}

impl ServerState {
    /// Returns a response header. As in etcd, a `revision` of 0 is replaced by the store's current
    /// revision.
    pub(crate) fn header(&self, revision: i64) -> pb::ResponseHeader {
        let revision = if revision == 0 {
            self.view.revision().0
        } else {
            revision
        };
        pb::ResponseHeader {
            revision,
            ..self.header_without_revision()
        }
    }

    /// The header of a membership response, where etcd leaves the revision unset.
    pub(crate) fn header_without_revision(&self) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.cluster.0,
            member_id: self.member.0,
            revision: 0,
            raft_term: self.term.load(Ordering::Acquire),
            leader_id: if is_v38_client() {
                self.leader.load(Ordering::Acquire)
            } else {
                0
            },
        }
    }

    /// Fills in all fields of `header`, keeping its revision if one is set.
    pub(crate) fn fill(&self, header: &mut Option<pb::ResponseHeader>) {
        *header = Some(self.header(header.as_ref().map_or(0, |header| header.revision)));
    }
}
