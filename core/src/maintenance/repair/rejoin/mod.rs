//! Rejoin: a member without usable data replaces itself with a new member.
//!
//! Raft is safe only if a member remembers its votes and the entries that it acknowledged. A member
//! that has lost state therefore never runs Raft under its old ID. Instead, its [`Joiner`] polls
//! the peers:
//!
//! 1. The leader checks that replacing the member is safe (`node/repair/replacement.rs`), and
//!    responds with [`Verdict::Ready`].
//! 2. The joiner writes its [`Journal`] and sets the old files aside. Until then it changes
//!    nothing, so the files stay in place if the cluster has no quorum.
//! 3. The leader removes the old ID, adds the new ID as a learner, and responds with
//!    [`Verdict::Granted`].
//! 4. The joiner deletes the journal and creates an empty WAL. The node starts, catches up and
//!    proposes its own promotion (`node/promotion.rs`).
//!
//! An empty data directory can also belong to a new cluster. The joiner bootstraps one only after
//! *every* peer has confirmed that it has no history. A majority is not enough, because the one
//! unreachable peer could hold the data of a cluster whose other members lost their disks. The
//! joiner also waits until every peer has made the same check.

mod journal;
mod origin;
mod peers;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(crate) use journal::disposable_files;
pub use journal::{JOURNAL, Journal, OLD_SUFFIX, old_files, remove_old_files};

use crate::bugs::failpoint;
use crate::files::wal::{self, Metadata};
use crate::machine::replica::{self, OpenError, Opened, Replica};
use crate::maintenance::lifecycle::may_delete_old_files;
use crate::primitives::disk::Disk;
use crate::primitives::repair::{
    Cause, ListedMember, PeerState, RejoinRequest, Verdict, is_rejoining_voter, rejoining_voter_id,
};
use crate::primitives::types::{ClusterId, MemberId, Time};
use crate::state::member::quorum;
use origin::Origin;
use peers::Peers;

/// A member listens this long before it bootstraps a cluster. The members of an existing cluster
/// that its flags do not list connect to it within that time.
const LISTEN_BEFORE_BOOTSTRAP: Duration = Duration::from_secs(1);

/// A member gives up once it has been refused for this long. The delay outlasts the stale member
/// lists and DNS records that follow a change.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);

const IF_QUORUM_IS_LOST: &str = "run `quorateutl recover` on a member whose data is intact, or \
    restore a backup. If all members are damaged, run `quorateutl salvage`";

/// The flags of a member that waits for a place in a cluster.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The member's name.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The peer URLs of each initial member.
    pub initial_peers: Vec<Vec<String>>,
    /// Whether the member may bootstrap a new cluster (`--initial-cluster-state=new`).
    pub may_bootstrap: bool,
    /// The location of the WAL.
    pub wal: wal::Options,
}

/// The result of one round of polling.
#[non_exhaustive]
pub enum Step<D: Disk> {
    /// Poll again soon. The text describes the progress or the obstacle.
    Wait(String),
    /// The old files were just set aside, for this reason. Poll again.
    SetAside(String),
    /// No peer has a history, and the data directory is empty: bootstrap a new cluster.
    Bootstrap,
    /// Start the node on this empty WAL, with [`crate::machine::node::Recovered::joining`].
    Join(Box<Replica<D>>),
    /// Exit with this message, which tells the operator what to do.
    Stop(String),
}

/// Finds a place in a cluster for a member that has no usable data.
///
/// The driver sends [`Self::request`] to all [`Self::peers`], passes the responses to
/// [`Self::on_responses`], and repeats. Meanwhile, it serves the peer port with
/// [`Self::on_request`] and [`Self::state`].
#[derive(Debug)]
pub struct Joiner {
    settings: Settings,
    journal: Journal,
    peers: Peers,
    /// Read when a leader first offers a place.
    origin: Option<Origin>,
    /// The source of the new ID.
    entropy: u64,
    started_at: Time,
    refused_since: Option<Time>,
    /// Whether this process has set the old files aside.
    is_set_aside: bool,
}

impl Joiner {
    /// Starts or resumes a rejoin. `entropy` must differ for every process.
    pub fn new(settings: Settings, journal: Journal, entropy: u64, now: Time) -> Self {
        let mut peers = Peers::new(settings.peer_urls.clone());
        settings.initial_peers.iter().for_each(|it| peers.add(it));
        Self {
            settings,
            journal,
            peers,
            origin: None,
            // Zero is not a valid member ID.
            entropy: entropy.max(1),
            started_at: now,
            refused_since: None,
            is_set_aside: false,
        }
    }

    /// Returns the request to send to every peer.
    pub fn request(&self) -> RejoinRequest {
        RejoinRequest {
            name: self.settings.name.clone(),
            peer_urls: self.settings.peer_urls.clone(),
            cause: self.journal.cause.clone(),
            new_id: self.journal.new_id.unwrap_or(self.entropy),
            replaces: self.journal.replaces,
            has_checked_peers: self.peers.unconfirmed().is_empty(),
        }
    }

    /// Returns the URLs of each peer. Later calls return the same peers first, in the same order.
    pub fn peers(&self) -> Vec<Vec<String>> {
        self.peers.urls()
    }

    /// Returns the state to report to peers.
    pub fn state(&self) -> PeerState {
        PeerState::Waiting(self.request())
    }

    /// Records the request of a peer that has no usable data either.
    pub fn on_request(&mut self, request: &RejoinRequest) {
        self.peers.add(&request.peer_urls);
    }

    /// Records that the member with these peer URLs has tried to exchange Raft messages.
    pub fn on_contact(&mut self, peer_urls: &[String]) {
        self.peers.add(peer_urls);
    }

    /// Takes the next step. `responses` are in the order of [`Self::peers`], with `None` for a peer
    /// that did not respond. After an error, the member must exit.
    pub fn on_responses<D: Disk + Clone>(
        &mut self,
        now: Time,
        responses: Vec<Option<PeerState>>,
        disk: &mut D,
    ) -> Result<Step<D>, OpenError> {
        if let cause @ Cause::Conflict(_) = &self.journal.cause {
            return Ok(Step::Stop(cause.with_remedy()));
        }
        self.peers.on_responses(responses);
        let is_new = self.request().is_pristine() && self.journal.new_id.is_none();
        if is_new && self.settings.may_bootstrap && !self.peers.has_history() {
            return self.bootstrap_when_confirmed(now, disk);
        }
        let (cluster, verdict) = self.verdict();
        let verdict = self.refuse_other_cluster(disk, cluster, verdict);
        failpoint!(let verdict = hook rejoin::reuse_old_id(verdict));
        let refused_since = self.refused_since.take().unwrap_or(now);
        match verdict {
            Verdict::Ready { old, is_voter } => {
                // The journal's ID was never used, but an operator may have removed it.
                let random = self.entropy.wrapping_add(old).max(1);
                let new_id = if is_voter {
                    rejoining_voter_id(random).0
                } else {
                    random
                };
                self.set_aside(disk, new_id, Some(old))
            }
            Verdict::Granted(id) if !self.is_set_aside || self.journal.new_id != Some(id) => {
                self.set_aside(disk, id, self.journal.replaces)
            }
            Verdict::Granted(id) => self.join(disk, cluster, MemberId(id)),
            Verdict::Refused(reason) if now.since(refused_since) >= REFUSAL_TIMEOUT => {
                let cause = &self.journal.cause;
                Ok(Step::Stop(format!(
                    "{cause}. This member cannot rejoin: {reason}"
                )))
            }
            Verdict::Refused(reason) => {
                self.refused_since = Some(refused_since);
                Ok(Step::Wait(reason))
            }
            Verdict::Wait(reason) => Ok(Step::Wait(reason)),
            Verdict::NotLeader | Verdict::Unsupported => unreachable!("these decide nothing"),
        }
    }

    fn refuse_other_cluster(
        &mut self,
        disk: &mut impl Disk,
        cluster: ClusterId,
        verdict: Verdict,
    ) -> Verdict {
        let is_offer = matches!(verdict, Verdict::Ready { .. } | Verdict::Granted(_));
        if !is_offer || self.journal.cause == Cause::Missing {
            return verdict;
        }
        let Settings { wal, name, .. } = &self.settings;
        let read = || Origin::read(disk, wal, name, self.journal.new_id.is_some());
        let leader = self.peers.running().find(|it| it.verdict == verdict);
        let entry = leader.and_then(|it| self.peers.own_entry(it));
        if !self
            .origin
            .get_or_insert_with(read)
            .excludes(cluster, entry)
        {
            return verdict;
        }
        Verdict::Refused(
            "its peers run another cluster than the one that its files come from, so these could \
             be the last copy. Save them with `quorateutl salvage`. To join anyway, move the data \
             directory aside"
                .to_owned(),
        )
    }

    fn bootstrap_when_confirmed<D: Disk>(
        &self,
        now: Time,
        disk: &mut D,
    ) -> Result<Step<D>, OpenError> {
        let unconfirmed = self.peers.unconfirmed();
        if !unconfirmed.is_empty() {
            return Ok(Step::Wait(format!(
                "{} did not respond and could hold the cluster's data. A new cluster forms once \
                 every initial member has started",
                unconfirmed.join(", ")
            )));
        }
        // That peer would mistake the new cluster for an old one, and have itself replaced.
        if let Some(peer) = self.peers.still_checking() {
            return Ok(Step::Wait(format!(
                "{peer} has not reached all other initial members yet"
            )));
        }
        if now.since(self.started_at) < LISTEN_BEFORE_BOOTSTRAP {
            return Ok(Step::Wait(
                "listening for members of an existing cluster".to_owned(),
            ));
        }
        journal::set_aside(disk, &self.settings.wal, false)?;
        Ok(Step::Bootstrap)
    }

    /// Returns the cluster of the running peers, and the verdict of its leader or a substitute.
    fn verdict(&self) -> (ClusterId, Verdict) {
        let Some(first) = self.peers.running().next() else {
            return (ClusterId(0), self.verdict_without_cluster());
        };
        let cluster = ClusterId(first.cluster);
        if self.peers.running().any(|peer| peer.cluster != cluster.0) {
            let reason = "the peers belong to different clusters; stop the outdated ones";
            return (cluster, Verdict::Refused(reason.to_owned()));
        }
        // A deposed leader responds with `Wait`, so any other verdict takes precedence.
        let verdicts = self.peers.running().map(|peer| &peer.verdict);
        let decisive =
            verdicts.filter(|it| !matches!(it, Verdict::NotLeader | Verdict::Unsupported));
        let best = decisive.min_by_key(|it| matches!(it, Verdict::Wait(_)));
        (
            cluster,
            best.cloned()
                .unwrap_or_else(|| self.verdict_without_leader()),
        )
    }

    fn verdict_without_cluster(&self) -> Verdict {
        if self.peers.is_empty() {
            return Verdict::Refused(
                "it has no peers to copy the data from; restore a backup, or list the other \
                 members in --initial-cluster"
                    .to_owned(),
            );
        }
        Verdict::Wait(format!(
            "no member with data has responded. If none has any, {IF_QUORUM_IS_LOST}"
        ))
    }

    /// Decides from the member lists alone. The cluster has no leader, or the leader runs etcd.
    fn verdict_without_leader(&self) -> Verdict {
        let has_etcd = self
            .peers
            .running()
            .any(|it| it.verdict == Verdict::Unsupported);
        let members = self.peers.newest_list();
        let voters: Vec<_> = members.iter().filter(|member| member.is_voter).collect();
        let entries: Vec<_> = self
            .peers
            .running()
            .filter_map(|it| self.peers.own_entry(it))
            .collect();
        if let Some(id) = self.unused_id(&entries, &voters, has_etcd) {
            return Verdict::Granted(id);
        }
        let intact = voters
            .iter()
            .filter(|it| !self.peers.is_waiting(it))
            .count();
        if !voters.is_empty() && intact < quorum(voters.len()) {
            return Verdict::Refused(format!(
                "at most {intact} of {} voters have their data, which is not a quorum; \
                 {IF_QUORUM_IS_LOST}",
                voters.len()
            ));
        }
        if has_etcd {
            let remove = entries
                .first()
                .map(|it| format!("`etcdctl member remove {:x}` and ", it.id));
            return Verdict::Refused(format!(
                "only a Quorate leader can replace a member, and the leader may run etcd. \
                 Move the leadership with `etcdctl move-leader`, or run {}`etcdctl \
                 member add {} --peer-urls {}`",
                remove.unwrap_or_default(),
                self.settings.name,
                self.settings.peer_urls.join(",")
            ));
        }
        Verdict::Wait(format!(
            "no leader has responded. If a majority of the voters is gone for good, \
             {IF_QUORUM_IS_LOST}"
        ))
    }

    /// Returns the ID that the member lists hold for this member, if it can start under that ID
    /// without a leader's consent. `entries` has this member's entry in each list.
    fn unused_id(
        &self,
        entries: &[&ListedMember],
        voters: &[&ListedMember],
        has_etcd: bool,
    ) -> Option<u64> {
        let id = entries.first()?.id;
        let is_initial =
            has_etcd && self.request().is_pristine() && !is_rejoining_voter(MemberId(id));
        let is_unused = |entry: &&ListedMember| {
            let is_added = entry.name.is_empty() || Some(id) == self.journal.new_id;
            !entry.has_run && entry.id == id && (is_added || is_initial)
        };
        // Adding a voter to an odd number of them enlarges the quorum, so there may be no leader
        // until it starts. Any two quorums then share two voters, which makes up for this one if it
        // has run after all.
        let is_even = voters.len().is_multiple_of(2);
        // The list of a lagging or removed peer can be too old to show that this member has run.
        let responded = voters.iter().filter(|it| self.peers.is_running(it)).count();
        let is_current = responded + usize::from(is_even) >= quorum(voters.len())
            && self.peers.is_listed_by_voter();
        (entries.iter().all(is_unused) && is_current && (has_etcd || is_even)).then_some(id)
    }

    /// Durably gives up the old data, in favor of the ID `new_id`.
    fn set_aside<D: Disk>(
        &mut self,
        disk: &mut D,
        new_id: u64,
        replaces: Option<u64>,
    ) -> Result<Step<D>, OpenError> {
        let (wal, keep) = (&self.settings.wal, self.journal.cause != Cause::Missing);
        if keep && self.journal.new_id.is_none() {
            // Keep only one copy, so that repeated damage cannot fill the disk.
            remove_old_files(disk, wal)?;
        }
        self.journal.new_id = Some(new_id);
        self.journal.replaces = replaces;
        self.journal.save(disk)?;
        journal::set_aside(disk, wal, keep)?;
        if keep && may_delete_old_files(&self.journal.cause) {
            journal::mark_disposable(disk)?;
        }
        self.is_set_aside = true;
        Ok(Step::SetAside(match replaces {
            Some(old) => format!("the leader will replace member {old:x} with {new_id:x}"),
            None => format!("an operator has added this member as {new_id:x}"),
        }))
    }

    fn join<D: Disk + Clone>(
        &self,
        disk: &mut D,
        cluster: ClusterId,
        member: MemberId,
    ) -> Result<Step<D>, OpenError> {
        let opened = replica::open(disk.clone(), self.settings.wal.clone())?;
        let Opened::Empty(empty) = opened else {
            let reason = "another process has written a WAL to the data directory";
            return Ok(Step::Stop(reason.to_owned()));
        };
        // In the other order, a crash would leave a WAL that the next attempt takes for old data.
        Journal::remove(disk)?;
        let replica = empty.begin(Metadata { member, cluster })?;
        Ok(Step::Join(Box::new(replica)))
    }
}

/// Returns why the result of [`replica::open`] calls for a rejoin, if it does.
pub fn cause_of_opened<D: Disk>(opened: &Opened<D>) -> Option<Cause> {
    match opened {
        Opened::Ready(_) => None,
        Opened::Begun(found) if found.checkpoint.is_some() => Some(Cause::Damaged(
            "a checkpoint exists, but the WAL has no hard state".to_owned(),
        )),
        Opened::Empty(_) | Opened::Begun(_) => Some(Cause::Missing),
    }
}
