//! Checks that the cluster detects silent data corruption.
//!
//! A corrupted member can return wrong data, so its responses cannot be checked. A run with such a
//! member therefore takes these steps before the usual convergence checks:
//!
//! - All faults end, and all members catch up.
//! - The simulator restarts the corrupted members and requests a compaction, so that each of the
//!   cluster's corruption checks can run.
//! - If the members' hashes differ, the cluster must raise the CORRUPT alarm.
//! - Once the alarm is raised, all members must reject writes.
//! - The operator stops the cluster, restores the corrupted data and disarms the alarm.

use std::collections::BTreeMap;

use quorate_core::primitives::types::{MemberId, Revision};
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::heal_network_and_disks;
use super::state::{DETECTION_STEPS, Detection, Healing, Phase};
use crate::engine::check::client::Condition;
use crate::engine::check::outcome::Checked;
use crate::engine::check::state::everything;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{exemptions, show};
use crate::engine::clients::workload::call::{
    Call, alarm_call, compact, delete_key, grant_lease, probe_key, probe_put,
};
use crate::engine::world::{Command, Context};

/// `run_detection_step` takes a series of steps to expose the injected corruption. This is the
/// number of the step that compacts the store. Unlike the earlier steps, compaction can remove the
/// corrupted revision.
const COMPACTION_STEP: u64 = 3;

impl Healing {
    /// Heals the network and disk faults. Then starts the phase of the run in which the cluster
    /// must detect the data corruption that was injected earlier.
    pub(super) fn begin_corruption_detection(&mut self, cx: &mut Context) {
        heal_network_and_disks(cx);
        self.phase = Phase::DetectingCorruption(Detection::default());
        cx.checks.is_quota_bypassed = true;
        self.reset_deadline(cx);
        self.schedule_poll();
    }

    /// Checks whether the cluster has detected the injected corruption. If not, this method takes
    /// the next step that could expose the corruption. The four steps are a checkpoint, a restart,
    /// a write and a compaction. Returns `false` when the phase is over.
    ///
    /// `steps` is the number of steps taken so far. `compacted` is the revision at which the last
    /// step compacted the store, or `None` until that compaction has happened.
    pub(super) fn poll_corruption_detection(
        &mut self,
        cx: &mut Context,
        steps: u64,
        compacted: Option<Revision>,
    ) -> Checked<bool> {
        if cx.checks.has_corrupt_alarm() {
            cx.checks.pass("corruption.found");
            return self.check_writes_rejected(cx);
        }
        let is_late = cx.now_ns > self.deadline_ns;
        let failed_start = cx.machines.values().any(|it| it.failed_initial_check);
        if let Some((symptom, missing)) = cx.checks.pending_activity(&cx.machines) {
            // If a member refused to start because its hash differed from its peers', the
            // corruption has been detected. The remaining members are then not required to make
            // progress.
            let is_live = !is_late || failed_start;
            cx.checks.expect(symptom, is_live, || missing)?;
            return Ok(!is_late);
        }
        // The next step of this test compacts the store, which can remove the corrupted revision.
        // So first wait for the leader's periodic `HashKV` comparison to find the corruption.
        //
        // The leader also periodically compares the hashes of past compactions, but that check
        // might miss the corruption. It compares each hash only once, possibly before the
        // corruption was injected.
        if steps == COMPACTION_STEP && !failed_start {
            let difference = cx.checks.full_check_mismatch(&cx.machines);
            if await_corrupt_alarm(cx, is_late, difference)? {
                // The hash of a store without keys is not comparable, and the write of the previous
                // step may have failed or been deleted.
                let model = cx.checks.ledger.model();
                let leader = cx.leader().filter(|it| cx.machines.can_be_probed(*it));
                if let Some(leader) = leader.filter(|_| !model.has_stable_hash_at(model.revision()))
                {
                    self.send_probe(leader, probe_put(cx.now_ns));
                }
                return Ok(true);
            }
        }
        if steps < DETECTION_STEPS {
            self.run_detection_step(cx, steps);
            return Ok(true);
        }
        if failed_start {
            cx.count("corrupt member did not start");
            cx.checks.pass("corruption.found");
            return Ok(false);
        }
        let (checks, machines) = (&cx.checks, &cx.machines);
        // A compaction that leaves no key has no comparable hash.
        let is_hashed = compacted.is_none_or(|it| checks.ledger.model().has_stable_hash_at(it.0));
        let by_compaction = || {
            let mismatch = checks.compaction_check_mismatch(machines);
            mismatch.or_else(|| checks.missing_compaction_hash(machines, compacted?))
        };
        let difference = checks
            .full_check_mismatch(machines)
            .or_else(|| is_hashed.then(by_compaction)?);
        let waits = await_corrupt_alarm(cx, is_late, difference)?;
        if !waits {
            cx.count("silent corruption that no hash check can detect");
        }
        Ok(waits)
    }

    /// Runs one of four steps that give the members' corruption checks a chance to find the
    /// injected corruption. `steps` is the number of steps already taken.
    ///
    /// - Step 0 makes each corrupted member write a checkpoint.
    /// - Step 1 restarts those members. Because of the checkpoint, the hash comparison at startup
    ///   covers all of their data.
    /// - Step 2 writes a new revision.
    /// - Step 3 compacts at that revision. The compaction hash covers all data that the compaction
    ///   keeps.
    fn run_detection_step(&mut self, cx: &Context, steps: u64) {
        let Some(leader) = cx.leader().filter(|it| cx.machines.can_be_probed(*it)) else {
            return;
        };
        let has_initial_check = cx.setup.options.comparisons.at_start;
        let corrupted = cx.machines.members_where(|member, machine| {
            has_initial_check
                && cx.checks.corruption.is_altered(member)
                && !machine.failed_initial_check
        });
        if !corrupted.iter().all(|it| cx.machines.can_be_probed(*it)) {
            return;
        }
        if let Phase::DetectingCorruption(detection) = &mut self.phase {
            detection.steps += 1;
        }
        match steps {
            0 => {
                for member in corrupted {
                    self.send_probe(member, Call::Checkpoint);
                }
            }
            1 => {
                for member in corrupted {
                    self.commands.push(Command::Restart(member));
                }
            }
            2 => self.send_probe(leader, probe_put(cx.now_ns)),
            _ => self.send_probe(leader, compact(cx.checks.ledger.model().revision(), true)),
        }
    }

    /// Checks that every member reports the raised CORRUPT alarm, rejects writes and still serves
    /// reads. Returns `true` if the simulation must keep running to finish this check, and `false`
    /// if the check is finished.
    fn check_writes_rejected(&mut self, cx: &mut Context) -> Checked<bool> {
        let alarms = cx.checks.ledger.model().alarms();
        let last = cx.checks.ledger.last();
        let in_time = cx.now_ns <= self.deadline_ns + cx.setup.convergence_timeout_ns();
        let (mut pending, mut is_complete) = (None, true);
        for member in cx.machines.members() {
            let Some(process) = &cx.machines[&member].process else {
                continue;
            };
            if cx.checks.raft.position(member).applied == last {
                let reported = process.node.status().alarms;
                let facts = &mut cx.checks.facts;
                facts.check(Symptom::WrongAlarmList, *reported == alarms, || {
                    format!(
                        "{} reports the alarms {}, but the committed log gives {}",
                        show::member(member),
                        show::alarms(&reported),
                        show::alarms(&alarms)
                    )
                })?;
            }
            let Phase::DetectingCorruption(probes) = &self.phase else {
                return Ok(true);
            };
            let count = |of: &BTreeMap<_, _>| of.get(&member).copied().unwrap_or(0_u64);
            // The alarm also rejects the deletes that would let a full member catch up.
            let is_done = count(&probes.rejected_writes) >= 4 && count(&probes.served_reads) > 0;
            is_complete &= is_done;
            if !is_done && !cx.holds(Condition::FullVolume, member) {
                pending = Some(member);
                if cx.machines.can_be_probed(member) {
                    self.send_rejection_probes(cx, member);
                }
            }
        }
        let Some(member) = pending else {
            cx.count(match is_complete {
                true => "all writes rejected during a CORRUPT alarm",
                false => exemptions::BLOCKED_BY_DAMAGE,
            });
            return Ok(false);
        };
        if !in_time && cx.checks.lost_quorum_to_initial_checks(&cx.machines) {
            cx.count("corrupt cluster without a quorum");
            return Ok(false);
        }
        cx.checks
            .expect(Symptom::IgnoredCorruptAlarm, in_time, || {
                let member = show::member(member);
                format!(
                    "{member} did not both reject writes and serve reads while CORRUPT was raised"
                )
            })?;
        Ok(true)
    }

    pub(super) fn disarm_after_repair(&mut self, cx: &Context) {
        if cx.checks.corruption.is_repaired
            && let Some(leader) = cx.leader().filter(|it| cx.machines.can_be_probed(*it))
        {
            let alarms = cx.checks.ledger.model().alarms();
            for alarm in alarms.iter().filter(|it| it.alarm() == AlarmType::Corrupt) {
                self.send_probe(
                    leader,
                    alarm_call(AlarmAction::Deactivate, alarm.member_id, alarm.alarm()),
                );
            }
        }
    }

    fn send_rejection_probes(&mut self, cx: &Context, member: MemberId) {
        let calls = [
            probe_put(cx.now_ns),
            delete_key(probe_key()),
            compact(cx.checks.ledger.model().revision(), false),
            grant_lease(1 << 50, 1),
            Call::Read(everything()),
        ];
        for call in calls {
            self.send_probe(member, call);
        }
    }
}

/// Returns whether to keep waiting for the CORRUPT alarm.
///
/// `difference` describes a hash mismatch between members, which should raise the alarm. If
/// `difference` is `None`, no alarm is expected and the result is `false`. If an alarm is
/// expected and its deadline has passed (`is_late`), returns a violation.
fn await_corrupt_alarm(
    cx: &mut Context,
    is_late: bool,
    difference: Option<String>,
) -> Checked<bool> {
    let Some(difference) = difference else {
        return Ok(false);
    };
    cx.checks.expect("corruption.found", !is_late, || {
        format!("CORRUPT was not raised, although {difference}")
    })?;
    cx.count("wait for a hash check to detect corruption");
    Ok(true)
}
