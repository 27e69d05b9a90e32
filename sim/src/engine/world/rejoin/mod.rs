//! Runs the members that have `--auto-rejoin`.
//!
//! A *site* is a machine with its name and peer URLs. It outlasts the member IDs that it runs under.
//! The checkers track each ID separately, so `World::machines` has one entry per ID. The site's
//! machine is in the entry of the ID that it last started under, and its other entries are lost.

mod fork;
mod polling;
mod safety;
mod startup;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::checkpoint::MemberRecord;
use quorate_core::repair::{PeerState, is_rejoining_voter};
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use super::World;
use super::event::Event;
use super::machine::Machine;
use super::setup::Setup;
use crate::check::Violation;
use crate::engine::machine::Task;
use crate::runtime::initial_members::name;
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::trace::line;

/// The state of all rejoins. A run without `--auto-rejoin` has no sites.
pub(super) struct Rejoins {
    /// The sites, by machine number.
    sites: BTreeMap<u64, Site>,
    stream: Stream,
    /// The IDs whose removal the operator or a policy has requested.
    pub(super) dismissed: BTreeSet<MemberId>,
    /// The IDs that a site has offered to give up.
    abandoned: BTreeSet<MemberId>,
    /// Whether any member has lost data after it had started.
    pub(super) has_lost_data: bool,
}

#[derive(Default)]
pub(super) struct Site {
    /// The name, the peer URLs and the current ID.
    own: MemberRecord,
    /// The members in `--initial-cluster`.
    listed: Vec<MemberRecord>,
    /// The newest ID that the cluster has listed with the site's peer URLs.
    newest_id: MemberId,
    /// Whether the peer URLs lead to another site with the same flags.
    is_duplicate: bool,
    /// Whether the operator is removing the site for good, and will then start it by mistake.
    pub(super) is_retired: bool,
    /// Whether the site responds to rejoin requests as etcd does.
    pub(super) lacks_protocol: bool,
    /// The number of the joiner's current round, and the responses in it.
    round: (u64, Vec<Option<PeerState>>),
    /// The last obstacle that the joiner reported.
    pub(super) obstacle: String,
    fork: Option<Box<fork::Fork>>,
    pub(super) data: Data,
    attempt: Attempt,
}

/// The truth about the data on a site's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Data {
    #[default]
    Missing,
    InUse,
    /// The member cannot start from the data.
    Damaged,
    /// The journal forbids using the data.
    Discarded,
    /// The data belongs to a second cluster that the site has bootstrapped.
    Forked,
    /// An operator has restored the data from a backup, on this site alone.
    Restored,
}

/// The facts that the checkers have collected since the site's node last started.
#[derive(Default)]
struct Attempt {
    /// Whether a leader with a healthy quorum has received a request.
    has_reached_quorum: bool,
    /// Whether a voter has listed the site as added by an operator and never started.
    is_listed_as_new: bool,
    /// Whether a journal was written and then lost to a fault.
    has_lost_journal: bool,
    has_set_aside: bool,
    /// The files in the data directory when the member stopped using it.
    files: Vec<String>,
    /// The members whose disks proved that the cluster exists when the joiner started.
    holders: Vec<MemberId>,
}

#[derive(Debug)]
pub(crate) enum RejoinEvent {
    /// The joiner evaluates one round of responses, and starts the next.
    Poll,
    /// The process of a second cluster does a piece of work.
    ForkTask(Task),
}

pub(super) use polling::Query;

impl Rejoins {
    pub(super) fn new(setup: &Setup) -> Self {
        let members = setup.initial_members.iter().filter(|_| setup.auto_rejoin);
        let sites = members.map(|own| Site::new(own.clone(), setup.initial_members.clone()));
        Self {
            sites: (1..).zip(sites).collect(),
            stream: Stream::new(setup.seed, Purpose::Compare, 3),
            dismissed: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            has_lost_data: false,
        }
    }

    /// Returns the current ID of the site that `peer_urls` lead to.
    fn member_at(&self, peer_urls: &[String]) -> Option<MemberId> {
        let site = self.sites.values().find(|it| it.own.peer_urls == peer_urls);
        site.map(|it| it.own.id)
    }
}

impl Site {
    fn new(own: MemberRecord, listed: Vec<MemberRecord>) -> Self {
        Self {
            newest_id: own.id,
            own,
            listed,
            ..Self::default()
        }
    }
}

impl World {
    pub(super) fn site(&self, member: MemberId) -> &Site {
        &self.rejoins.sites[&self.machines[&member].number]
    }

    pub(super) fn site_mut(&mut self, member: MemberId) -> &mut Site {
        let site = self.rejoins.sites.get_mut(&self.machines[&member].number);
        site.expect("the run has --auto-rejoin")
    }

    pub(super) fn on_rejoin_event(
        &mut self,
        member: MemberId,
        incarnation: u64,
        event: RejoinEvent,
    ) -> Result<(), Violation> {
        if self.machines[&member].incarnation != incarnation || self.site(member).own.id != member {
            return Ok(());
        }
        match event {
            RejoinEvent::Poll => self.poll_joiner(member),
            RejoinEvent::ForkTask(task) => self.run_fork_task(member, task),
        }
    }

    fn schedule_at_site(&mut self, at_ns: u64, member: MemberId, event: RejoinEvent) {
        let incarnation = self.machines[&member].incarnation;
        self.schedule(at_ns, Event::Rejoin(member, incarnation, event));
    }

    /// Assigns the new machine entry of `member` to the site at its peer URLs, or creates that site.
    pub(super) fn place_member(&mut self, member: MemberId) -> Result<(), Violation> {
        let urls = self.checks.raft.addresses.at(u64::MAX);
        let Some(current) = self.rejoins.member_at(&urls[&member]) else {
            let number = self.machines[&member].number;
            let record = |id: &MemberId| MemberRecord {
                id: *id,
                peer_urls: urls[id].clone(),
                ..MemberRecord::default()
            };
            let own = MemberRecord {
                name: format!("m{number}"),
                ..record(&member)
            };
            self.rejoins
                .sites
                .insert(number, Site::new(own, urls.keys().map(record).collect()));
            return Ok(());
        };
        self.machines[&member].number = self.machines[&current].number;
        self.machines[&member].is_lost = true;
        self.site_mut(current).newest_id = member;
        // The operator may have switched the machine off while this change was in flight.
        if std::mem::take(&mut self.machines[&current].is_lost) {
            self.operator.note_removed(current);
            self.boot_later(current);
        }
        self.check_is_wanted(current, "was added to the cluster again")
    }

    /// Moves a site's machine and its faults from the entry `old` to the entry `new`.
    fn change_id(&mut self, old: MemberId, new: MemberId) {
        if old == new {
            return;
        }
        self.recorder.member_event("gives its place to", old, new.0);
        self.machines.swap(old, new);
        (self.machines[&old].id, self.machines[&new].id) = (old, new);
        self.site_mut(new).own.id = new;
        self.faults.retarget(old, new);
        self.network.copy_faults(old, new);
        self.workload.unpin_probe_watcher(old);
        self.on_id_changed(old, new);
    }

    /// Starts a second process with the flags of `member`, on an empty disk. It runs until it gives
    /// up. A process whose flags list no peer has nobody to ask, and is not simulated.
    pub(super) fn start_duplicate(&mut self, member: MemberId) -> Result<bool, Violation> {
        let (site, number) = (self.site(member), self.machines.next_number());
        if site.listed.len() == 1 {
            return Ok(false);
        }
        let id = MemberId(number << 48);
        let mut site = Site::new(
            MemberRecord {
                id,
                ..site.own.clone()
            },
            site.listed.clone(),
        );
        site.is_duplicate = true;
        self.rejoins.sites.insert(number, site);
        let mut machine = Machine::with_options(id, self.setup.seed, number, &self.setup.options);
        (machine.is_lost, machine.joins) = (true, self.machines[&member].joins);
        self.machines.insert(id, machine);
        self.checks.raft.add(id);
        self.boot_or_rejoin(id).map(|()| true)
    }

    /// Returns whether every member runs, knows that all others have run, and is not rejoining.
    pub(super) fn is_formed(&self) -> bool {
        let members = self.machines.members();
        let is_settled = |it: &pb::Member| {
            let id = MemberId(it.id);
            let is_rejoining = it.is_learner && is_rejoining_voter(id);
            !is_rejoining && !it.client_urls.is_empty() && members.contains(&id)
        };
        members.iter().all(|member| {
            let listed = self.node(*member).map(|it| it.status().members);
            listed.is_some_and(|it| it.len() == members.len() && it.iter().all(is_settled))
        })
    }

    /// Counts and records an event of the kind `kind`. Only the trace shows its `details`.
    pub(super) fn note(&mut self, member: MemberId, kind: &'static str, details: &str) {
        self.count(kind);
        self.recorder.member_event(kind, member, 0);
        if !details.is_empty() {
            let text = || line(&name(member), "reports", details);
            self.recorder
                .trace(&[11, member.0], details.as_bytes(), text);
        }
    }
}
