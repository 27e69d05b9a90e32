//! The liveness property: after the faults have ended, the cluster repairs itself if a quorum of
//! the voters has its data. Every member is then a voter, serves requests, has the same KV hash, and
//! uses no damaged checkpoint or closed WAL segment.

use quorate_core::checkpoint::{self, DATABASE};
use quorate_core::repair::ValueCopy;
use quorate_core::types::{MemberId, Revision};
use quorate_core::wal::{self, WalError};

use super::members::hash;
use super::safety::has_quorum;
use super::site::Site;
use super::{Event, MILLISECOND_NS, SECOND_NS, World};
use crate::disaster::component::{REJOIN, REPAIR};
use crate::disaster::journal::{Checked, violation};

const POLL_NS: u64 = 200 * MILLISECOND_NS;
/// The time limit for recovery. It allows for the delays between repeated rejoins of one member.
const DEADLINE_NS: u64 = 120 * SECOND_NS;
/// A cluster without a quorum is observed for this long, which lets its joiners give up.
const OBSERVATION_NS: u64 = 12 * SECOND_NS;

pub(super) struct Recovery {
    /// When the faults ended or a node last started. Only later requests prove a recovery.
    pub(super) last_start_ns: u64,
    /// When a recovery last seemed possible.
    last_possible_ns: u64,
}

impl World {
    pub(super) fn heal(&mut self) {
        self.log("all faults end".to_owned());
        self.recovery = Some(Recovery {
            last_start_ns: self.now_ns,
            last_possible_ns: self.now_ns,
        });
        self.network.make_reliable();
        let held = self.network.heal(self.now_ns);
        self.schedule_deliveries(held);
        for site in &mut self.sites {
            site.lacks_protocol = false;
            site.machine.settings.disk.stall_ppm = 0;
            site.machine.disk.heal();
        }
        self.schedule(POLL_NS, Event::CheckRecovery);
    }

    pub(super) fn check_recovery(&mut self) -> Checked {
        let Some((component, missing)) = self.unmet_condition() else {
            self.finish("outcome: recovered");
            return Ok(());
        };
        let obstacle = self.permanent_obstacle();
        let recovery = self.recovery.as_mut().expect("the faults have ended");
        match obstacle {
            None => recovery.last_possible_ns = self.now_ns,
            Some(name) if self.now_ns > recovery.last_possible_ns + OBSERVATION_NS => {
                self.finish(name);
            }
            Some(_) => {}
        }
        if obstacle.is_none() && self.now_ns > self.setup.faults_end_ns + DEADLINE_NS {
            let evidence = format!("a quorum has its data, but {missing}");
            return violation("No recovery", component, evidence);
        }
        self.schedule(POLL_NS, Event::CheckRecovery);
        Ok(())
    }

    /// Returns what keeps the cluster from being healthy, and the code that should fix it. Sends
    /// requests if only their responses are missing, or if the cluster must reject them.
    fn unmet_condition(&mut self) -> Option<(&'static str, String)> {
        let any = self.random.below(self.setup.members.len() as u64) as usize;
        if !self.is_formed() {
            let is_write = self.random.chance(200_000);
            self.send_request(any, is_write);
            let waiting = self.sites.iter().filter(|it| it.machine.joiner.is_some());
            let waiting: Vec<_> = waiting.map(|it| format!("{it}: {}", it.obstacle)).collect();
            return Some((REJOIN, format!("not all members are voters: {waiting:?}")));
        }
        let since_ns = self.recovery.as_ref()?.last_start_ns;
        let has_written = self.clients.last_write_ns >= since_ns;
        if !has_written || self.clients.last_read_ns <= self.clients.last_write_ns {
            self.send_request(any, !has_written);
            return Some((REJOIN, "requests fail".to_owned()));
        }
        if let Some(site) = (self.sites.iter()).find(|it| it.is_retired && !it.has_given_up) {
            return Some((REJOIN, format!("{site} was removed and does not exit")));
        }
        let wanted = || self.sites.iter().filter(|it| it.is_wanted());
        let nodes = || wanted().filter_map(Site::node);
        let hashes: Vec<_> = nodes().map(|it| hash(&it.view(), Revision(0))).collect();
        let has_alarm = nodes().any(|it| !it.status().alarms.is_empty());
        if has_alarm || hashes.iter().any(|it| it.is_err() || *it != hashes[0]) {
            return Some((
                REJOIN,
                format!("an alarm is active or hashes differ: {hashes:?}"),
            ));
        }
        let damage: Vec<_> = wanted()
            .filter_map(|it| Some((it, find_damage(it)?)))
            .collect();
        let mut is_latent = false;
        for (site, path) in damage {
            if site.files_in_use().last() != Some(&path) {
                return Some((REPAIR, format!("{site} still uses the damaged file {path}")));
            }
            is_latent = true;
        }
        if is_latent {
            self.journal
                .count("limit: damage stays in the active WAL segment");
        }
        None
    }

    /// Returns whether a member waits for a value that is damaged wherever it has been applied.
    fn is_a_value_lost(&self) -> bool {
        let running = || {
            self.sites
                .iter()
                .filter_map(|it| it.machine.process.as_ref())
        };
        let waiting = running().filter(|it| it.awaits_values());
        let mut wanted = waiting.filter_map(|it| it.damage_search.last_wanted);
        wanted.any(|id| running().all(|it| it.node.view().copy_value(id) == ValueCopy::Unavailable))
    }

    /// Returns the reason why the cluster cannot be expected to recover, if there is one.
    fn permanent_obstacle(&self) -> Option<&'static str> {
        let safety = &self.safety;
        let is_undamaged = safety.lost.is_empty() && !safety.has_lost_files;
        let is_intact = |id: MemberId| {
            let owner = self.sites.iter().find(|it| it.data.owner == Some(id));
            // Once data has been lost, a voter that has not started may have to be replaced too.
            owner.map_or(is_undamaged, |it| !it.data.is_altered && !it.is_retired)
        };
        // Raft uses a configuration once it is applied, and a member learns that from the leader.
        let (previous, changed_at) = &safety.previous;
        let mut nodes = self.sites.iter().filter_map(Site::node);
        let is_previous_in_use = nodes.any(|it| it.applied() < *changed_at);
        if safety.has_alteration_spread() {
            Some("limit: a snapshot spread altered data")
        } else if !has_quorum(&safety.members, is_intact) {
            Some("outcome: stopped without a quorum")
        } else if is_previous_in_use && !has_quorum(previous, is_intact) {
            Some("limit: the quorum was lost during a conf change")
        } else if self.is_a_value_lost() {
            Some("outcome: no member has an intact copy of a value")
        } else {
            None
        }
    }
}

/// Returns the path of the site's first damaged file. This does not depend on the scrubber, and
/// ignores changes to bytes that nothing reads.
fn find_damage(site: &Site) -> Option<String> {
    let disk = Some(&site.machine.disk).filter(|it| it.is_corrupted() || site.data.is_tampered)?;
    let disk = disk.copy_after_power_loss();
    if (disk.read_file(DATABASE)).is_some_and(|file| checkpoint::load(file).is_err()) {
        return Some(DATABASE.to_owned());
    }
    match wal::recover(disk, site.machine.wal_options()) {
        Err(WalError::Damaged(damage)) => Some(damage.path),
        _ => None,
    }
}
