//! Injects bit rot into the file-backed values of a running member.
//!
//! A member serves large values from memory-mapped files, so it sees corruption in those files
//! without restarting. If it reads a corrupted value, it must exit with a message that names the
//! file. If it never reads the value, the simulator restarts it when the faults end.
//!
//! The checkers treat this member like any other, so serving a corrupted value fails the run.

use std::any::Any;

use quorate_core::checkpoint::DATABASE;
use quorate_core::types::MemberId;

use super::state::Faults;
use crate::world::machine::Machines;

/// Part of the message with which a member panics when it reads a corrupted value from a file. The
/// message starts with the file's name.
const CORRUPTION_MESSAGE: &str = "has changed on the disk";
/// The path prefixes of the files from which a member may read values instead of holding them in
/// memory.
const BACKING_FILES: [&str; 2] = [DATABASE, "member/wal"];

impl Faults {
    /// Flips a bit in one stored value that a member reads from the file at `path`. The member is
    /// the target of the fault with index `number`. Returns whether a value was corrupted.
    ///
    /// A later read of the value panics, and the panic does not identify the member. To keep the
    /// member identifiable, only one member at a time is allowed to hold a corrupted value.
    pub(super) fn corrupt_file_backed_value(
        &mut self,
        number: usize,
        machines: &Machines,
        path: &str,
    ) -> bool {
        let member = self.states[number].member();
        let is_free = self.member_with_bit_rot(machines).unwrap_or(member) == member;
        let machine = &machines[&member];
        let Some(process) = machine.process.as_ref().filter(|_| is_free) else {
            return false;
        };
        let stream = &mut self.states[number].stream;
        let choose = |count| stream.below(count as u64) as usize;
        let has_rotted = process.node.view().corrupt_file_backed_value(path, choose);
        if has_rotted {
            self.rotted_process = Some((member, machine.incarnation));
        }
        has_rotted
    }

    /// Returns the member, if any, that is at risk of reading a value that an injected bit flip
    /// corrupted on disk. Returns `None` once the process that was running at the time of the bit
    /// flip has exited.
    pub(crate) fn member_with_bit_rot(&self, machines: &Machines) -> Option<MemberId> {
        let (member, incarnation) = self.rotted_process?;
        (machines[&member].incarnation == incarnation).then_some(member)
    }
}

/// Returns the message of a panic, if the panic reports a corrupted file-backed value.
pub(super) fn corruption_message(panic: &(dyn Any + Send)) -> Option<&String> {
    let message = panic.downcast_ref::<String>()?;
    let names_a_file = BACKING_FILES.iter().any(|file| message.starts_with(file));
    (names_a_file && message.contains(CORRUPTION_MESSAGE)).then_some(message)
}
