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

/// The text that follows the file name in the panic message for a corrupted file-backed value.
const CORRUPTION_MESSAGE: &str = "has changed on the disk";
/// The path prefixes of the files from which a member may read values instead of holding them in
/// memory.
const BACKING_FILES: [&str; 2] = [DATABASE, "member/wal"];

impl Faults {
    /// Flips a bit in one value that the target of fault `number` reads from the file at `path`.
    /// Returns whether a value was corrupted. Reading the value later panics, and the panic does
    /// not identify the member, so only one member at a time may have such a value.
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

    /// Returns the member whose current process may hold a corrupted file-backed value.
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
