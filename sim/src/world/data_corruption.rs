//! Injects silent data corruption into one member and checks that the cluster detects it.
//!
//! As in etcd's own tests, the member is stopped, its checkpoint is rewritten with one row changed,
//! and the member is restarted. The file stays valid, so only a hash comparison with other members
//! can reveal the change. The member's responses can then no longer be checked, and the run ends
//! with these steps instead of the usual convergence checks:
//!
//! ```text
//!   heal ─► all members catch up ─► restart, compact ─► hashes differ? ─► CORRUPT ─► writes fail
//! ```

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use quorate_core::boundary::Response;
use quorate_core::checkpoint::{self, DATABASE, Loaded};
use quorate_core::corruption::{MemberHash, PeerHash};
use quorate_core::disk::{Disk, DiskError, DiskFile as _};
use quorate_core::error::RequestError;
use quorate_core::mvcc::{HashKv, Row, View};
use quorate_core::types::{MemberId, Revision};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::clients::PROBE;
use super::convergence::{POLL_NS, Phase};
use super::workload::{Call, delete, probe_key, probe_put, propose};
use super::{Event, World};
use crate::check::{Violation, show};
use crate::plan::Alteration;
use crate::random::Stream;
use crate::trace::line;

/// The temporary file to which the corrupted checkpoint is written.
const TEMP_CHECKPOINT: &str = "member/snap/altered";
const SNAP_DIRECTORY: &str = "member/snap";
/// The number of detection steps (checkpoint, restart, write, compaction) after which every
/// corruption check has had a chance to find the mismatch.
const DETECTION_STEPS: u64 = 4;
/// The index of the compaction step, which is the first detection step that can remove the
/// corrupted row.
const COMPACTION_STEP: u64 = 3;

/// The members' responses to probe requests since the faults healed.
#[derive(Clone, Debug, Default)]
pub(super) struct ProbeResults {
    /// The revision of the probe compaction, which ran while the cluster was otherwise idle.
    compacted: Option<Revision>,
    /// The number of writes that each member rejected because of the CORRUPT alarm.
    rejected_writes: BTreeMap<MemberId, u64>,
    /// The number of linearizable reads that each member served.
    served_reads: BTreeMap<MemberId, u64>,
}

impl World {
    /// Changes one row in the member's checkpoint and restarts the member. Returns `false` if there
    /// is no usable checkpoint yet or the rewrite fails.
    pub(super) fn corrupt_checkpoint(
        &mut self,
        number: usize,
        member: MemberId,
        alteration: Alteration,
    ) -> Result<bool, Violation> {
        let machine = &self.machines[&member];
        let checkpoint_bytes = machine.disk.read_file(DATABASE);
        let checkpoint_bytes = checkpoint_bytes.filter(|_| !machine.disk.is_corrupted());
        let Some(Ok(Loaded { contents, rows })) = checkpoint_bytes.map(checkpoint::load) else {
            return Ok(false);
        };
        let rows: Result<Vec<_>, _> = rows.collect();
        let rows = rows.expect("the rows of an intact checkpoint are readable");
        let stream = self.fault_stream(number);
        let Some(rows) = alter_rows(rows, alteration, stream) else {
            return Ok(false);
        };
        self.crash(member);
        self.corruption.alter(member);
        let mut disk = self.machines[&member].disk.clone();
        let replaced = replace_checkpoint(&mut disk, &contents, rows);
        if disk.is_powered_off() {
            self.lose_power(member)?;
            return Ok(false);
        }
        self.boot_later(member);
        Ok(replaced.is_ok())
    }

    /// Heals all faults and starts the phase in which the injected corruption must be detected.
    pub(super) fn begin_corruption_detection(&mut self) {
        self.heal_network_and_disks();
        self.phase = Phase::DetectingCorruption {
            deadline_ns: self.convergence_deadline_ns(),
            steps: 0,
            probes: ProbeResults::default(),
        };
        self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
    }

    /// Checks whether the injected corruption has been detected, and drives detection forward.
    /// Returns `false` when the run is over.
    pub(super) fn poll_corruption_detection(
        &mut self,
        until_ns: u64,
        steps: u64,
    ) -> Result<bool, Violation> {
        self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
        if self.ledger.model().has_alarm(pb::AlarmType::Corrupt) {
            self.facts.expect("corruption.found", true, String::new)?;
            return self.check_writes_rejected(until_ns);
        }
        let is_late = self.now_ns > until_ns;
        let failed_start = self
            .machines
            .values()
            .any(|machine| machine.failed_initial_check);
        if let Some(missing) = self.pending_activity() {
            // A member that fails its initial corruption check counts as detected, and the
            // remaining members are then not required to make progress.
            self.facts
                .expect("converge.live", !is_late || failed_start, || missing)?;
            return Ok(!is_late);
        }
        // Wait for the full check to find the mismatch before the compaction can remove it. The
        // hashes of earlier compactions may have been compared before the corruption, and are never
        // compared again.
        if steps == COMPACTION_STEP && !failed_start {
            let difference = self.full_check_mismatch();
            if self.await_corrupt_alarm(is_late, difference)? {
                return Ok(true);
            }
        }
        if steps < DETECTION_STEPS {
            self.run_detection_step(steps)?;
            return Ok(true);
        }
        if failed_start {
            self.count("altered member did not start");
            return self
                .facts
                .expect("corruption.found", true, String::new)
                .map(|()| false);
        }
        let difference = self.full_check_mismatch();
        let difference = difference
            .or_else(|| self.compaction_check_mismatch())
            .or_else(|| self.missing_compaction_hash());
        let waits = self.await_corrupt_alarm(is_late, difference)?;
        if !waits {
            self.count("altered data not to be seen");
        }
        Ok(waits)
    }

    /// Returns whether to keep waiting for the CORRUPT alarm, which is the case if `difference`
    /// describes a detectable mismatch. Fails if the deadline has passed.
    fn await_corrupt_alarm(
        &mut self,
        is_late: bool,
        difference: Option<String>,
    ) -> Result<bool, Violation> {
        let Some(difference) = difference else {
            return Ok(false);
        };
        self.facts.expect("corruption.found", !is_late, || {
            format!("CORRUPT was not raised, although {difference}")
        })?;
        self.count("altered data waited for");
        Ok(true)
    }

    /// Returns the reason why the cluster is not idle yet, or `None` if it has a leader and all
    /// members have caught up.
    fn pending_activity(&self) -> Option<String> {
        if self.leader().is_none() {
            return Some("the cluster has no leader".to_owned());
        }
        let last = self.ledger.last();
        self.members().into_iter().find_map(|member| {
            let machine = &self.machines[&member];
            let applied = self.raft.position(member).applied;
            if machine.failed_initial_check {
                return None;
            }
            if machine.process.is_none() {
                return Some(format!("{} is not running", show::member(member)));
            }
            (applied != last).then(|| {
                format!(
                    "{} has applied index {applied}, but the commit index is {last}",
                    show::member(member)
                )
            })
        })
    }

    /// Runs the next step that exposes the corruption to the corruption checks.
    ///
    /// Steps 0 and 1 checkpoint and restart the corrupted members, so that the initial check covers
    /// all of their data. Steps 2 and 3 write a new revision and compact at it, which hashes all
    /// remaining rows.
    fn run_detection_step(&mut self, steps: u64) -> Result<(), Violation> {
        let Some(leader) = self.leader().filter(|it| self.can_be_probed(*it)) else {
            return Ok(());
        };
        let corrupted = self.members().into_iter();
        let corrupted = corrupted
            .filter(|it| self.corruption.is_altered(*it) && !self.machines[it].failed_initial_check)
            .filter(|_| self.options.comparisons.at_start);
        let corrupted: Vec<_> = corrupted.collect();
        if !corrupted.iter().all(|member| self.can_be_probed(*member)) {
            return Ok(());
        }
        if let Phase::DetectingCorruption { steps, .. } = &mut self.phase {
            *steps += 1;
        }
        match steps {
            0 => {
                for member in corrupted {
                    self.submit(member, PROBE, self.now_ns, Call::Checkpoint)?;
                }
            }
            1 => {
                for member in corrupted {
                    self.crash(member);
                    self.boot_later(member);
                }
            }
            2 => self.submit(leader, PROBE, self.now_ns, probe_put(self.now_ns))?,
            _ => {
                let revision = self.ledger.model().revision();
                let physical = true;
                let compaction = pb::CompactionRequest { revision, physical };
                let call = propose(|it| it.compaction = Some(compaction));
                self.submit(leader, PROBE, self.now_ns, call)?;
            }
        }
        Ok(())
    }

    /// Returns the leader's view of the store and the views of the other running members.
    fn views(&self) -> Option<(View, Vec<(MemberId, View)>)> {
        let leader = self.leader()?;
        let view = |member: MemberId| {
            let process = self.machines[&member].process.as_ref();
            process.map(|process| process.node.view())
        };
        let others = self.members().into_iter().filter(|it| *it != leader);
        let others = others.filter_map(|member| Some((member, view(member)?)));
        Some((view(leader)?, others.collect()))
    }

    /// Describes the mismatch that the periodic full corruption check must find, if that check is
    /// enabled.
    fn full_check_mismatch(&self) -> Option<String> {
        if self.options.comparisons.everything.is_zero() {
            return None;
        }
        let (own, others) = self.views()?;
        let hash = own.hash_kv(Revision(0)).ok()?;
        let differing = others.iter().find(|(_, other)| {
            // A member that has compacted away the leader's revision returns only an error, so the
            // leader cannot tell that it is ahead.
            let can_hash = other.hash_kv(hash.hash_revision).is_ok();
            let is_ahead = other.revision() > own.revision()
                || other.compact_revision() > own.compact_revision();
            can_hash && is_ahead || differs(hash, other)
        });
        differing.map(|(member, _)| {
            format!(
                "{} has different data than the leader",
                show::member(*member)
            )
        })
    }

    /// Describes the mismatch that the compaction hash check must find, if that check is enabled.
    fn compaction_check_mismatch(&self) -> Option<String> {
        self.options.comparisons.compactions?;
        let (own, others) = self.views()?;
        let hashes = own.compaction_hashes();
        let newest = hashes.iter().max_by_key(|hash| hash.hash_revision)?;
        let differing = others.iter().find(|(_, other)| differs(*newest, other));
        differing.map(|(member, _)| {
            format!(
                "{} has a different compaction hash than the leader",
                show::member(*member)
            )
        })
    }

    /// Describes the problem if no member has a hash for the probe compaction. That compaction ran
    /// on an idle cluster, so it must have produced a hash.
    fn missing_compaction_hash(&self) -> Option<String> {
        self.options.comparisons.compactions?;
        let Phase::DetectingCorruption { probes, .. } = &self.phase else {
            return None;
        };
        let (compacted, (own, others)) = (probes.compacted?, self.views()?);
        let mut views = others.iter().map(|(_, view)| view).chain([&own]);
        let has_hash = |view: &View| {
            let hashes = view.compaction_hashes();
            hashes.iter().any(|hash| hash.hash_revision == compacted)
        };
        (!views.any(has_hash)).then(|| {
            format!(
                "no member has a hash for the compaction at revision {}",
                compacted.0
            )
        })
    }

    /// Checks that, once CORRUPT is raised, every member reports the alarm, rejects writes and
    /// serves reads. Returns `false` when the run is over.
    fn check_writes_rejected(&mut self, until_ns: u64) -> Result<bool, Violation> {
        let alarms = self.ledger.model().alarms();
        let last = self.ledger.last();
        let timeout_ns = self.convergence_deadline_ns() - self.now_ns;
        let in_time = self.now_ns <= until_ns + timeout_ns;
        let mut pending = None;
        for member in self.members() {
            let Some(process) = &self.machines[&member].process else {
                continue;
            };
            if self.raft.position(member).applied == last {
                let reported = process.node.status().alarms;
                self.facts
                    .expect("corruption.refusal", *reported == alarms, || {
                        format!(
                            "{} reports the alarms {}, but the committed log gives {}",
                            show::member(member),
                            show::alarms(&reported),
                            show::alarms(&alarms)
                        )
                    })?;
            }
            let Phase::DetectingCorruption { probes, .. } = &self.phase else {
                return Ok(true);
            };
            let count = |of: &BTreeMap<_, _>| of.get(&member).copied().unwrap_or(0_u64);
            if count(&probes.rejected_writes) < 4 || count(&probes.served_reads) == 0 {
                pending = Some(member);
                if self.can_be_probed(member) {
                    self.send_rejection_probes(member)?;
                }
            }
        }
        let Some(member) = pending else {
            self.count("corrupt cluster refused everything");
            return Ok(false);
        };
        if !in_time && self.lost_quorum_to_initial_checks() {
            self.count("corrupt cluster without a quorum");
            return Ok(false);
        }
        self.facts.expect("converge.live", in_time, || {
            format!(
                "{} did not both reject writes and serve reads while CORRUPT was raised",
                show::member(member)
            )
        })?;
        Ok(true)
    }

    /// Returns whether the cluster has lost its quorum because members failed their initial
    /// corruption check.
    fn lost_quorum_to_initial_checks(&self) -> bool {
        let (off, on): (BTreeSet<_>, BTreeSet<_>) = self
            .members()
            .into_iter()
            .partition(|member| self.machines[member].process.is_none());
        let refuse = off
            .iter()
            .any(|member| self.machines[member].failed_initial_check);
        refuse && !self.has_quorum(&on)
    }

    fn send_rejection_probes(&mut self, member: MemberId) -> Result<(), Violation> {
        let key = probe_key();
        let deletion = pb::DeleteRangeRequest {
            key,
            ..pb::DeleteRangeRequest::default()
        };
        let compaction = pb::CompactionRequest {
            revision: self.ledger.model().revision(),
            physical: false,
        };
        let calls = [
            probe_put(self.now_ns),
            delete(deletion),
            propose(|it| it.compaction = Some(compaction)),
            super::workload::probe_grant(1 << 50),
            Call::Read(crate::check::state::everything()),
        ];
        for call in calls {
            self.submit(member, PROBE, self.now_ns, call)?;
        }
        Ok(())
    }

    /// Counts a member's response to a probe during the corruption detection phase.
    pub(super) fn track_corruption_probe(
        &mut self,
        member: MemberId,
        call: &Call,
        result: &Result<Response, RequestError>,
    ) {
        let Phase::DetectingCorruption { steps, probes, .. } = &mut self.phase else {
            return;
        };
        match (call, result) {
            (Call::Read(_), Ok(_)) => *probes.served_reads.entry(member).or_default() += 1,
            (Call::Propose(_), Err(RequestError::Corrupt)) => {
                *probes.rejected_writes.entry(member).or_default() += 1;
            }
            (Call::Propose(request), Ok(Response::Compact(_))) if *steps == DETECTION_STEPS => {
                let compaction = request.compaction.as_ref();
                probes.compacted = compaction.map(|it| Revision(it.revision));
            }
            // Other results prove nothing: the member may not have applied the alarm yet.
            _ => {}
        }
    }

    /// Checks that a member starts if and only if no peer with the same compact revision reported a
    /// different hash.
    pub(super) fn check_initial_hash_verdict(
        &mut self,
        member: MemberId,
        (own, peers): (MemberHash, &[PeerHash]),
        starts: bool,
    ) -> Result<(), Violation> {
        let mut responses = peers.iter().filter_map(|peer| peer.answer.as_ref().ok());
        let has_mismatch = responses.any(|other| {
            other.hash.compact_revision == own.hash.compact_revision
                && other.hash.hash != own.hash.hash
        });
        let verdict = match starts {
            true => "passed the initial corruption check",
            false => "failed the initial corruption check",
        };
        self.facts
            .expect("corruption.start", starts != has_mismatch, || {
                let peers = peers.iter().map(|peer| match &peer.answer {
                    Ok(other) => {
                        format!("{}: {}", show::member(peer.member), show::hash(other.hash))
                    }
                    Err(error) => format!("{}: {error}", show::member(peer.member)),
                });
                format!(
                    "{} {verdict} with {}, but its peers reported {}",
                    show::member(member),
                    show::hash(own.hash),
                    show::list(peers)
                )
            })?;
        self.trace
            .event(self.now_ns, &[15, member.0, u64::from(starts)], &[], || {
                line(&super::name(member), verdict, "")
            });
        Ok(())
    }
}

fn differs(hash: HashKv, other: &View) -> bool {
    let other = other.hash_kv(hash.hash_revision);
    other.is_ok_and(|other| {
        other.compact_revision == hash.compact_revision && other.hash != hash.hash
    })
}

fn replace_checkpoint(
    disk: &mut impl Disk,
    contents: &checkpoint::Contents,
    rows: Vec<Row>,
) -> Result<(), DiskError> {
    let file = disk.create(TEMP_CHECKPOINT, 0)?;
    let (mut file, _) = checkpoint::write_database(file, contents, rows.into_iter())?;
    file.sync()?;
    drop(file);
    disk.rename(TEMP_CHECKPOINT, DATABASE)?;
    disk.sync_directory(SNAP_DIRECTORY)
}

/// Returns `rows` with one live key corrupted, or `None` if there is no live key.
fn alter_rows(mut rows: Vec<Row>, alteration: Alteration, stream: &mut Stream) -> Option<Vec<Row>> {
    let mut newest = BTreeMap::new();
    for (position, row) in rows.iter().enumerate() {
        let kv = KeyValue::decode(row.key_value.clone()).ok()?;
        newest.insert(kv.key.clone(), (position, row.tombstone));
    }
    // Choose a live key, so that compaction does not remove the corruption soon.
    let live = newest.values().filter(|(_, is_deleted)| !is_deleted);
    let live: Vec<_> = live.map(|(position, _)| *position).collect();
    if live.is_empty() {
        return None;
    }
    // Of two random keys, take the one written less recently, which is less likely to be
    // overwritten soon.
    let (one, other) = (*stream.pick(&live), *stream.pick(&live));
    let position = one.min(other);
    let row = &mut rows[position];
    let mut kv = KeyValue::decode(row.key_value.clone()).ok()?;
    match alteration {
        Alteration::Value => {
            let mut value = kv.value.to_vec();
            value.push(b'!');
            kv.value = value.into();
        }
        Alteration::Revision => kv.mod_revision += 1,
        Alteration::Missing => {
            rows.remove(position);
            return Some(rows);
        }
        Alteration::Extra => {
            let mut key = kv.key.to_vec();
            key.push(b'~');
            let main = row.main;
            let kv = KeyValue {
                key: key.into(),
                create_revision: main,
                mod_revision: main,
                version: 1,
                value: kv.value,
                lease: 0,
            };
            let end = rows.partition_point(|row| row.main <= main);
            let extra = Row {
                main,
                sub: rows[end - 1].sub + 1,
                tombstone: false,
                key_value: kv.encode_to_vec().into(),
            };
            rows.insert(end, extra);
            return Some(rows);
        }
    }
    row.key_value = kv.encode_to_vec().into();
    Some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Purpose;

    fn row(main: i64, key: &'static str, tombstone: bool) -> Row {
        let kv = KeyValue {
            key: key.into(),
            mod_revision: main,
            ..KeyValue::default()
        };
        Row {
            main,
            sub: 0,
            tombstone,
            key_value: kv.encode_to_vec().into(),
        }
    }

    #[test]
    fn each_alteration_changes_one_live_row() {
        let rows = vec![
            row(2, "gone", false),
            row(3, "stays", false),
            row(4, "gone", true),
        ];
        let alter = |alteration| {
            let stream = &mut Stream::new(1, Purpose::Compare, 9);
            alter_rows(rows.clone(), alteration, stream).unwrap()
        };
        for alteration in Alteration::ALL {
            let altered = alter(alteration);
            assert_ne!(altered, rows, "{alteration:?}");
            assert!(altered.contains(&rows[0]) && altered.contains(&rows[2]));
        }
        assert_eq!(alter(Alteration::Missing).len(), 2);
        assert_eq!(alter(Alteration::Extra)[2].sub, 1);
        let stream = &mut Stream::new(1, Purpose::Compare, 9);
        let gone = vec![row(2, "gone", false), row(4, "gone", true)];
        assert!(alter_rows(gone, Alteration::Value, stream).is_none());
    }
}
