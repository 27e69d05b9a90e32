//! Injects bit rot into a file from which a running member reads its values.
//!
//! A member serves large values from memory-mapped files, so it sees corruption in those files
//! without restarting. A member that reads a corrupted value must exit with a message that names
//! the file and the remedy. A member that never reads the value is restarted by the simulator when
//! the faults end.
//!
//! The checkers treat the affected member like any other, so serving a corrupted value fails the
//! run.

use std::any::Any;

use quorate_core::checkpoint::DATABASE;
use quorate_core::repair::is_damage_report;
use quorate_core::types::MemberId;

use super::state::Faults;
use crate::world::machine::Machines;

/// The path prefixes of the files from which a member may read values instead of holding them in
/// memory.
const BACKING_FILES: [&str; 2] = [DATABASE, "member/wal"];

impl Faults {
    /// Simulates bit rot on the member that the fault at index `number` targets. Flips a bit in one
    /// value that this member stores in the file at `path`. Returns whether a value was corrupted.
    ///
    /// Reading the value later panics, but the panic does not say which member failed. So that the
    /// simulator can tell, it lets only one member at a time hold a corrupted value.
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

    /// Returns the member whose running process could read a value that an injected bit flip has
    /// corrupted on disk. Returns `None` if no bit was flipped, or if the affected process has
    /// since exited.
    pub(crate) fn member_with_bit_rot(&self, machines: &Machines) -> Option<MemberId> {
        let (member, incarnation) = self.rotted_process?;
        (machines[&member].incarnation == incarnation).then_some(member)
    }
}

/// Returns the message of `panic` if the panic reports that a value stored in a file is corrupt.
/// Returns `None` for any other panic.
pub(super) fn corruption_message(panic: &(dyn Any + Send)) -> Option<&String> {
    let message = panic.downcast_ref::<String>()?;
    let names_a_file = BACKING_FILES.iter().any(|file| message.starts_with(file));
    (names_a_file && is_damage_report(message)).then_some(message)
}
