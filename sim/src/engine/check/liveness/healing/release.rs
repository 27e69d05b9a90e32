//! The leak check: once the cluster has converged, every member must release its resources.
//!
//! Background work, such as a lease expiration, takes resources at any time. A resource therefore
//! counts as leaked only if the member holds it at every poll until the deadline.

use std::collections::BTreeSet;

use quorate_core::primitives::types::MemberId;

use super::state::{Healing, Phase};
use crate::engine::check::outcome::Checked;
use crate::engine::check::{exemptions, show};
use crate::engine::world::Context;

/// The resources that were held at every poll so far.
pub(super) type Held = BTreeSet<(MemberId, &'static str)>;

impl Healing {
    /// Polls the members' resources. `earlier` is `None` for the first poll.
    pub(super) fn await_release(
        &mut self,
        cx: &mut Context,
        is_final: bool,
        earlier: Option<Held>,
    ) -> Checked<bool> {
        let mut held = Held::new();
        for member in cx.machines.members() {
            held.extend(
                cx.machines[&member]
                    .unreleased()
                    .into_iter()
                    .map(|it| (member, it)),
            );
        }
        held.retain(|it| earlier.as_ref().is_none_or(|earlier| earlier.contains(it)));
        let Some(&(member, resource)) = held.first() else {
            cx.checks.pass("converge.released");
            self.finish_round(cx, is_final);
            return Ok(true);
        };
        // A slow client outlasts the workload, and its response can need values in a replaced file.
        if cx.machines.process(member).slow_read_ns >= cx.now_ns {
            cx.checks.coverage.mark(exemptions::OPEN_RESPONSE);
            self.reset_deadline(cx);
        }
        let leak = format!(
            "{} still has {resource}, long after the cluster converged",
            show::member(member)
        );
        self.check_deadline(cx, "converge.released".into(), leak)?;
        self.phase = Phase::Releasing { is_final, held };
        self.schedule_poll();
        Ok(true)
    }
}
