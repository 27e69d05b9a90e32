//! The two ends of a snapshot transfer. The receiver stores the file durably, next to its own
//! checkpoint, and only then passes the Raft message to its node.

use bytes::Bytes;
use quorate_core::files::checkpoint::SnapshotFileWriter;
use quorate_core::machine::node::RecoverError;
use quorate_core::machine::replica;
use quorate_core::primitives::disk::DiskError;
use quorate_core::primitives::types::{Index, MemberId};
use quorate_core::protocol::interface::Input;
use quorate_core::state::apply::v2_data::V2Policy;
use quorate_proto::raftpb::Message;

use super::Machine;
use crate::runtime::disk::SimDisk;

/// The size of the chunks in which a snapshot arrives.
const CHUNK_BYTES: usize = 4096;

/// The reason why a snapshot did not reach the node.
#[derive(Debug)]
pub(crate) enum ReceiveError {
    /// A disk operation failed.
    NotStored,
    /// The stored file cannot be loaded.
    Invalid(RecoverError),
}

impl<S, E> Machine<S, E> {
    /// Returns the checkpoint file to send with `message`, and completes the message. Fails if the
    /// file is unreadable or damaged, and the host must then fail the transfer.
    pub(crate) fn open_snapshot(&mut self, message: &mut Message) -> Result<Bytes, String> {
        if let Err(damage) = replica::verify_checkpoint(&mut self.disk) {
            let error = damage.to_string();
            if let Some(process) = &mut self.process {
                process.damage_search.found.push(damage);
            }
            return Err(error);
        }
        replica::snapshot_to_send(&mut self.disk, message).map_err(|error| error.to_string())
    }

    /// Stores and loads a snapshot, and returns its applied index and the input for the node.
    pub(crate) fn receive_snapshot(
        &mut self,
        from: MemberId,
        message: Message,
        file: &[u8],
    ) -> Result<(Index, Input), ReceiveError> {
        let v2_store = message.snapshot.as_ref().and_then(|it| it.data.as_deref());
        V2Policy::Refuse
            .check_snapshot(v2_store.unwrap_or_default())
            .map_err(|error| ReceiveError::Invalid(error.into()))?;
        let stored = self
            .store(&message, file)
            .and_then(SnapshotFileWriter::finish);
        let stored = stored.map_err(|_| ReceiveError::NotStored)?;
        let lease = self.process().lease;
        let loaded = replica::load_received_snapshot(&mut self.disk, stored, lease);
        let mut snapshot = loaded.map_err(ReceiveError::Invalid)?;
        // The server only logs the result. The node repeats the call and handles an error.
        let _ = snapshot.reconcile(&message);
        let index = snapshot.index();
        let received = Input::SnapshotReceived {
            from,
            message,
            snapshot,
        };
        Ok((index, received))
    }

    /// Receives a prefix of a snapshot whose connection then breaks.
    pub(crate) fn receive_partial_snapshot(&mut self, message: &Message, file: &[u8]) {
        let length = self.choices.between(0, file.len() as u64) as usize;
        if let Ok(writer) = self.store(message, &file[..length]) {
            // If this fails, the next start removes the file.
            let _ = writer.abandon();
        }
    }

    fn store(
        &mut self,
        message: &Message,
        bytes: &[u8],
    ) -> Result<SnapshotFileWriter<SimDisk>, DiskError> {
        self.snapshots_received += 1;
        let index = Index(message.snapshot.as_ref().map_or(0, |it| it.metadata.index));
        let disk = self.disk.clone();
        let mut writer = SnapshotFileWriter::begin(disk, index, self.snapshots_received)?;
        match bytes
            .chunks(CHUNK_BYTES)
            .try_for_each(|it| writer.write(it))
        {
            Ok(()) => Ok(writer),
            Err(error) => writer.abandon().and(Err(error)),
        }
    }
}
