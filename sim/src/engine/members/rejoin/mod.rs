//! Runs the members that have `--auto-rejoin`.
//!
//! A *site* is a machine with its name and peer URLs. It outlasts the member IDs that it runs under.
//! The checkers track each ID separately, so `Context::machines` has one entry per ID. The site's
//! machine is in the entry of the ID that it last started under, and its other entries are lost.

mod fork;
mod polling;
mod safety;
mod startup;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::repair::PeerState;
use quorate_core::primitives::types::{MemberId, Ticket};

use crate::engine::check::outcome::Checked;
use crate::engine::machine::Task;
use crate::engine::world::event::Event;
use crate::engine::world::setup::Setup;
use crate::engine::world::{Command, Commands, Context};
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::record::notes::Note;

/// The state of all rejoins. A run without `--auto-rejoin` has no sites.
pub(crate) struct Rejoins {
    /// The sites, by machine number.
    sites: BTreeMap<u64, Site>,
    stream: Stream,
    /// The IDs whose removal the operator or a policy has requested.
    dismissed: BTreeSet<MemberId>,
    /// The IDs that a site has offered to give up.
    abandoned: BTreeSet<MemberId>,
    /// Whether any member has lost data after it had started.
    has_lost_data: bool,
    /// The requests that a node has handled, but not replied to yet.
    served: BTreeMap<Ticket, Query>,
}

#[derive(Default)]
struct Site {
    /// The name, the peer URLs and the current ID.
    own: MemberRecord,
    /// The members in `--initial-cluster`.
    listed: Vec<MemberRecord>,
    /// The newest ID that the cluster has listed with the site's peer URLs.
    newest_id: MemberId,
    /// Whether the peer URLs lead to another site with the same flags.
    is_duplicate: bool,
    /// Whether the operator is removing the site for good, and will then start it by mistake.
    is_retired: bool,
    /// Whether the site responds to rejoin requests as etcd does.
    lacks_protocol: bool,
    /// The number of the joiner's current round, and the responses in it.
    round: (u64, Vec<Option<PeerState>>),
    /// The last obstacle that the joiner reported.
    obstacle: String,
    fork: Option<Box<fork::Fork>>,
    data: Data,
    attempt: Attempt,
}

/// The truth about the data on a site's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Data {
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
    /// Whether the joiner's process has learned from a peer that its member has run before.
    knows_of_earlier_run: bool,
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

pub(crate) use polling::Query;
pub(crate) use startup::condemn;

impl Rejoins {
    pub(crate) fn new(setup: &Setup) -> Self {
        let members = setup.initial_members.iter().filter(|_| setup.auto_rejoin);
        let sites = members.map(|own| Site::new(own.clone(), setup.initial_members.clone()));
        Self {
            sites: (1..).zip(sites).collect(),
            stream: Stream::new(setup.seed, Purpose::Compare, 3),
            dismissed: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            has_lost_data: false,
            served: BTreeMap::new(),
        }
    }

    /// Returns the current ID of the site that `peer_urls` lead to.
    fn member_at(&self, peer_urls: &[String]) -> Option<MemberId> {
        let site = self.sites.values().find(|it| it.own.peer_urls == peer_urls);
        site.map(|it| it.own.id)
    }

    /// Records that the operator or a policy has requested the removal of `id`.
    pub(crate) fn on_dismissed(&mut self, id: MemberId) {
        self.dismissed.insert(id);
    }

    pub(crate) fn on_data_lost(&mut self) {
        self.has_lost_data = true;
    }

    pub(crate) fn has_lost_data(&self) -> bool {
        self.has_lost_data
    }

    fn site(&self, cx: &Context, member: MemberId) -> &Site {
        &self.sites[&cx.machines[&member].number]
    }

    fn site_mut(&mut self, cx: &Context, member: MemberId) -> &mut Site {
        let site = self.sites.get_mut(&cx.machines[&member].number);
        site.expect("the run has --auto-rejoin")
    }

    pub(crate) fn on_event(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        incarnation: u64,
        event: RejoinEvent,
    ) -> Checked<Commands> {
        if cx.machines[&member].incarnation != incarnation || self.site(cx, member).own.id != member
        {
            return Ok(Vec::new());
        }
        match event {
            RejoinEvent::Poll => self.poll_joiner(cx, member),
            RejoinEvent::ForkTask(task) => self.run_fork_task(cx, member, task),
        }
    }

    /// Assigns the new machine entry of `member` to the site at its peer URLs, or creates that site.
    /// Returns the site's current ID if its machine was off, and is now being switched on again.
    pub(crate) fn place_member(
        &mut self,
        cx: &mut Context,
        member: MemberId,
    ) -> Checked<Option<MemberId>> {
        let urls = cx.checks.raft.addresses.at(u64::MAX);
        let Some(current) = self.member_at(&urls[&member]) else {
            let number = cx.machines[&member].number;
            let record = |id: &MemberId| MemberRecord {
                id: *id,
                peer_urls: urls[id].clone(),
                ..MemberRecord::default()
            };
            let own = MemberRecord {
                name: format!("m{number}"),
                ..record(&member)
            };
            self.sites
                .insert(number, Site::new(own, urls.keys().map(record).collect()));
            return Ok(None);
        };
        cx.machines[&member].number = cx.machines[&current].number;
        cx.machines[&member].is_lost = true;
        self.site_mut(cx, current).newest_id = member;
        // The operator may have switched the machine off while this change was in flight.
        let was_off = std::mem::take(&mut cx.machines[&current].is_lost);
        if was_off {
            cx.boot_later(current);
        }
        self.check_is_wanted(cx, current, "was added to the cluster again")?;
        Ok(was_off.then_some(current))
    }

    /// Moves a site's machine and its link faults from the entry `old` to the entry `new`.
    fn change_id(&mut self, cx: &mut Context, old: MemberId, new: MemberId) -> Command {
        cx.recorder.note(Note::Replaced, old, new.0);
        cx.machines.swap(old, new);
        cx.machines[&old].id = old;
        cx.machines[&new].id = new;
        self.site_mut(cx, new).own.id = new;
        cx.network.copy_faults(old, new);
        Command::FollowNewId { old, new }
    }

    /// Adds a machine with the flags of `member` and an empty disk, and returns its ID. Its process
    /// runs until it gives up. One whose flags list no peer has nobody to ask, and is not added.
    pub(crate) fn add_duplicate(&mut self, cx: &mut Context, member: MemberId) -> Option<MemberId> {
        let (site, number) = (self.site(cx, member), cx.machines.next_number());
        if site.listed.len() == 1 {
            return None;
        }
        let id = MemberId(number << 48);
        let mut site = Site::new(site.own.clone(), site.listed.clone());
        site.own.id = id;
        site.newest_id = id;
        site.is_duplicate = true;
        self.sites.insert(number, site);
        cx.create_machine(id);
        cx.machines[&id].is_lost = true;
        cx.machines[&id].joins = cx.machines[&member].joins;
        Some(id)
    }

    pub(crate) fn on_disk_replaced(&mut self, cx: &Context, member: MemberId, data: Data) {
        self.has_lost_data = true;
        self.site_mut(cx, member).data = data;
    }

    pub(crate) fn set_lacks_protocol(
        &mut self,
        cx: &Context,
        member: MemberId,
        lacks_protocol: bool,
    ) {
        self.site_mut(cx, member).lacks_protocol = lacks_protocol;
    }

    pub(crate) fn retire_site(&mut self, cx: &Context, member: MemberId) {
        self.site_mut(cx, member).is_retired = true;
    }

    /// Returns whether the site of `member` has usable data of the run's cluster.
    pub(crate) fn uses_data(&self, cx: &Context, member: MemberId) -> bool {
        self.site(cx, member).data == Data::InUse
    }

    pub(crate) fn obstacle(&self, cx: &Context, member: MemberId) -> &str {
        &self.site(cx, member).obstacle
    }
}

fn schedule_at_site(cx: &mut Context, at_ns: u64, member: MemberId, event: RejoinEvent) {
    let incarnation = cx.machines[&member].incarnation;
    cx.schedule(at_ns, Event::Rejoin(member, incarnation, event));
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
