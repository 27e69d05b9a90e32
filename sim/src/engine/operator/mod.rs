//! Simulates the operator, who changes the membership and clears NOSPACE alarms. Both jobs continue
//! after the faults heal.
//!
//! To clear NOSPACE, the operator deletes keys, compacts, waits until every member has free space,
//! and disarms an alarm for the quota. An alarm for a full volume must end by itself.

mod membership;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_core::machine::node::space::Shortage;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::MembersChange;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use crate::engine::check::exemptions;
use crate::engine::clients::workload::call::{Call, alarm_call, compact, delete, key};
use crate::engine::members::volumes::rejects_snapshot;
use crate::engine::world::event::Event;
use crate::engine::world::{Command, Context};
use crate::runtime::random::{Purpose, Stream};
use membership::Job;

/// The typical interval between the operator's alarm checks.
const POLL_NS: u64 = 150_000_000;
/// The simulated operator disarms the NOSPACE alarm only when every member is at least this many
/// bytes below its storage quota.
const MIN_FREE_BYTES: u64 = 4_000;

/// The election timeouts after which the operator disarms the alarm of an absent member.
const ORPHAN_ELECTIONS: u64 = 20;

/// The state of the simulated operator.
pub(crate) struct Operator {
    /// Randomness for membership changes.
    stream: Stream,
    /// Randomness for the handling of NOSPACE alarms.
    alarm_stream: Stream,
    job: Option<Job>,
    /// The resizes that have not finished, as (voters, the member to remove first).
    resizes: VecDeque<(usize, MemberId)>,
    replacements: usize,
    /// The number of member IDs that the operator has generated.
    new_members: u64,
    /// The removed members whose machines are still on.
    removed: Vec<MemberId>,
    /// The number of committed membership changes that the machines reflect.
    followed: usize,
    is_step_scheduled: bool,
    /// Since when a member that stays faulty has had an alarm.
    orphaned_since_ns: Option<u64>,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            stream: Stream::new(seed, Purpose::Heal, 1),
            alarm_stream: Stream::new(seed, Purpose::Operator, 1),
            job: None,
            resizes: VecDeque::new(),
            replacements: 0,
            new_members: 0,
            removed: Vec::new(),
            followed: 0,
            is_step_scheduled: false,
            orphaned_since_ns: None,
        }
    }

    /// Returns whether all replacements and resizes have finished, and all removed members are off.
    pub(super) fn is_idle(&self) -> bool {
        self.job.is_none() && self.resizes.is_empty() && self.removed.is_empty()
    }

    /// Schedules the next poll. If NOSPACE is raised or a volume is full, returns the member to
    /// send requests to, and whether any member is short of space. With `healed`, only those
    /// members count.
    pub(super) fn poll_alarms(
        &mut self,
        cx: &mut Context,
        healed: Option<&BTreeSet<MemberId>>,
    ) -> Option<(MemberId, bool)> {
        cx.schedule_after(self.alarm_stream.with_tail(POLL_NS), Event::OperatorStep);
        let members = healed.map_or(cx.machines.members(), |it| it.iter().copied().collect());
        let is_orphaned = self.has_orphaned_alarm(cx, healed);
        let node_of = |member| Some((member, cx.machines.node(member)?));
        let running: Vec<_> = members.into_iter().filter_map(node_of).collect();
        // An alarm for a shortage must end by itself once the operator has freed space.
        let has_shortage = running.iter().any(|(member, node)| {
            node.space().shortage == Some(Shortage::Disk) || rejects_snapshot(cx, *member)
        });
        let has_shortage = has_shortage && cx.setup.options.can_fill_up();
        let has_quota_alarm = cx.setup.has_quota() && cx.checks.has_no_space();
        if !has_shortage && !has_quota_alarm && !is_orphaned || running.is_empty() {
            return None;
        }
        let quota = cx.setup.quota_bytes() as u64;
        let is_full = has_shortage
            || running
                .iter()
                .any(|it| it.1.size_bytes() + MIN_FREE_BYTES >= quota);
        Some((self.alarm_stream.pick(&running).0, is_full))
    }

    /// Returns whether no member may know that an alarm is due to a shortage: its member has
    /// exited before it could record that, or has been absent for too long.
    fn has_orphaned_alarm(
        &mut self,
        cx: &mut Context,
        healed: Option<&BTreeSet<MemberId>>,
    ) -> bool {
        let is_unrecorded = |it: &pb::AlarmMember| {
            let machine = cx.machines.get(&MemberId(it.member_id));
            it.alarm() == pb::AlarmType::Nospace
                && machine.is_some_and(|it| it.awaits_marker.is_some_and(|by| by < it.incarnation))
        };
        if cx.checks.ledger.model().alarms().iter().any(is_unrecorded) {
            cx.count(exemptions::ORPHANED_ALARM);
            return true;
        }
        let is_absent = |it: &pb::AlarmMember| {
            healed.is_some_and(|healed| !healed.contains(&MemberId(it.member_id)))
        };
        if !cx.checks.has_no_space() || !cx.checks.ledger.model().alarms().iter().any(is_absent) {
            self.orphaned_since_ns = None;
            return false;
        }
        let since_ns = *self.orphaned_since_ns.get_or_insert(cx.now_ns);
        let is_orphaned = cx.now_ns > since_ns + ORPHAN_ELECTIONS * cx.setup.election_ns();
        cx.checks
            .coverage
            .exempts(is_orphaned, exemptions::ORPHANED_ALARM)
    }

    /// Returns the requests that disarm the NOSPACE alarms. If a member `is_full`, returns a
    /// compaction instead, or a deletion of all keys that start with `key-`. The keys of the lock,
    /// election and linearizability workloads have other prefixes, and are kept.
    pub(super) fn clear_alarms(&mut self, cx: &mut Context, is_full: bool) -> Vec<Call> {
        if !is_full {
            cx.count("NOSPACE alarm cleared by the operator");
            let no_space = pb::AlarmType::Nospace;
            let alarms = cx.checks.ledger.model().alarms();
            let raised = alarms.iter().filter(|it| it.alarm == no_space as i32);
            let disarm =
                raised.map(|it| alarm_call(AlarmAction::Deactivate, it.member_id, no_space));
            return disarm.collect();
        }
        if !self.alarm_stream.chance(500_000) {
            return vec![compact(cx.checks.ledger.model().revision(), false)];
        }
        vec![delete(pb::DeleteRangeRequest {
            key: key(0),
            range_end: Bytes::from_static(b"key."),
            prev_kv: false,
        })]
    }
}

/// Returns the request with which the operator lists the alarms before it acts on them.
pub(super) fn list_alarms(is_full: bool) -> Call {
    let alarm = [pb::AlarmType::None, pb::AlarmType::Nospace][usize::from(is_full)];
    alarm_call(AlarmAction::Get, 0, alarm)
}

/// Requests new peer URLs for `member`. One in four requests uses the URL of member `m1`, to
/// exercise the rejection of duplicate URLs.
pub(super) fn change_urls(cx: &mut Context, member: MemberId) -> Option<Command> {
    let number = cx.now_ns / 1_000 % 1_000_000;
    let new_url = format!("http://10.1.0.{number}:2380");
    let peer_urls = match number % 4 {
        0 => vec![cx.setup.initial_members[0].peer_urls[0].clone()],
        1 => vec![new_url, "http://10.1.1.1:2380".to_owned()],
        _ => vec![new_url],
    };
    let running = cx.machines.running();
    if running.is_empty() {
        return None;
    }
    cx.count("peer URL change requested");
    let target = running[number as usize % running.len()];
    let change = MembersChange::UpdateUrls { member, peer_urls };
    Some(Command::Probe(target, Call::ChangeMembers(change)))
}
