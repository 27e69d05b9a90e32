//! Checks that a member takes the steps that `limits.md` lists for a shortage, and only then.
//!
//! The other checks of space and memory accept a member that does nothing, because a simulated
//! process is never killed for its memory.

use quorate_core::machine::node::space::{Shortage, SpaceStatus};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::MemoryPressure;

use super::{Checked, Facts, show};

/// Checks the `status` of a member that has handled a report of this memory `pressure`.
pub(crate) fn check_memory(
    facts: &mut Facts,
    member: MemberId,
    pressure: MemoryPressure,
    status: SpaceStatus,
) -> Checked {
    let is_short = status.shortage == Some(Shortage::Memory);
    let (holds, problem) = match pressure {
        MemoryPressure::None | MemoryPressure::Releasable => (!is_short, "reports a shortage"),
        MemoryPressure::Critical => (
            status.allowance_bytes == 0 || is_short && status.rejects_writes,
            "neither delays nor rejects writes",
        ),
        MemoryPressure::Exhausted => (is_short && status.rejects_writes, "accepts writes"),
    };
    facts.check("space.reaction", holds, || {
        let member = show::member(member);
        format!("{member} {problem}, although its memory pressure is {pressure:?}")
    })
}

/// Checks a member whose volume has room for all that it may need.
pub(crate) fn check_ample_space(
    facts: &mut Facts,
    member: MemberId,
    preallocates: bool,
) -> Checked {
    facts.check("space.reaction", preallocates, || {
        let member = show::member(member);
        format!("{member} preallocates no WAL segment, although its volume has room")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::check::fixtures::A;

    #[test]
    fn each_level_of_memory_pressure_needs_its_reaction() {
        use MemoryPressure::{Critical, Exhausted, Releasable};
        let delays = SpaceStatus::default();
        let accepts = SpaceStatus {
            allowance_bytes: 1,
            ..delays
        };
        let rejects = SpaceStatus {
            shortage: Some(Shortage::Memory),
            rejects_writes: true,
            ..accepts
        };
        let verdicts = |pressure| {
            [accepts, delays, rejects]
                .map(|status| check_memory(&mut Facts::new(), A, pressure, status).is_ok())
        };
        assert_eq!(verdicts(Releasable), [true, true, false]);
        assert_eq!(verdicts(Critical), [false, true, true]);
        assert_eq!(verdicts(Exhausted), [false, false, true]);
    }
}
