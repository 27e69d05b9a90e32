//! The steps and assertions from which scripts are built. Site 0 is the production cluster.

use bytes::Bytes;
use quorate_backup::RestorePoint;
use quorate_backup::writer::{Notice, Writer};

use crate::engine::backup::restore::{Listing, RestoreResult};
use crate::engine::backup::site::{Command, Schedule};
use crate::engine::backup::state::{Backups, TICK_MS};
use crate::engine::backup::writes::put;
use crate::engine::check::outcome::{Checked, OrViolation, violation};
use crate::engine::check::symptoms::Symptom;

pub(super) const MEMBERS: usize = 3;
/// Fifteen election timeouts, which allows for several split votes.
pub(super) const ELECTION_TIMEOUT_MS: u64 = 30_000;
/// The documented limit on the lag of a backup whose target keeps up.
const LAG_MAX_MS: u64 = 10_000;

impl Schedule {
    pub(super) fn keeping(retention_ms: u64) -> Self {
        Self {
            // Without retention, no periodic snapshot should repair the backup by accident.
            snapshot_interval_ms: if retention_ms == u64::MAX {
                3_600_000
            } else {
                20_000
            },
            retention_ms,
        }
    }
}

impl Backups {
    /// Writes a unique value to each of `sites` once per second.
    pub(super) async fn write_for(&mut self, sites: &[usize], seconds: u64) {
        for _ in 0..seconds {
            for site in sites {
                let value = Bytes::from(format!("{:016x}", self.random.next_u64()));
                self.sites[*site].propose(put("key", value, 0));
            }
            self.run(1_000).await;
        }
    }

    /// Waits for a random time, to vary the phase of the writer's timers.
    pub(super) async fn idle_up_to(&mut self, ms: u64) {
        let ms = self.random.below(ms);
        self.run(ms).await
    }

    /// Waits for a leader that serves reads, and returns that member.
    pub(super) async fn await_leader(&mut self, site: usize) -> Checked<usize> {
        let is_led = |it: &Self| it.sites[site].healthy_leader(it.now_ms).is_ok();
        self.run_until(ELECTION_TIMEOUT_MS, is_led).await;
        self.sites[site].healthy_leader(self.now_ms)?;
        Ok(self.sites[site].leader().expect("the leader is healthy"))
    }

    /// Transfers the leadership of the production cluster, and returns the new leader at once.
    pub(super) async fn change_leader(&mut self) -> Checked<usize> {
        let new = (self.await_leader(0).await? + 1) % MEMBERS;
        self.elect(new).await.map(|()| new)
    }

    /// Transfers the leadership of the production cluster to `member`.
    pub(super) async fn elect(&mut self, member: usize) -> Checked {
        let id = self.sites[0].members[member].id;
        let deadline_ms = self.now_ms + ELECTION_TIMEOUT_MS;
        // A transfer can be rejected or abandoned, for example right after an election.
        while self.now_ms < deadline_ms {
            let site = &mut self.sites[0];
            let leader = site.leader().unwrap_or(member);
            site.command(0, leader, Command::TransferLeadership(Some(id)));
            if self
                .run_until(1_000, |it| it.sites[0].leader() == Some(member))
                .await
            {
                return Ok(());
            }
        }
        let evidence = format!("the leadership transfer to m{} never completes", member + 1);
        violation(Symptom::NoStableLeader, evidence)
    }

    /// Delays all requests of a member to the store until `until_ms`.
    pub(super) fn stall(&mut self, site: usize, member: usize, until_ms: u64) {
        let host = self.sites[site].host(member);
        self.log(format!("the requests of {host} are delayed"));
        (self.store.borrow_mut().stalled_until_ms).insert(host, until_ms);
    }

    /// Loses all objects whose paths contain `part`.
    pub(super) fn lose(&mut self, part: &str) {
        self.log(format!("the store loses *{part}*"));
        let store = &mut *self.store.borrow_mut();
        store.paths(part).iter().for_each(|it| store.lose(it));
    }

    /// Waits until the leader reports a complete backup, and has recorded that in its head.
    pub(super) async fn await_backup(&mut self, site: usize) -> Checked {
        self.await_leader(site).await?;
        let is_complete = |it: &Self| {
            let leader = it.sites[site].leader_process();
            leader.is_some_and(|it| it.driver.is_up_to_date())
        };
        if !self.run_until(LAG_MAX_MS, is_complete).await {
            self.sites[site].healthy_leader(self.now_ms)?;
            let evidence = format!("the backup of c{} is behind for {LAG_MAX_MS} ms", site + 1);
            return violation("backup.live", evidence);
        }
        self.run(2 * TICK_MS).await;
        Ok(())
    }

    /// Runs until `is_done` holds, for at most `timeout_ms`. Returns whether it holds.
    pub(super) async fn run_until(
        &mut self,
        timeout_ms: u64,
        is_done: impl Fn(&Self) -> bool,
    ) -> bool {
        let deadline_ms = self.now_ms + timeout_ms;
        while !is_done(self) && self.now_ms < deadline_ms {
            self.run(TICK_MS).await;
        }
        is_done(self)
    }

    /// Restores `point` without `--timeline`.
    pub(super) fn restore(&mut self, point: RestorePoint) -> Checked<RestoreResult> {
        Listing::of(self).restore(self, point, None)
    }

    /// Checks that a restore without options returns the current state of `site`.
    pub(super) fn expect_latest(&mut self, site: usize) -> Checked {
        self.expect_latest_in(site, None)
    }

    /// Checks that a restore with this `--timeline` returns the current state of `site`.
    pub(super) fn expect_latest_in(&mut self, site: usize, timeline: Option<&str>) -> Checked {
        let restored = Listing::of(self).restore(self, RestorePoint::Newest, timeline)?;
        let restored = restored.map_err(|it| it.to_string());
        let latest = restored.and_then(|it| it.expect_latest(&self.sites[site]));
        let describe = |it| format!("a restore does not return the state of c{}: {it}", site + 1);
        latest.map_err(describe).or_violation("backup.kept")
    }

    /// Checks that the result of restoring `point` satisfies `is_expected`, which `expected`
    /// describes.
    pub(super) fn expect_restore(
        &mut self,
        point: RestorePoint,
        expected: &str,
        is_expected: impl FnOnce(&RestoreResult) -> bool,
    ) -> Checked {
        let result = self.restore(point)?;
        if is_expected(&result) {
            return Ok(());
        }
        let found = match result {
            Ok(it) => {
                let (revision, site, warnings) = (it.revision(), it.site + 1, &it.state.warnings);
                format!("revision {revision} of c{site} with the warnings {warnings:?}")
            }
            Err(error) => format!("the error \"{error}\""),
        };
        let evidence = format!("the restore of {point:?} returned {found}, expected {expected}");
        violation("backup.restore", evidence)
    }

    pub(super) fn expect_timelines(&self, expected: usize) -> Checked {
        let found = Listing::of(self).timelines().len();
        if found == expected {
            return Ok(());
        }
        let evidence = format!("the backup has {found} timelines, expected {expected}");
        violation(Symptom::WrongTimelineCount, evidence)
    }

    /// Checks that a member of the production cluster has reported `event`.
    pub(super) fn expect_notice(&self, event: &str, is_it: impl Fn(&Notice) -> bool) -> Checked {
        match self.sites[0].notices.iter().any(is_it) {
            true => Ok(()),
            false => violation("backup.alarms", format!("no leader reported {event}")),
        }
    }

    /// Checks whether the leader of `site` raises `alarm`, which `is_raised` reads.
    pub(super) fn expect_alarm(
        &self,
        site: usize,
        (alarm, is_raised): (&str, fn(&Writer) -> bool),
        expected: bool,
    ) -> Checked {
        let leader = self.sites[site].healthy_leader(self.now_ms)?;
        let verb = match (is_raised(&leader.driver.writer), expected) {
            (false, true) => "does not report",
            (true, false) => "still reports",
            _ => return Ok(()),
        };
        let evidence = format!("the leader of c{} {verb} {alarm}", site + 1);
        violation("backup.alarms", evidence)
    }
}
