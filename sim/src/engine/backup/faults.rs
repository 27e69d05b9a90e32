//! The faults of the object store, the writers and the clones.

use quorate_core::primitives::types::MemberId;

use super::clones;
use super::site::Command;
use super::state::Backups;
use super::writes::{put, sample_write};
use crate::case::plan::Action;
use crate::engine::check::outcome::Checked;
use crate::runtime::random::Stream;

/// The time that the server allows for the final upload.
pub(super) const SHUTDOWN_TIMEOUT_MS: u64 = 3_000;
const SITES_MAX: usize = 4;
/// A drill's retention period is short, so that it soon deletes whatever it takes for its own.
const DRILL_RETENTION_MS: u64 = 1_000;

impl Backups {
    /// Injects a fault that lasts until `until_ms`. Returns `false` if it does not apply.
    pub(super) fn inject(
        &mut self,
        action: &Action,
        (member, until_ms): (MemberId, u64),
        stream: &mut Stream,
    ) -> Checked<bool> {
        let member = self.sites[0].member(member);
        match *action {
            Action::RestoreBackup { takeover } => {
                let mut schedule = self.sites[0].schedule;
                if takeover == 0 {
                    schedule.retention_ms = DRILL_RETENTION_MS;
                }
                self.start_clone(takeover, |it| clones::restore(it, schedule))
            }
            Action::CopyCluster { forced, takeover } => {
                let source = self.pick_clone(stream).filter(|_| stream.chance(400_000));
                let (source, member) = source.unwrap_or((0, member));
                let only = (forced == 1).then_some(member);
                self.start_clone(takeover, |it| {
                    Ok(it.sites[source].is_alive && clones::copy(it, source, only).is_some())
                })
            }
            Action::CloneFault => Ok(self.disturb_clone(until_ms, stream).is_some()),
            _ => Ok(self.inject_into_uploads(action, (0, member), until_ms, stream)),
        }
    }

    fn inject_into_uploads(
        &mut self,
        action: &Action,
        (site, member): (usize, usize),
        until_ms: u64,
        stream: &mut Stream,
    ) -> bool {
        let (site, store) = (&mut self.sites[site], &mut *self.store.borrow_mut());
        let paths = store.paths("");
        match action {
            Action::FinalUpload => site.shut_down(member, self.now_ms + SHUTDOWN_TIMEOUT_MS),
            Action::BackupGap => site.truncate_wal(member),
            Action::FlakyStore => store.flaky_until_ms = until_ms,
            Action::StoreOutage => store.outage_until_ms = until_ms,
            Action::StalledUploads => {
                _ = store.stalled_until_ms.insert(site.host(member), until_ms)
            }
            Action::StalledListings => store.listings_stalled_until_ms = until_ms,
            _ if paths.is_empty() => return false,
            Action::LostObject => store.lose(stream.pick(&paths).as_str()),
            Action::DamagedObject => store.damage(stream.pick(&paths).as_str()),
            Action::EmptiedStore => paths.iter().for_each(|path| store.lose(path)),
            other => unreachable!("{other:?} is not a backup fault"),
        }
        true
    }

    fn start_clone(
        &mut self,
        takeover: u64,
        start: impl FnOnce(&mut Self) -> Checked<bool>,
    ) -> Checked<bool> {
        let (production, clone) = (self.production(), self.sites.len());
        if clone == SITES_MAX || !start(self)? {
            return Ok(false);
        }
        self.log(format!("c{} starts", clone + 1));
        // A copy of a drill keeps the drill's retention period, so it cannot become production.
        if takeover == 1 && self.sites[clone].schedule.retention_ms != DRILL_RETENTION_MS {
            self.sites[production].destroy();
            self.sites[clone].is_production = true;
            self.log(format!("c{} replaces c{}", clone + 1, production + 1));
        }
        Ok(true)
    }

    /// Returns a running clone and one of its members, which is usually the leader.
    fn pick_clone(&self, stream: &mut Stream) -> Option<(usize, usize)> {
        let alive: Vec<_> = (1..self.sites.len())
            .filter(|it| self.sites[*it].is_alive)
            .collect();
        let number = (!alive.is_empty()).then(|| *stream.pick(&alive))?;
        let site = &self.sites[number];
        let any = stream.below(site.members.len() as u64) as usize;
        let leader = site.leader().filter(|_| stream.below(3) != 0);
        Some((number, leader.unwrap_or(any)))
    }

    fn disturb_clone(&mut self, until_ms: u64, stream: &mut Stream) -> Option<()> {
        let (number, member) = self.pick_clone(stream)?;
        let site = &mut self.sites[number];
        let host = site.host(member);
        let name = *stream.pick(&[
            "pause",
            "partition",
            "power loss",
            "transfer",
            "clock jump",
            "destruction",
            "upload fault",
        ]);
        match name {
            "pause" => site.pause(member, until_ms),
            "partition" => site.isolate(member, until_ms),
            "power loss" => site.crash(member, until_ms),
            "transfer" => site.command(0, member, Command::TransferLeadership(None)),
            "clock jump" => {
                let skew_ms = stream.between(0, 2 * self.skew_max_ms) as i64;
                site.members[member].clock_skew_ms = skew_ms - self.skew_max_ms as i64;
            }
            "destruction" if site.is_production => return None,
            "destruction" => site.destroy(),
            _ => {
                let action = stream.pick(&[
                    Action::FinalUpload,
                    Action::BackupGap,
                    Action::StalledUploads,
                ]);
                self.inject_into_uploads(action, (number, member), until_ms, stream);
            }
        }
        self.log(format!("{name} on {host}"));
        Some(())
    }

    /// Writes to the clones. Also writes while a snapshot is taken, so that it falls in the middle
    /// of a segment, as in a busy cluster.
    pub(super) fn write(&mut self) {
        for (number, site) in self.sites.iter_mut().enumerate() {
            let is_racing = site
                .leader_process()
                .is_some_and(|it| it.driver.is_taking_snapshot());
            // An idle leader and a busy one take different paths through the writer.
            let ppm = [250_000, 25_000, 0][(number + (self.now_ms / 15_000) as usize) % 3];
            if is_racing && self.random.chance(ppm) {
                site.propose(put("snapshot", self.now_ms.to_string().into(), 0));
            } else if number > 0 && self.random.chance(ppm) {
                site.propose(sample_write(&mut self.random, site.revision()));
            }
        }
    }

    /// Ends all faults, and does what the alerts and `backup verify` tell an operator to do.
    pub(super) fn heal(&mut self) {
        let production = self.production();
        for (number, site) in self.sites.iter_mut().enumerate() {
            site.commands.iter_mut().for_each(|it| it.0 = 0);
            site.members.iter_mut().for_each(|it| it.clock_skew_ms = 0);
            if number != production {
                site.destroy();
            }
        }
        let store = &mut *self.store.borrow_mut();
        store.flaky_until_ms = 0;
        store.outage_until_ms = 0;
        store.stalled_until_ms.clear();
        store.listings_stalled_until_ms = 0;
        store.objects.retain(|_, object| !object.is_damaged);
    }
}
