//! Access to a member's status, disk and WAL, for the simulations of backups and disaster recovery.

use quorate_core::boundary::{Request, Response};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::mvcc::View;
use quorate_core::node::Status;
use quorate_core::replica::Work;
use quorate_core::types::Index;
use quorate_core::wal::Metadata;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Entry;

use super::{ClientRequest, Cluster, Error, Outcome};
use crate::disk::SimDisk;

/// The client number of requests that no `Client` sent.
const NO_CLIENT: usize = 0;

/// A request to one member whose response has not been taken yet.
#[derive(Debug)]
pub(crate) struct PendingRequest(u64);

impl Cluster {
    /// Returns a member's status, or `None` if the member is not running.
    pub(crate) fn status(&self, member: usize) -> Option<Status> {
        let state = self.state.borrow();
        Some(state.members[member].process.as_ref()?.node.status())
    }

    /// Returns a read handle for a running member's store.
    pub(crate) fn view(&self, member: usize) -> Option<View> {
        let state = self.state.borrow();
        Some(state.members[member].process.as_ref()?.node.view())
    }

    pub(crate) fn identity(&self, member: usize) -> Metadata {
        let state = self.state.borrow();
        Metadata {
            member: state.members[member].id,
            cluster: state.cluster,
        }
    }

    pub(crate) fn initial_members(&self) -> Vec<MemberRecord> {
        self.state.borrow().initial_members.clone()
    }

    /// Returns a copy of the data that a member has made durable.
    pub(crate) fn copy_disk(&self, member: usize) -> SimDisk {
        self.state.borrow().members[member].disk.durable_copy()
    }

    /// Replaces the disk of a member that has not started yet.
    pub(crate) fn replace_disk(&mut self, member: usize, disk: SimDisk) {
        self.state.borrow_mut().members[member].disk = disk;
    }

    /// Sends a request to one member, without failing over to another.
    pub(crate) fn request(&mut self, member: usize, request: Request) -> PendingRequest {
        self.send(member, ClientRequest::Other(request))
    }

    /// Proposes a write through one member, and ignores the response.
    pub(crate) fn propose(&mut self, member: usize, request: pb::InternalRaftRequest) {
        let pending = self.send(member, ClientRequest::Propose(Box::new(request)));
        self.state.borrow_mut().calls.remove(&pending.0);
    }

    /// Takes the response to a request, once it has arrived or timed out.
    pub(crate) fn response(&mut self, request: &PendingRequest) -> Option<Result<Response, Error>> {
        let calls = &mut self.state.borrow_mut().calls;
        calls.get(&request.0)?.result.as_ref()?;
        Some(match calls.remove(&request.0)?.result? {
            Ok(Outcome::Response(response)) => Ok(response),
            Ok(_) => Err(Error::Unknown),
            Err(error) => Err(error),
        })
    }

    /// Reads entries from a member's WAL, as the server does for a backup. The list is empty if the
    /// WAL lacks `first`. Returns `None` if the member is down or its WAL is busy.
    pub(crate) fn copy_log(
        &mut self,
        member: usize,
        (first, last): (u64, u64),
        bytes_max: u64,
    ) -> Option<Vec<Entry>> {
        let state = &mut *self.state.borrow_mut();
        let replica = state.members[member].process.as_mut()?.idle_replica()?;
        let copy = Work::Copy {
            first: Index(first),
            last: Index(last),
            bytes_max,
        };
        replica.append(&mut vec![copy]).ok()?;
        replica.finish(&mut Vec::new()).ok()?;
        Some(replica.take_copied().pop()?.entries.unwrap_or_default())
    }

    fn send(&mut self, member: usize, request: ClientRequest) -> PendingRequest {
        let mut state = self.state.borrow_mut();
        PendingRequest(state.begin_call(NO_CLIENT, member, request))
    }
}
