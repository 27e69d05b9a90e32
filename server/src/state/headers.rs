//! The headers of responses. Clients that do not know those of etcd 3.8 are not told the leader.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use quorate_proto::etcdserverpb as pb;

use super::ServerState;

thread_local! {
    /// Whether the client that is being answered on this thread knows the headers of etcd 3.8.
    static IS_V38_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// Does what answers a client, which knows the headers of etcd 3.8 or not.
pub(crate) fn with_client_version<T>(is_v38: bool, respond: impl FnOnce() -> T) -> T {
    let before = IS_V38_CLIENT.replace(is_v38);
    let result = respond();
    IS_V38_CLIENT.set(before);
    result
}

/// Whether the client that is being answered now knows the headers of etcd 3.8.
pub(crate) fn is_v38_client() -> bool {
    IS_V38_CLIENT.get()
}

impl ServerState {
    /// The header of a response; revision 0 means the live one, as etcd fills it.
    pub fn header(&self, revision: i64) -> pb::ResponseHeader {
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
    pub fn header_without_revision(&self) -> pb::ResponseHeader {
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

    /// Completes the header of an answer that holds at most a revision.
    pub fn fill(&self, header: &mut Option<pb::ResponseHeader>) {
        *header = Some(self.header(header.as_ref().map_or(0, |header| header.revision)));
    }
}
