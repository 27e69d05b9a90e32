//! Rot under a member that runs: after a start it serves long values from its mapped files, and sees what changes there.
//!
//! ```text
//!   a sector rots ─► a borrowed value has another bit ─┬─► it is read: the member ends, and names the file
//!                                                      └─► it is not: the member is stopped when everything heals
//! ```
//!
//! The oracles judge such a member as any other, so that a wrong answer is a failure.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_core::checkpoint::DATABASE;
use quorate_core::types::MemberId;

use super::{Event, World};
use crate::check::Violation;

/// What a member says after the name of the file.
const CORRUPTION_MESSAGE: &str = "has changed on the disk";

/// What it may name.
const BACKING_FILES: [&str; 2] = [DATABASE, "member/wal"];

impl World {
    /// Shows a member that this file has rotted. One member at a time: a panic does not tell whose it is.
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

    /// The member whose process may hold such a value.
    pub(super) fn member_with_bit_rot(&self) -> Option<MemberId> {
        let (member, incarnation) = self.rotted_process?;
        (self.machines[&member].incarnation == incarnation).then_some(member)
    }

    /// An event that may be the end of that member.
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
