//! The safety properties of repair and rejoin. The checkers know the truth about every disk.
//!
//! - A term has at most one leader, and no member bootstraps a second cluster.
//! - An ID that has lost state never runs Raft again.
//! - A member reports damage or divergence only if a fault has caused it.
//! - Files are set aside, and an ID is removed, only while a leader has a healthy quorum.
//! - No member is removed while it has usable data, or while another one catches up.
//! - A second process with a member's flags, or a member that an operator removed, stays out.
//! - No request succeeds once a majority of the voters has lost state.
//! - No leader with altered data replaces a member, unless a quorum has that data.
//! - A member keeps at most one set of old files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use quorate_core::boundary::Write;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::member::Membership;
use quorate_core::rejoin::{JOURNAL, OLD_SUFFIX};
use quorate_core::repair::{Cause, is_rejoining_voter};
use quorate_core::types::{Index, MemberId, Term};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, EntryType, Message, MessageType};

use super::World;
use super::faults::Moment;
use super::setup::{ELECTION_TICKS, TICK};
use super::site::Site;
use crate::disaster::component::{REJOIN, REPAIR, UNKNOWN};
use crate::disaster::journal::{Checked, violation};

pub(super) type Members = Arc<Vec<pb::Member>>;

pub(super) struct Safety {
    /// The site at which each ID has run.
    sites: BTreeMap<MemberId, usize>,
    /// The IDs that have led, voted or acknowledged an entry.
    stateful: BTreeSet<MemberId>,
    /// The IDs whose state is gone.
    pub(super) lost: BTreeSet<MemberId>,
    /// Whether a fault has destroyed files of a member that had started, even one that never voted.
    pub(super) has_lost_files: bool,
    /// The IDs that have had altered data.
    pub(super) altered: BTreeSet<MemberId>,
    leaders: BTreeMap<Term, MemberId>,
    /// The highest index that any member has applied, and the member list at that index.
    applied: Index,
    pub(super) members: Members,
    /// The member list before the last conf change, and the index at which that change was seen.
    pub(super) previous: (Members, Index),
    /// The time since which neither member list has had a quorum with its state.
    quorum_lost_ns: Option<u64>,
}

impl Safety {
    pub(super) fn new(initial_members: &[MemberRecord]) -> Self {
        let members = Membership::restore(initial_members.to_vec(), Vec::new()).to_proto();
        let members = Arc::new(members);
        Self {
            sites: BTreeMap::new(),
            stateful: BTreeSet::new(),
            lost: BTreeSet::new(),
            has_lost_files: false,
            altered: BTreeSet::new(),
            leaders: BTreeMap::new(),
            // The bootstrap entries add one member each.
            applied: Index(initial_members.len() as u64),
            previous: (members.clone(), Index(0)),
            members,
            quorum_lost_ns: None,
        }
    }

    pub(super) fn site_of(&self, id: MemberId) -> Option<usize> {
        self.sites.get(&id).copied()
    }

    pub(super) fn is_voter(&self, id: MemberId) -> bool {
        let mut members = self.members.iter();
        members.any(|it| it.id == id.0 && !it.is_learner)
    }

    pub(super) fn lists(&self, peer_urls: &[String]) -> bool {
        self.members.iter().any(|it| it.peer_urls == peer_urls)
    }

    pub(super) fn have_all_run(&self) -> bool {
        self.members.iter().all(|it| !it.client_urls.is_empty())
    }

    /// Returns whether a snapshot has carried altered data to a further member. A majority can then
    /// agree on the wrong data.
    pub(super) fn has_alteration_spread(&self) -> bool {
        self.altered.len() > 1
    }

    fn update_quorum(&mut self, now_ns: u64) {
        let lists = [&self.members, &self.previous.0];
        let is_intact = |id| !self.lost.contains(&id);
        let is_lost = !lists.iter().any(|it| has_quorum(it, is_intact));
        self.quorum_lost_ns = is_lost.then(|| self.quorum_lost_ns.unwrap_or(now_ns));
    }
}

impl World {
    pub(super) fn on_node_started(&mut self, index: usize) -> Checked {
        let site = &self.sites[index];
        let id = site.machine.id;
        self.safety.sites.insert(id, index);
        if let Some(recovery) = &mut self.recovery {
            recovery.last_start_ns = self.now_ns;
        }
        expect(!self.safety.lost.contains(&id), "Amnesia", REJOIN, || {
            format!(
                "{site} has lost the state of {:x}, but runs Raft under that ID",
                id.0
            )
        })
    }

    /// Records that a site has started a joiner in place of its node.
    pub(super) fn on_data_abandoned(&mut self, index: usize, cause: &Cause) -> Checked {
        let has_journal = self.has_journal(index);
        if !has_journal {
            self.check_cause(index, cause)?;
        }
        let (site, safety) = (&mut self.sites[index], &mut self.safety);
        site.data.has_history &= *cause != Cause::Missing;
        site.data.has_lost_journal |= cause.to_string().starts_with(JOURNAL);
        if site.data.owner.is_some() || !has_journal {
            site.data.files = site.files();
        }
        if let Some(id) = site.data.owner.take() {
            if safety.stateful.contains(&id) || *cause != Cause::Missing {
                safety.lost.insert(id);
                safety.update_quorum(self.now_ns);
            }
            self.trigger_fault(index, Moment::Rejoin);
        }
        Ok(())
    }

    pub(super) fn on_snapshot_copied(&mut self, from: MemberId, to: usize) {
        if self.safety.altered.contains(&from) {
            let site = &mut self.sites[to];
            site.data.is_altered = true;
            self.safety.altered.insert(site.machine.id);
        }
    }

    /// Records that the node at `peer`, whose member list is `members`, handles a rejoin request.
    pub(super) fn on_request_served(&mut self, from: usize, peer: usize, members: &Members) {
        let is_healthy = self.has_healthy_quorum(peer, members);
        let own_id = self.sites[peer].machine.id.0;
        let is_voter = members.iter().any(|it| it.id == own_id && !it.is_learner);
        let is_new = |it: &pb::Member| it.name.is_empty() && self.site_at(&it.peer_urls) == from;
        let is_listed_as_new = is_voter && members.iter().any(is_new);
        let data = &mut self.sites[from].data;
        data.has_reached_quorum |= is_healthy;
        data.is_listed_as_new |= is_listed_as_new;
    }

    /// Returns whether the site leads, and has just heard from a quorum of `members`.
    fn has_healthy_quorum(&self, index: usize, members: &Members) -> bool {
        let machine = &self.sites[index].machine;
        let (process, now) = (machine.process(), machine.clock.read(self.now_ns));
        let is_recent = |at: &_| now.since(*at) < TICK * (ELECTION_TICKS + 1);
        let is_healthy =
            |id| id == machine.id || process.last_heard.get(&id).is_some_and(is_recent);
        process.node.is_leader() && has_quorum(members, is_healthy)
    }

    pub(super) fn check_cause(&self, index: usize, cause: &Cause) -> Checked {
        let site = &self.sites[index];
        let is_justified = match cause {
            Cause::Missing => true,
            Cause::Diverged(_) => site.data.is_altered || self.safety.has_alteration_spread(),
            _ => site.may_be_damaged(),
        };
        expect(is_justified, "False alarm", REPAIR, || {
            format!("the data of {site} is intact, but it reported: {cause}")
        })
    }

    pub(super) fn check_step(&mut self, index: usize) -> Checked {
        let (site, safety) = (&mut self.sites[index], &mut self.safety);
        let (id, node) = (site.machine.id, &site.machine.process().node);
        let (term, applied) = (node.term(), node.applied());
        let is_elected = node.is_leader() && !safety.leaders.contains_key(&term);
        if node.is_leader() {
            let other = *safety.leaders.entry(term).or_insert(id);
            expect(other == id, "Split brain", UNKNOWN, || {
                format!("{:x} and {:x} both lead in term {}", other.0, id.0, term.0)
            })?;
        }
        if applied > safety.applied {
            let before = std::mem::replace(&mut safety.members, node.status().members);
            safety.applied = applied;
            // A sole voter commits without sending a message.
            site.data.has_history = true;
            safety.stateful.insert(id);
            self.check_members(index, before)?;
        }
        if is_elected {
            let name = match self.sites[index].data.is_altered {
                true => "leads with altered data",
                false => "leads",
            };
            self.note(index, name, &format!("term {}", term.0));
        }
        Ok(())
    }

    /// Checks the committed member list, which has replaced `before`.
    fn check_members(&mut self, index: usize, before: Members) -> Checked {
        let members = self.safety.members.clone();
        let role = |it: &pb::Member| (it.id, it.is_learner);
        if before.iter().map(role).eq(members.iter().map(role)) {
            return Ok(());
        }
        let was_learner = |id| before.iter().any(|it| role(it) == (id, true));
        if members
            .iter()
            .any(|it| !it.is_learner && was_learner(it.id))
        {
            self.journal.count("completed rejoins");
        }
        let list = members.iter().map(|it| {
            let role = if it.is_learner { "learner" } else { "voter" };
            format!("m{} {role} {:x}", self.site_at(&it.peer_urls) + 1, it.id)
        });
        let list = list.collect::<Vec<_>>().join(", ");
        self.note(index, "applies a conf change", &list);
        self.safety.previous = (before, self.safety.applied);
        self.safety.update_quorum(self.now_ns);
        let is_back = |it: &pb::Member| {
            let site = &self.sites[self.site_at(&it.peer_urls)];
            site.is_retired && it.id != site.machine.id.0
        };
        expect(
            !members.iter().any(is_back),
            "Zombie member",
            REJOIN,
            || format!("a member that the operator removed is back: {list}"),
        )
    }

    /// Checks each removal that a leader appends to its log.
    pub(super) fn check_write(&self, index: usize, write: &Write) -> Checked {
        let node = &self.sites[index].machine.process().node;
        let is_own = |term| node.is_leader() && term == node.term().0;
        let entries = write.entries.iter().filter(|it| is_own(it.term));
        for entry in entries.filter(|it| it.r#type == Some(EntryType::EntryConfChange as i32)) {
            let change = ConfChange::decode(entry.data.clone().unwrap_or_default());
            let change = change.expect("a leader proposes valid conf changes");
            if change.kind() == Ok(ConfChangeType::ConfChangeRemoveNode) {
                self.check_removal(index, MemberId(change.node_id), &node.status().members)?;
            }
        }
        Ok(())
    }

    fn check_removal(&self, leader: usize, id: MemberId, members: &Members) -> Checked {
        if (self.sites.iter()).any(|it| it.is_retired && it.machine.id == id) {
            return Ok(());
        }
        let evidence =
            |problem| format!("{} removed {:x}, but {problem}", self.sites[leader], id.0);
        let is_usable = self.sites.iter().any(|it| it.data.owner == Some(id));
        expect(!is_usable, "Evicted member", REJOIN, || {
            evidence("that member has not given up its data")
        })?;
        let is_healthy = self.has_healthy_quorum(leader, members);
        expect(is_healthy, "Removal without a quorum", REJOIN, || {
            evidence("it has not heard from a quorum for an election timeout")
        })?;
        let is_alone =
            self.sites[leader].holds_altered_value() && !self.safety.has_alteration_spread();
        expect(!is_alone, "Spread of corruption", REJOIN, || {
            evidence("no other member has the data that the successor will copy")
        })?;
        let mut others = members.iter().filter(|it| it.id != id.0);
        let is_busy = others.any(|it| it.is_learner && is_rejoining_voter(MemberId(it.id)));
        expect(!is_busy, "Concurrent rejoins", REJOIN, || {
            evidence("another member is rejoining")
        })
    }

    pub(super) fn on_message_sent(&mut self, index: usize, message: &Message) {
        use MessageType::{MsgAppResp, MsgVote, MsgVoteResp};
        if matches!(message.kind(), Ok(MsgVote | MsgVoteResp | MsgAppResp)) && !message.reject {
            let site = &mut self.sites[index];
            site.data.has_history = true;
            self.safety.stateful.insert(site.machine.id);
        }
    }

    pub(super) fn check_served(&self, index: usize, began_ns: u64) -> Checked {
        let is_late = self.safety.quorum_lost_ns.is_some_and(|it| it < began_ns);
        expect(!is_late, "Split brain", UNKNOWN, || {
            let site = &self.sites[index];
            format!("{site} served a request after a majority had lost its data")
        })
    }

    pub(super) fn check_set_aside(&self, index: usize) -> Checked {
        let site = &self.sites[index];
        expect(site.is_wanted(), "Evicted member", REJOIN, || {
            format!("{site} has no place in the cluster, but began to take one")
        })?;
        let is_allowed = site.data.has_reached_quorum || site.data.is_listed_as_new;
        expect(
            is_allowed,
            "Data discarded without a quorum",
            REJOIN,
            || format!("{site} set its files aside, but has not reached a leader with a quorum"),
        )
    }

    pub(super) fn check_join(&mut self, index: usize) -> Checked {
        let site = &self.sites[index];
        // The leader cannot tell this member from one that has never started.
        if site.data.is_listed_as_new && self.safety.lost.remove(&site.machine.id) {
            self.safety.update_quorum(self.now_ns);
            self.journal
                .count("limit: an added member lost its data before it published its name");
        }
        let files = site.files();
        let old: Vec<_> = files.iter().filter(|it| it.ends_with(OLD_SUFFIX)).collect();
        let existed = |path: &str| site.data.files.iter().any(|it| it == path);
        let is_newest = old
            .iter()
            .all(|it| existed(it.trim_end_matches(OLD_SUFFIX)));
        let is_one_set = is_newest || old.iter().all(|it| existed(it));
        if !old.is_empty() {
            self.journal.count("keeps old files");
        }
        expect(is_one_set, "Space leak", REJOIN, || {
            format!("{site} keeps the files of several rejoins: {old:?}")
        })
    }

    /// A member may bootstrap late, but not under an ID that has already taken part in a cluster.
    pub(super) fn check_bootstrap(&mut self, index: usize) -> Checked {
        let site = &self.sites[index];
        if !self.safety.stateful.contains(&site.machine.id) && !site.is_duplicate {
            self.safety.lost.remove(&site.machine.id);
            return Ok(());
        }
        let joiner = site.machine.joiner.as_ref().expect("the member is waiting");
        let known: Vec<_> = joiner.peers().iter().map(|it| self.site_at(it)).collect();
        let has_data = |site: &&Site| site.data.has_history;
        if let Some(holder) = known.iter().map(|it| &self.sites[*it]).find(has_data) {
            let evidence =
                format!("{site} bootstrapped a cluster, but {holder} has the data of one");
            return violation("Second cluster", REJOIN, evidence);
        }
        self.finish(match self.sites.iter().find(has_data) {
            Some(_) => "limit: only unlisted, unreachable members have data",
            None => "limit: no disk shows that the cluster existed",
        });
        Ok(())
    }
}

/// Returns whether `counts` holds for a majority of the voters.
pub(super) fn has_quorum(members: &Members, counts: impl Fn(MemberId) -> bool) -> bool {
    let voters = || members.iter().filter(|it| !it.is_learner);
    2 * voters().filter(|it| counts(MemberId(it.id))).count() > voters().count()
}

fn expect(
    holds: bool,
    anomaly: &'static str,
    component: &'static str,
    evidence: impl FnOnce() -> String,
) -> Checked {
    match holds {
        true => Ok(()),
        false => violation(anomaly, component, evidence()),
    }
}
