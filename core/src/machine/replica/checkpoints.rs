//! The slow disk operations for writing a checkpoint and for sending or receiving a snapshot. The
//! server and the simulator run these operations outside the WAL thread.

use bytes::Bytes;
use quorate_proto::raftpb::Message;

use crate::files::checkpoint::{self, CheckpointDone, CheckpointError, Job};
use crate::machine::node::{ReceivedSnapshot, RecoverError};
use crate::primitives::disk::{Content, Disk, DiskError, DiskErrorKind};
use crate::primitives::repair::{FileDamage, ValueCopy, ValueId};
use crate::primitives::types::{Index, Term};
use crate::protocol::interface::Input;
use crate::store::lease;

/// Writes a checkpoint. Returns the result, and an [`Input::Checkpointed`] that the caller must
/// pass to the node. After a success, the node records the checkpoint and purges the WAL. A failure
/// is not fatal: the WAL is still complete, and the node retries later.
pub fn run_checkpoint<D: Disk>(
    disk: &mut D,
    job: Job,
) -> (Result<CheckpointDone, CheckpointError>, Input) {
    run_repairing_checkpoint(disk, job, |_| Vec::new())
}

/// Like [`run_checkpoint`], but calls `fetch` for copies of the damaged values that it meets, a few
/// at a time. `fetch` returns the responses of any members, in any order.
pub fn run_repairing_checkpoint<D: Disk>(
    disk: &mut D,
    job: Job,
    fetch: impl FnMut(&[ValueId]) -> Vec<ValueCopy>,
) -> (Result<CheckpointDone, CheckpointError>, Input) {
    let (index, rows) = (job.index(), job.repaired_rows(fetch));
    // Trying anyway would fill the volume, and stall the WAL.
    let written = match job.is_displaced(disk) {
        true => Err(CheckpointError::Superseded),
        false => checkpoint::write_checkpoint(disk, job.contents(), rows),
    };
    let done = written.is_ok();
    (written, Input::Checkpointed { index, done })
}

/// Verifies the checkpoint. Call this before sending it as a snapshot: an etcd follower would
/// install a damaged file, and a Quorate follower would reject it only after the whole transfer.
pub fn verify_checkpoint<D: Disk>(disk: &mut D) -> Result<(), FileDamage> {
    let mut file = match disk.map(checkpoint::DATABASE) {
        Ok(file) => file,
        Err(error) if error.kind == DiskErrorKind::NotFound => {
            return Err(checkpoint::unreadable(&error));
        }
        // The file may be intact. The caller gets the same error when it opens the snapshot.
        Err(_) => return Ok(()),
    };
    checkpoint::verify_checksum(file.bytes().clone(), |bytes| file.on_read(bytes))
        .map_err(checkpoint::file_damage)
}

/// Opens the checkpoint file to send with `message`, a Raft snapshot message. Also adds the cluster
/// membership to `message`. Returns the file's bytes, which stay valid even if a later checkpoint
/// replaces the file.
pub fn snapshot_to_send<D: Disk>(disk: &mut D, message: &mut Message) -> Result<Bytes, DiskError> {
    let snapshot = message.snapshot.get_or_insert_default();
    let (index, term) = (snapshot.metadata.index, snapshot.metadata.term);
    let (snapshot_file, membership) = checkpoint::open_snapshot(disk, Index(index), Term(term))?;
    snapshot.data = Some(membership);
    Ok(snapshot_file)
}

/// Loads a received snapshot file, and deletes it if it is invalid.
pub fn load_received_snapshot<D: Disk>(
    disk: &mut D,
    (path, content): (String, Content),
    lease: lease::Config,
) -> Result<Box<ReceivedSnapshot>, RecoverError> {
    match ReceivedSnapshot::load(path.clone(), content, lease) {
        Ok(snapshot_file) => Ok(Box::new(snapshot_file)),
        Err(error) => {
            // Ignore an error here, because the next startup tries again to delete the file.
            let _ = checkpoint::remove_received(disk, &path);
            Err(error)
        }
    }
}
