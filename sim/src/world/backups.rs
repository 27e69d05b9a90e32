//! Simulates slow backup downloads that run concurrently with the workload.
//!
//! The node responds to a backup request with a pinned view of its store, and the server encodes
//! the snapshot while sending it. The simulator encodes it at the end of the download. Despite any
//! writes and compactions in between, the snapshot must match the committed log at its index. If
//! the process exits first, the client receives nothing.

use bytes::Bytes;
use quorate_core::checkpoint::{CheckpointError, SharedJob};
use quorate_core::replica::{Copied, Work};
use quorate_core::types::{Index, MemberId, Revision};

use super::{ProcessEvent, World};
use crate::check::{Violation, durability, show};

/// The typical time that a client takes to download a backup.
const DOWNLOAD_NS: u64 = 100_000_000;
/// The maximum number of WAL bytes copied per request.
const COPY_BYTES: u64 = 4_096;

impl World {
    /// Starts a client's backup download and schedules its completion.
    pub(super) fn begin_backup(&mut self, member: MemberId, job: SharedJob) {
        self.count("backup begun");
        let download_ns = self.backup_stream.with_tail(DOWNLOAD_NS);
        let event = ProcessEvent::Backup(job, self.compact_revision(member));
        self.schedule_in_process(self.now_ns + download_ns, member, event);
    }

    /// Completes a backup download and verifies the snapshot's size and contents.
    pub(super) fn end_backup(
        &mut self,
        member: MemberId,
        job: &SharedJob,
        compacted: Revision,
    ) -> Result<(), Violation> {
        let index = job.index().0;
        let (snapshot, bytes) = match stream_snapshot(job) {
            Ok(sent) => sent,
            Err(CheckpointError::Superseded) => {
                // The member installed a snapshot from the leader, which aborts the backup.
                self.count("backup ended by a snapshot");
                return Ok(());
            }
            Err(error) => {
                let detail = format!(
                    "a backup from {} failed before it was complete, at index {index}: {error}",
                    show::member(member)
                );
                return Err(Violation::new("snapshot.content", detail));
            }
        };
        let sent = snapshot.len() as u64;
        self.facts.expect("snapshot.content", sent == bytes, || {
            format!(
                "a backup from {} has the wrong size at index {index}: {sent} bytes were sent, \
                 but {bytes} were announced",
                show::member(member)
            )
        })?;
        self.count("backup taken");
        // Like the server, also copy the WAL entries that follow the snapshot.
        let copy = Work::Copy {
            first: job.index().next(),
            last: Index(u64::MAX),
            bytes_max: COPY_BYTES,
        };
        self.queue_wal_work(member, copy);
        if self.compact_revision(member) > compacted {
            self.count("compacted under a backup");
        }
        self.trace_member_event("backup", member, index);
        if index < self.options.members {
            return Ok(()); // The member has not applied the initial membership yet.
        }
        self.check_snapshot_contents(member, index, snapshot)
    }

    /// Checks that the WAL writer made `requested` copies, and that each copy matches the member's
    /// Raft log.
    pub(super) fn check_wal_copies(
        &mut self,
        member: MemberId,
        requested: usize,
        copies: &[Copied],
    ) -> Result<(), Violation> {
        self.facts
            .expect("durable.copied", copies.len() == requested, || {
                format!(
                    "{} made {} copies of its WAL, but {requested} were requested",
                    show::member(member),
                    copies.len()
                )
            })?;
        let shadow = self.raft.shadow(member);
        let mut copies = copies.iter();
        copies.try_for_each(|it| durability::check_copy(&mut self.facts, member, it, shadow))
    }

    fn compact_revision(&self, member: MemberId) -> Revision {
        let process = self.machines[&member].process.as_ref();
        let node = &process.expect("the member is running").node;
        node.view().compact_revision()
    }
}

/// Encodes the job's snapshot. Returns its bytes and the size that the job announced in advance.
pub(super) fn stream_snapshot(job: &SharedJob) -> Result<(Bytes, u64), CheckpointError> {
    let outline = job.stream_header()?;
    let mut snapshot = Vec::new();
    job.stream(&outline, |bytes| {
        snapshot.extend_from_slice(bytes);
        Ok(())
    })?;
    Ok((snapshot.into(), outline.bytes))
}
