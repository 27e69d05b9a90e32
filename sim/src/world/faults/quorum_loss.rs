//! Tests disaster recovery after the permanent loss of a quorum.
//!
//! The test picks a minority of the members as survivors. It works on copies of their durable data,
//! so the simulated cluster is unaffected. Like an operator running `quorateutl recover`, the test
//! turns the survivor with the most up-to-date log into a new single-member cluster. It checks
//! that:
//!
//! - Each survivor keeps every entry that it knew to be committed.
//! - Recovery is rejected while another member still acts as leader.
//! - The new cluster has new IDs and accepts a write.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{Config, Input, Output, Request};
use quorate_core::checkpoint::{MemberRecord, SharedJob};
use quorate_core::error::RequestError;
use quorate_core::member::{cluster_id, member_id};
use quorate_core::node::Node;
use quorate_core::offline::{
    Evidence, OfflineError, PeerStatus, RestoreObserver, RestorePlan, Survivor, check_recovery,
};
use quorate_core::replica::{self, Opened, Replica, Work};
use quorate_core::types::{MemberId, Revision, Ticket, Time};
use quorate_core::wal::Metadata;
use quorate_proto::etcdserverpb as pb;

use super::state::FaultState;
use crate::check::rejected_changes::LEARNERS_MAX;
use crate::check::{Violation, show};
use crate::disk::{DiskFaults, SimDisk};
use crate::random::{Purpose, Stream};
use crate::world::checks::Checkers;
use crate::world::machine::Machines;
use crate::world::setup::Setup;
use crate::world::snapshots::stream_snapshot;
use crate::world::workload::call::{probe_key, put_key};

/// The time within which a recovered cluster must respond to a write.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The amount by which recovery raises the revision, so that no revision is reused.
const REVISION_BUMP: i64 = 1_000_000;

struct NoopObserver;

impl RestoreObserver for NoopObserver {
    fn on_read(&mut self, _bytes: usize) {}

    fn may_end(&mut self) -> bool {
        true
    }
}

/// One test of disaster recovery after a loss of quorum, triggered by `fault`.
pub(super) struct RecoveryTest<'a> {
    pub(super) setup: &'a Setup,
    pub(super) machines: &'a Machines,
    pub(super) checks: &'a mut Checkers,
    pub(super) fault: &'a mut FaultState,
}

impl RecoveryTest<'_> {
    /// Runs the disaster recovery test. Returns `false` if the test is skipped, because the cluster
    /// has only one voter or no surviving member has a usable disk.
    pub(super) fn run(&mut self) -> Result<bool, Violation> {
        let voters = self.checks.raft.history.last().voters.clone();
        let quorum = voters.len() / 2 + 1;
        let intact = |member: &MemberId| !self.machines[member].disk.is_corrupted();
        let mut remaining: Vec<_> = voters.iter().copied().filter(intact).collect();
        let stream = &mut self.fault.stream;
        let count = stream.between(1, (quorum as u64 - 1).max(1)) as usize;
        while remaining.len() > count {
            let lost = stream.below(remaining.len() as u64) as usize;
            remaining.swap_remove(lost);
        }
        if voters.len() < 2 || remaining.is_empty() {
            return Ok(false);
        }
        let mut best: Option<Survivor> = None;
        for member in remaining {
            let Some(found) = self.read_survivor(member)? else {
                continue;
            };
            let has_more = |best: &Survivor| {
                let [one, other] = [&found, best].map(Survivor::summary);
                (one.last_term, one.last) > (other.last_term, other.last)
            };
            if best.as_ref().is_none_or(has_more) {
                best = Some(found);
            }
        }
        let Some(survivor) = best else {
            return Ok(false);
        };
        self.check_no_split_brain(&survivor)?;
        self.check_recovered_cluster(survivor)?;
        Ok(true)
    }

    /// Checks that `quorateutl recover` would refuse to build a new cluster from the data of
    /// `survivor` while another member is still leader. The check uses the state of the running
    /// cluster and does not stop any member. For each running peer, the check randomly chooses what
    /// `quorateutl` would receive: the peer's status, an error response, or no response.
    fn check_no_split_brain(&mut self, survivor: &Survivor) -> Result<(), Violation> {
        let mut evidence = Vec::new();
        let mut may_serve = None;
        for id in survivor.others().iter().map(|record| record.id) {
            let visibility = self.fault.stream.below(3);
            let process = self.machines.get(&id).and_then(|it| it.process.as_ref());
            let Some(node) = process.map(|process| &process.node) else {
                evidence.push((id, Evidence::Down));
                continue;
            };
            if node.is_leader() {
                may_serve = Some(id);
            }
            let status = node.status();
            let identity = Metadata {
                member: id,
                cluster: self.setup.cluster,
            };
            let last = (status.last.1, status.last.0);
            let (committed, revision) = (status.committed, status.revision);
            let status = PeerStatus::new(identity, status.leader, last, committed, revision);
            let found = match visibility {
                0 => Evidence::Running(status),
                1 => Evidence::Listening,
                _ => Evidence::Unreachable,
            };
            evidence.push((id, found));
        }
        let is_safe = may_serve.is_none() || check_recovery(survivor.summary(), &evidence).is_err();
        self.checks.expect("recover.apart", is_safe, || {
            let peers = evidence.iter().map(|(id, found)| {
                let state = match found {
                    Evidence::Down => "down",
                    Evidence::Unreachable => "unreachable",
                    Evidence::Listening => "listening",
                    _ => "running",
                };
                format!("{} {state}", show::member(*id))
            });
            let leader = may_serve.map(show::member).unwrap_or_default();
            format!(
                "recovery was allowed while {leader} was still leader, which risks split brain; \
                 the safety check saw {}",
                show::list(peers)
            )
        })
    }

    /// Reads a member's durable data in the same way as recovery from a quorum loss. Checks that
    /// the data matches the cluster's committed log, up to the member's own commit index. Returns
    /// `None` if the member has not finished bootstrapping or joining.
    fn read_survivor(&mut self, member: MemberId) -> Result<Option<Survivor>, Violation> {
        let lease = self.setup.lease_config();
        let read = |last: Option<u64>| {
            let disk = self.machines[&member].disk.durable_copy();
            let is_included = |index| last.is_none_or(|last| index <= last);
            Survivor::read(
                disk,
                self.setup.wal_options(),
                lease,
                LEARNERS_MAX,
                |_, entry| is_included(entry.index),
            )
        };
        let read = |last| match read(last) {
            Ok(found) => Ok(Some(found)),
            // The member has not finished bootstrapping or joining.
            Err(OfflineError::NoMember) => Ok(None),
            Err(OfflineError::NotAMember(_)) if self.machines[&member].joins => Ok(None),
            Err(error) => {
                let detail = format!(
                    "recovery cannot read the data directory of {}: {error}",
                    show::member(member)
                );
                Err(Violation::new("recover.kept", detail))
            }
        };
        let Some(found) = read(None)? else {
            return Ok(None);
        };
        let committed = found.summary().committed;
        // Read the data directory again, but this time drop the WAL entries after the commit index.
        // The last index in the result can still exceed the commit index, because the checkpoint
        // can include entries that the WAL does not yet mark as committed.
        let Some(known) = read(Some(committed.0))? else {
            return Ok(Some(found));
        };
        let index = known.summary().last;
        self.checks.expect("recover.kept", index >= committed, || {
            format!(
                "{} knew that index {} was committed, but recovery keeps its log only up to index \
                 {}",
                show::member(member),
                committed.0,
                index.0
            )
        })?;
        if self.setup.is_bootstrapped_at(index.0) && index.0 <= self.checks.ledger.last() {
            let job = SharedJob::new(known.checkpoint());
            let (snapshot, _) =
                stream_snapshot(&job).expect("no snapshot can replace the survivor's store");
            self.checks
                .check_snapshot_contents(member, index.0, snapshot)?;
        }
        Ok(Some(found))
    }

    /// Restores the data of the member that survived the loss of quorum as a new single-member
    /// cluster. Checks that the new cluster has a new cluster ID and member ID, and that it
    /// responds to a write.
    fn check_recovered_cluster(&mut self, survivor: Survivor) -> Result<(), Violation> {
        let old = survivor.own().clone();
        let number = self.fault.number;
        let token = format!("recovered-{number}");
        let id = member_id(&old.peer_urls, &token, None);
        let new_ids = Metadata {
            member: id,
            cluster: cluster_id(&[id]),
        };
        let is_known = self.machines.contains_key(&id) || new_ids.cluster == self.setup.cluster;
        self.checks.expect("recover.apart", !is_known, || {
            let ids = show_ids(new_ids);
            format!("the recovered cluster reuses an ID from the old cluster ({ids})")
        })?;
        let revision = survivor.summary().revision;
        let plan = RestorePlan {
            members: vec![MemberRecord { id, ..old }],
            own: new_ids,
            log: self.setup.wal_options(),
            bumped: Some(Revision(revision.0 + REVISION_BUMP)),
        };
        let stream = Stream::new(self.setup.seed, Purpose::Disk, u64::MAX - number as u64);
        let disk = SimDisk::new(stream, DiskFaults::default());
        let violation = |detail: &str| Violation::new("recover.works", detail);
        let written = survivor.restore(disk.clone(), &plan, &mut NoopObserver);
        if let Err(error) = written {
            let detail = format!("recovery cannot write the new data directory: {error}");
            return Err(violation(&detail));
        }
        let opened = replica::open(disk, self.setup.wal_options());
        let Ok(Opened::Ready(found)) = opened else {
            return Err(violation("the recovered data directory cannot be opened"));
        };
        let lease = self.setup.lease_config();
        let (recovered, replica) = found
            .recover(lease)
            .map_err(|error| violation(&format!("the recovered member fails to start: {error}")))?;
        let has_new_ids = replica.metadata() == new_ids;
        self.checks.expect("recover.apart", has_new_ids, || {
            let (found, expected) = (show_ids(replica.metadata()), show_ids(new_ids));
            format!("the recovered member has the wrong IDs: {found}, expected {expected}")
        })?;
        // Reuse any machine's configuration, with the new IDs.
        let machine = self.machines.values().next();
        let machine = machine.expect("the cluster has at least one machine");
        let config = Config {
            cluster: new_ids.cluster,
            ..self.setup.node_config(id, machine, 1)
        };
        let node = Node::new(config, recovered, Time::default());
        let write_result = write_alone(node, replica);
        let expected = revision.0 + REVISION_BUMP + 1;
        let works = match &write_result {
            Some(Ok(next)) => *next == expected,
            // The old cluster's alarms and auth settings carry over, and may reject the write.
            Some(Err(rejection)) => matches!(
                rejection,
                RequestError::NoSpace | RequestError::Corrupt | RequestError::UserEmpty
            ),
            None => false,
        };
        self.checks.expect("recover.works", works, || {
            let outcome = match &write_result {
                Some(Ok(next)) => format!("returned revision {next}, expected revision {expected}"),
                Some(Err(error)) => format!("failed with {}", show::error(error)),
                None => "did not complete within two minutes".to_owned(),
            };
            format!("the first write to the recovered cluster {outcome}")
        })
    }
}

/// Sends a put to `node`, the only member of its cluster, and runs the member until it responds.
/// Returns the put's revision or error. Returns `None` on a timeout or a WAL error.
fn write_alone(mut node: Node, mut replica: Replica<SimDisk>) -> Option<Result<i64, RequestError>> {
    let ticket = Ticket(1 << 60);
    let put = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader {
            id: ticket.0,
            ..pb::RequestHeader::default()
        }),
        put: Some(put_key(probe_key(), "", 0)),
        ..pb::InternalRaftRequest::default()
    };
    let put = Bytes::from(put.encode_to_vec());
    let mut now = Time::default();
    let mut is_proposed = false;
    let mut outputs = Vec::new();
    let mut completions = Vec::new();
    while now < Time::default().after(RECOVERY_TIMEOUT) {
        node.handle(now, Input::Wake);
        if node.is_leader() && !is_proposed {
            is_proposed = true;
            let request = Request::Propose(put.clone());
            node.handle(now, Input::Request { ticket, request });
        }
        for completion in completions.drain(..) {
            node.handle(now, completion);
        }
        node.flush(&mut outputs);
        node.check();
        let mut work = Vec::new();
        for output in outputs.drain(..) {
            match output {
                Output::Write(write) => work.push(Work::Append(write)),
                Output::Reply { ticket: it, result } if it == ticket => {
                    return Some(result.map(|_| node.view().revision().0));
                }
                _ => {}
            }
        }
        if work.is_empty() {
            now = now.after(Duration::from_millis(10));
            continue;
        }
        replica.append(&mut work).ok()?;
        replica.finish(&mut completions).ok()?;
    }
    None
}

fn show_ids(ids: Metadata) -> String {
    let (member, cluster) = (ids.member.0, ids.cluster.0);
    format!("member ID {member:x} and cluster ID {cluster:x}")
}
