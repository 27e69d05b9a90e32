//! The images of a member, for threads beside that of the log: writing one takes long, and so does reading one that another
//! member has sent.

use bytes::Bytes;
use quorate_proto::raftpb::Message;

use crate::boundary::Input;
use crate::checkpoint::{self, CheckpointDone, CheckpointError, Job};
use crate::disk::{Content, Disk, DiskError};
use crate::lease;
use crate::node::{ReceivedSnapshot, RecoverError};
use crate::types::{Index, Term};

/// Writes a checkpoint, and returns the answer for the node with it. The node then has the checkpoint recorded in the log,
/// and the log purged. After a failure the log still holds everything: the member goes on, and tries again later.
pub fn write_checkpoint<D: Disk>(
    disk: &mut D,
    job: Job,
) -> (Result<CheckpointDone, CheckpointError>, Input) {
    let (index, written) = (job.index(), job.write(disk));
    let done = written.is_ok();
    (written, Input::Checkpointed { index, done })
}

/// Opens the image that is sent with a snapshot's message, and adds the membership to the message. A later checkpoint
/// replaces the file's name, not its content.
pub fn snapshot_to_send<D: Disk>(disk: &mut D, message: &mut Message) -> Result<Bytes, DiskError> {
    let snapshot = message.snapshot.get_or_insert_default();
    let (index, term) = (snapshot.metadata.index, snapshot.metadata.term);
    let (snapshot_file, membership) = checkpoint::open_snapshot(disk, Index(index), Term(term))?;
    snapshot.data = Some(membership);
    Ok(snapshot_file)
}

/// Reads an image that has arrived, and removes it if it cannot be read.
pub fn load_received_snapshot<D: Disk>(
    disk: &mut D,
    (path, content): (String, Content),
    lease: lease::Config,
) -> Result<Box<ReceivedSnapshot>, RecoverError> {
    match ReceivedSnapshot::load(path.clone(), content, lease) {
        Ok(snapshot_file) => Ok(Box::new(snapshot_file)),
        Err(error) => {
            // What cannot be removed now is removed at the next start.
            let _ = checkpoint::remove_received(disk, &path);
            Err(error)
        }
    }
}
