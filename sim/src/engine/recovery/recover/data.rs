//! Checks the data that a recovery reads from a member's disk, and the cluster that it creates.

use quorate_core::files::checkpoint::{self, DATABASE, MemberRecord, SharedJob};
use quorate_core::files::wal::Metadata;
use quorate_core::machine::replica::{self, Opened};
use quorate_core::maintenance::offline::{OfflineError, RestorePlan, Survivor};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::protocol::interface::Config;
use quorate_core::state::member::{cluster_id, member_id};

use super::Recovery;
use crate::engine::check::outcome::{Checked, OrViolation, violation};
use crate::engine::check::restored::{History, expect_equal};
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::clients::workload::call::{probe_key, put_key};
use crate::engine::members::snapshots::stream_snapshot;
use crate::engine::recovery::offline::{Original, approve, empty_disk, read_directory};
use crate::engine::recovery::solo::{Progress, Solo};
use crate::engine::world::machine::Machine;
use crate::runtime::disk::SimDisk;

impl Recovery<'_> {
    /// Reads a member's durable data as recovery does, and checks that the result includes the
    /// member's whole log. Also returns the history of that log. Returns `None` if the member has
    /// not finished bootstrapping or joining, was removed, or has altered data.
    pub(super) fn read_survivor(
        &mut self,
        member: MemberId,
    ) -> Checked<Option<(Survivor, History)>> {
        let (machine, name) = (&self.machines[&member], show::member(member));
        if self.checks.corruption.is_altered(member) {
            return Ok(None);
        }
        let (disk, log, lease) = (
            machine.disk.durable_copy(),
            self.setup.wal_options(),
            self.setup.lease_config(),
        );
        let was_added = self.setup.initial_members.iter().all(|it| it.id != member);
        let survivor = match read_directory(disk.clone(), &log, lease) {
            Ok(survivor) if survivor.own().id == member => survivor,
            Ok(_) | Err(OfflineError::NoMember) => return Ok(None),
            Err(OfflineError::NotAMember(_)) if was_added || self.checks.is_removed(member) => {
                return Ok(None);
            }
            Err(error) => {
                let evidence =
                    format!("recovery cannot read the data directory of {name}: {error}");
                return violation("recover.works", evidence);
            }
        };
        let loaded = disk
            .read_file(DATABASE)
            .and_then(|it| checkpoint::load(it).ok());
        let installed = loaded.map_or(0, |it| it.contents.consistent_index.0);
        let Ok(Opened::Ready(found)) = replica::open(disk, log) else {
            unreachable!("recovery has opened the directory");
        };
        let (log, summary, ledger) = (&found.log, survivor.summary(), &self.checks.ledger);
        if !self
            .setup
            .is_bootstrapped_at(summary.committed.0.min(ledger.last()))
        {
            return Ok(None);
        }
        let mut history = History::new(lease.ttl_min);
        // A crash during a snapshot install leaves the checkpoint ahead of the WAL.
        let base = log.snapshot_index.0.max(installed);
        let entries = &log.entries[log.entries.partition_point(|it| it.index <= base)..];
        history.follow(ledger, base);
        entries.iter().for_each(|it| history.append(it.clone()));
        let last = history.last_index();
        let base_term = ledger.get(base).map_or(0, |it| it.entry.term);
        let last_term = entries.last().map_or(base_term, |it| it.term);
        // A member must be listed until its removal is known to be committed.
        let known = self.checks.raft.history.at(summary.committed.0);
        let is_listed = |id: &&MemberId| {
            summary.members.iter().any(|it| it.id == **id) || self.checks.is_removed(**id)
        };
        let omitted = known
            .voters
            .union(&known.learners)
            .find(|it| !is_listed(it));
        let found = (
            summary.last.0,
            summary.last_term.0,
            summary.revision.0,
            omitted,
        );
        let what = format!("(index, term, revision, omitted member) that recovery read on {name}");
        let compared = expect_equal(
            &what,
            &found,
            &(last, last_term, history.revision(last), None),
        );
        let is_committed = ledger
            .get(last)
            .is_some_and(|it| it.entry.term == last_term);
        self.checks
            .expect(Symptom::WrongRecoveredRevision, compared.is_ok(), || {
                compared.unwrap_err()
            })?;
        if is_committed {
            let snapshot = stream_snapshot(&SharedJob::new(survivor.checkpoint()));
            let (snapshot, _) = snapshot.or_violation("recover.works")?;
            self.checks
                .check_snapshot_contents(member, last, snapshot)?;
        }
        Ok(Some((survivor, history)))
    }

    /// Writes the new cluster's data directory, and runs the other offline tools on that state.
    pub(super) fn rebuild(&mut self, survivor: Survivor, history: &History) -> Checked {
        history
            .check_replay(self.setup.lease_config())
            .or_violation("recover.tools")?;
        let original = Original::new(history, survivor.checkpoint())?;
        let record = |id, peer_urls| MemberRecord {
            id,
            peer_urls,
            ..MemberRecord::default()
        };
        let member = member_id(&survivor.own().peer_urls, "recovered", None);
        let own = Metadata {
            member,
            cluster: cluster_id(&[member]),
        };
        let is_new = !self.machines.contains_key(&member) && own.cluster != self.setup.cluster;
        self.checks.expect("recover.apart", is_new, || {
            format!("the recovered cluster reuses an ID from the old cluster ({own:x?})")
        })?;
        let revision = survivor.summary().revision;
        let bumped = Revision(revision.0 + self.stream.between(1, 1_000_000) as i64);
        let mut plan = RestorePlan {
            members: vec![record(member, survivor.own().peer_urls.clone())],
            own,
            log: self.setup.wal_options(),
            bumped: (!self.stream.chance(400_000)).then_some(bumped),
        };
        let disk = empty_disk(&mut self.stream);
        let restored = survivor.restore(disk.clone(), &plan, &mut approve());
        restored.or_violation("recover.works")?;
        let disk = original.check_directory(&disk, &plan)?;
        let written = self.write_alone(own, disk, plan.bumped.unwrap_or(revision));
        self.checks
            .expect(Symptom::FailedFirstWrite, written.is_ok(), || {
                format!(
                    "the first write to the recovered cluster failed: {}",
                    written.unwrap_err()
                )
            })?;
        // A plan may list its members in any order.
        let others = (1..=self.stream.below(3)).rev();
        plan.members
            .extend(others.map(|id| record(MemberId(id), vec![format!("http://new{id}:2380")])));
        original.check_inspection()?;
        original.check_restore(&plan, &mut self.stream)?;
        self.checks.expect("recover.tools", true, String::new)
    }

    /// Starts the recovered member, which is at `revision`, and writes a key.
    fn write_alone(&self, own: Metadata, disk: SimDisk, revision: Revision) -> Progress<()> {
        let mut machine =
            Machine::with_options(own.member, self.setup.seed, 1, &self.setup.options);
        machine.disk = disk;
        let config = Config {
            cluster: own.cluster,
            ..self.setup.node_config(own.member, &machine, 1)
        };
        let startup = machine.open(config, &[])?;
        let mut solo = Solo::new(machine);
        solo.start(startup)?;
        match solo.propose(|it| it.put = Some(put_key(probe_key(), "", 0)))? {
            Ok(_) => Ok(expect_equal(
                "revision",
                &solo.node().view().revision().0,
                &(revision.0 + 1),
            )?),
            // The old cluster's alarms carry over.
            Err(RequestError::NoSpace | RequestError::Corrupt) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
