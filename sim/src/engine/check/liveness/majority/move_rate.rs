//! Checks that leadership does not flap: automatic moves need a cause, and pause after a successful one.

use quorate_core::decisions::availability::Availability;
use quorate_core::primitives::types::MemberId;

use super::Majority;
use crate::engine::check::client::Condition::{FullVolume, LowMemory, Paused, SlowDisk};
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::world::Context;

/// The shortest pause after a move, in election timeouts, with a margin for fast clocks.
const PAUSE_ELECTIONS: u64 = 26;

/// The latest transfer that a leader has started by itself.
#[derive(Clone, Copy)]
pub(super) struct Move {
    leader: MemberId,
    incarnation: u64,
    term: u64,
    at_ns: u64,
    /// When the leader saw that the transfer had succeeded.
    pub(super) done_ns: Option<u64>,
    /// Whether the leader has since run for long enough to count the move.
    is_counted: bool,
}

impl Majority {
    /// Checks a member's step, given its adaptive actions before and after it.
    pub(crate) fn check_move_rate(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        before: Availability,
        after: Availability,
    ) -> Checked {
        let (machine, election_ns) = (&cx.machines[&member], cx.setup.election_ns());
        let (incarnation, term) = (machine.incarnation, machine.process().node.term().0);
        let transfers = after.leader_moves > before.leader_moves;
        // A leader whose disk hangs or is full may always leave. CPU throttling can delay the WAL
        // writer for as long as a hung disk does.
        let may_leave = || {
            [SlowDisk, FullVolume, LowMemory]
                .iter()
                .any(|it| cx.holds(*it, member))
                || after.condition.is_blocked_by_disk() && cx.holds(Paused, member)
        };
        let is_limited =
            after.early_elections > before.early_elections || transfers && !may_leave();
        if let Some(episode) = self.episode.as_ref().filter(|_| transfers && is_limited) {
            let is_justified = episode.justifies_move(cx);
            cx.checks.expect("majority.stable", is_justified, || {
                let (member, fault) = (show::member(member), episode.describe());
                format!(
                    "{member} transferred leadership before any request had to fail, and {fault}"
                )
            })?;
        }
        if let Some(last) = &mut self.last_move
            && (last.leader, last.incarnation) == (member, incarnation)
        {
            let age_ns = cx.now_ns - last.at_ns;
            if term > last.term && age_ns < election_ns / 2 {
                last.done_ns.get_or_insert(cx.now_ns);
            }
            if last.is_counted && is_limited {
                cx.checks.expect("majority.stable", age_ns > PAUSE_ELECTIONS * election_ns, || {
                    let (member, time) = (show::member(member), show::time(last.at_ns));
                    format!("{member} ignored the rate limit on leadership moves, after its transfer at {time}")
                })?;
            }
            last.is_counted |= last.done_ns.is_some_and(|it| cx.now_ns > it + election_ns)
                && age_ns < 2 * election_ns
                && !cx.has_late_timers(member);
        }
        if transfers {
            self.last_move = Some(Move {
                leader: member,
                incarnation,
                term,
                at_ns: cx.now_ns,
                done_ns: None,
                is_counted: false,
            });
        }
        Ok(())
    }
}
