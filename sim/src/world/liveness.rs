//! The conditions that a cluster must meet after the faults end.

use super::World;
use super::convergence::Phase;
use crate::check::show;

/// The leader must stay the same for this many election timeouts.
const STABLE_ELECTIONS: u64 = 2;

impl World {
    /// Describes the first condition that is not met yet, if any.
    pub(super) fn unmet_condition(&self) -> Option<String> {
        let Phase::Converging {
            healed: core,
            served: answered,
            leader,
            lease,
            is_partial: is_core,
            ..
        } = &self.phase
        else {
            return None;
        };
        if !self.replacements_done() {
            return Some("a member replacement has not finished".to_owned());
        }
        if self.has_no_space() {
            return Some("the NOSPACE alarm is still raised".to_owned());
        }
        if let Some(member) = self.owes_alarm() {
            return Some(format!(
                "{} exceeded its quota but has not raised NOSPACE",
                show::member(member)
            ));
        }
        if self.awaits_corruption_check {
            return Some("no leader has run the full corruption check".to_owned());
        }
        let last = self.ledger.last();
        for member in core {
            let Some(process) = &self.machines[member].process else {
                return Some(format!("{} is not running", show::member(*member)));
            };
            let (writes, reads) = answered.get(member).copied().unwrap_or_default();
            if writes == 0 || reads == 0 {
                return Some(format!(
                    "{} is not serving both writes and reads ({writes} writes and {reads} reads \
                     served)",
                    show::member(*member)
                ));
            }
            if !self.has_delivered_watch_event(*member) {
                return Some(format!(
                    "{} has not delivered any watch event",
                    show::member(*member)
                ));
            }
            let position = self.raft.position(*member);
            if position.applied != last {
                return Some(format!(
                    "{} has not caught up with commit index {last} ({position})",
                    show::member(*member)
                ));
            }
            if let Some((ticket, open)) = process.pending.first_key_value() {
                return Some(format!(
                    "{} has not responded to request {:x} ({})",
                    show::member(*member),
                    ticket.0,
                    open.call
                ));
            }
        }
        match self.leases.has_ended(*lease) {
            None => return Some(format!("lease {lease} has not been granted")),
            Some(false) if *is_core => return Some(format!("lease {lease} has not expired")),
            _ => {}
        }
        let members = self.members();
        let missed = (0..).zip(&self.watchers).find_map(|(number, watcher)| {
            let watched_member = watcher.member(number, &members);
            let is_relevant = watched_member.is_none_or(|member| core.contains(&member));
            watcher
                .unmet_condition(&self.ledger)
                .filter(|_| is_relevant)
        });
        let stable_ns = STABLE_ELECTIONS * self.options.election().as_nanos() as u64;
        missed.or_else(|| match leader {
            (None, _) => Some("the cluster has no leader".to_owned()),
            (Some(_), since_ns) if self.now_ns < since_ns + stable_ns => {
                Some("the leader keeps changing".to_owned())
            }
            _ => None,
        })
    }
}
