//! Injects bit rot into the file-backed values of a running member.
//!
//! A member serves large values from memory-mapped files, so it sees corruption in those files
//! without restarting.
//!
//! ```text
//!   a bit flips in a file-backed value ─┬─► value is read: the member exits and names the file
//!                                       └─► never read: the member restarts when faults heal
//! ```
//!
//! The checkers treat this member like any other, so serving a corrupted value fails the run.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_core::checkpoint::DATABASE;
use quorate_core::types::MemberId;

use super::{Event, World};
use crate::check::Violation;

/// The text that follows the file name in the panic message for a corrupted file-backed value.
const CORRUPTION_MESSAGE: &str = "has changed on the disk";

/// The path prefixes of the files that can back a value.
const BACKING_FILES: [&str; 2] = [DATABASE, "member/wal"];

impl World {
    /// Corrupts one of the member's values that is backed by the file at `path`. Only one member is
    /// affected at a time, because a panic does not identify its member.
    pub(super) fn corrupt_file_backed_value(
        &mut self,
        number: usize,
        member: MemberId,
        path: &str,
    ) {
        let Some(process) = &self.machines[&member].process else {
            return;
        };
        let view = process.node.view();
        if self
            .member_with_bit_rot()
            .is_some_and(|other| other != member)
        {
            return;
        }
        let stream = self.fault_stream(number);
        if view.corrupt_file_backed_value(path, |count| stream.below(count as u64) as usize) {
            self.rotted_process = Some((member, self.machines[&member].incarnation));
            self.count("borrowed value rotted");
        }
    }

    /// Returns the member whose current process may hold a corrupted file-backed value.
    pub(super) fn member_with_bit_rot(&self) -> Option<MemberId> {
        let (member, incarnation) = self.rotted_process?;
        (self.machines[&member].incarnation == incarnation).then_some(member)
    }

    /// Handles `event`, and treats a panic about a corrupted file-backed value as an exit of
    /// `member`. Other panics propagate.
    pub(super) fn handle_with_bit_rot(
        &mut self,
        member: MemberId,
        event: Event,
    ) -> Result<bool, Violation> {
        if matches!(event, Event::Heal) {
            self.crash(member);
            return self.handle(event);
        }
        let panic = match catch_unwind(AssertUnwindSafe(|| self.handle(event))) {
            Ok(handled) => return handled,
            Err(panic) => panic,
        };
        let names_a_file = |message: &&String| {
            message.contains(CORRUPTION_MESSAGE)
                && BACKING_FILES.iter().any(|file| message.starts_with(file))
        };
        let Some(message) = panic.downcast_ref::<String>().filter(names_a_file) else {
            resume_unwind(panic);
        };
        self.count("borrowed value refused");
        self.exit_on_corruption(member, message);
        Ok(true)
    }
}
