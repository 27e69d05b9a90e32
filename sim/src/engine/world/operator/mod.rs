//! Simulates the operator, who changes the membership and clears NOSPACE alarms. Both jobs continue
//! after the faults heal.
//!
//! To clear NOSPACE, the operator deletes keys, compacts, waits until every member has free space,
//! and disarms the alarm.

mod membership;

use bytes::Bytes;
use quorate_core::boundary::MembersChange;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::World;
use super::event::Event;
use super::healing::state::Phase;
use super::workload::call::{Call, alarm_call, compact, delete, key};
use super::workload::client::OPERATOR;
use crate::check::Violation;
use crate::runtime::random::{Purpose, Stream};
use membership::Reconfiguration;

/// The typical interval between the operator's alarm checks.
const POLL_NS: u64 = 150_000_000;
/// The simulated operator disarms the NOSPACE alarm only when every member is at least this many
/// bytes below its storage quota.
const MIN_FREE_BYTES: u64 = 4_000;

/// The state of the simulated operator.
pub(crate) struct Operator {
    reconfiguration: Reconfiguration,
    /// The random number generator for the simulated operator's choices when it handles a NOSPACE
    /// alarm.
    stream: Stream,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            reconfiguration: Reconfiguration::new(seed),
            stream: Stream::new(seed, Purpose::Operator, 1),
        }
    }

    /// Returns whether all replacements and resizes have finished, and all removed members are off.
    pub(super) fn replacements_done(&self) -> bool {
        self.reconfiguration.is_idle()
    }

    pub(super) fn note_removed(&mut self, member: MemberId) {
        self.reconfiguration.removed.push(member);
    }

    /// Returns a request that frees space: a compaction, or a deletion of all keys that start with
    /// `key-`. The keys of the lock, election and linearizability workloads have other prefixes,
    /// and are kept.
    fn free_space(&mut self, revision: i64) -> Call {
        if !self.stream.chance(500_000) {
            return compact(revision, false);
        }
        delete(pb::DeleteRangeRequest {
            key: key(0),
            range_end: Bytes::from_static(b"key."),
            prev_kv: false,
        })
    }
}

impl World {
    /// Requests new peer URLs for `member`. One in four requests uses the URL of member `m1`, to
    /// exercise the rejection of duplicate URLs.
    pub(super) fn change_urls(&mut self, member: MemberId) -> Result<(), Violation> {
        let number = self.now_ns / 1_000 % 1_000_000;
        let duplicate_url = self.setup.initial_members[0].peer_urls[0].clone();
        let peer_urls = match number % 4 {
            0 => vec![duplicate_url],
            1 => vec![
                format!("http://10.1.0.{number}:2380"),
                "http://10.1.1.1:2380".to_owned(),
            ],
            _ => vec![format!("http://10.1.0.{number}:2380")],
        };
        let running = self.machines.running();
        if running.is_empty() {
            return Ok(());
        }
        self.count("change of addresses asked for");
        let target = running[number as usize % running.len()];
        let change = MembersChange::UpdateUrls { member, peer_urls };
        self.probe(target, Call::ChangeMembers(change))
    }

    /// Performs the next action of the simulated operator, who responds to NOSPACE alarms. While an
    /// alarm is raised and a member is short of space, the operator deletes keys or compacts. Once
    /// all running members have free space, the operator disarms the alarms.
    pub(super) fn run_operator(&mut self) -> Result<(), Violation> {
        let after_ns = self.operator.stream.with_tail(POLL_NS);
        self.schedule_after(after_ns, Event::OperatorStep);
        let alarms = self.checks.ledger.model().alarms();
        let no_space = pb::AlarmType::Nospace as i32;
        let raised: Vec<_> = alarms.iter().filter(|it| it.alarm == no_space).collect();
        let members: Vec<_> = match &self.healing.phase {
            Phase::Converging(round) => round.healed.iter().copied().collect(),
            _ => self.machines.members(),
        };
        let size_of = |member: MemberId| {
            let process = self.machines[&member].process.as_ref()?;
            Some((member, process.node.view().size_bytes()))
        };
        let running: Vec<_> = members.into_iter().filter_map(size_of).collect();
        if raised.is_empty() || running.is_empty() {
            return Ok(());
        }
        let quota = self.setup.quota_bytes() as u64;
        let is_full = running
            .iter()
            .any(|(_, size)| size + MIN_FREE_BYTES >= quota);
        let (target, _) = *self.operator.stream.pick(&running);
        let alarm = [pb::AlarmType::None, pb::AlarmType::Nospace][usize::from(is_full)];
        self.submit_as(OPERATOR, target, alarm_call(AlarmAction::Get, 0, alarm))?;
        if !is_full {
            self.count("alarm ended by the operator");
            for alarm in raised {
                let call = alarm_call(AlarmAction::Deactivate, alarm.member_id, alarm.alarm());
                self.submit_as(OPERATOR, target, call)?;
            }
            return Ok(());
        }
        let revision = self.checks.ledger.model().revision();
        let call = self.operator.free_space(revision);
        self.submit_as(OPERATOR, target, call)
    }
}
