//! Backups: clients that take an image of all data, slowly, while everything goes on.
//!
//! The node answers with rows that are pinned, and the image is made of them while it is sent. Here that is when the
//! client has the last of it: whatever was written and compacted meanwhile, it must be what the log makes up to its
//! index. Where the process ends before, the client has nothing.

use bytes::Bytes;
use quorate_core::checkpoint::{CheckpointError, SharedJob};
use quorate_core::replica::{Copied, Work};
use quorate_core::types::{Index, MemberId, Revision};

use super::{ProcessEvent, World};
use crate::check::{Violation, durability, show};

/// How long a client takes, about.
const DOWNLOAD_NS: u64 = 100_000_000;
/// How much log is copied at a time.
const COPY_BYTES: u64 = 4_096;

impl World {
    /// A member sends an image to the client that asked for a backup.
    pub(super) fn begin_backup(&mut self, member: MemberId, job: SharedJob) {
        self.count("backup begun");
        let download_ns = self.backup_stream.with_tail(DOWNLOAD_NS);
        let event = ProcessEvent::Backup(job, self.compact_revision(member));
        self.schedule_in_process(self.now_ns + download_ns, member, event);
    }

    /// The client has all of it.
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
                // The member has another store now, which came from its leader; the client is told so.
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
        // As in the server, the log from there on is copied as well.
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
            return Ok(()); // It is being founded, or knows nothing yet.
        }
        self.check_snapshot_contents(member, index, snapshot)
    }

    /// The log's writer has copied what it was asked for: so many times.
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
        let node = &process.expect("a running member").node;
        node.view().compact_revision()
    }
}

/// The image as it is sent, and how many bytes its outline says that it has.
pub(super) fn stream_snapshot(job: &SharedJob) -> Result<(Bytes, u64), CheckpointError> {
    let outline = job.stream_header()?;
    let mut snapshot = Vec::new();
    job.stream(&outline, |bytes| {
        snapshot.extend_from_slice(bytes);
        Ok(())
    })?;
    Ok((snapshot.into(), outline.bytes))
}
