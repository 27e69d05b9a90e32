//! A rolling upgrade and rollback, which tests two versions of the server in one cluster.
//!
//! All members start on the old binary. While the run's faults are injected, each member in turn
//! switches to the new binary, and then each switches back. A switch finishes only when the member
//! and the next one pass a [probe](probe). A run therefore cannot pass unless both versions served
//! clients together, however slow the machine or severe the faults.
//!
//! After the faults heal, one version sends the other a [snapshot](snapshots). The run ends with
//! both versions running, so the final checks also compare their data.

mod probe;
mod snapshots;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_sim::engine::check::Violation;
use quorate_sim::runtime::record::notes::Note;
use quorate_sim_clients::convergence::MemberClient;
use quorate_sim_clients::recorder::{HistoryRecorder, member_client};
use quorate_testkit::retry::WAIT_TIMEOUT;
use tokio::time::{Instant, sleep};

use super::faults::FaultInjector;
use super::journal::{Journal, JournalEvent};
use super::supported::SupportedScenario;
use crate::cluster::{Cluster, State, Version};

/// The smallest cluster that keeps its quorum while one member is down.
const MEMBERS_MIN: u64 = 3;
/// How long a member may take to exit after SIGTERM before it is killed. A fault can block the
/// shutdown, so reaching this timeout is not a failure.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout of one request of a probe.
const PROBE_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The work that an upgrade run completed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeStats {
    /// The number of steps of the rolling upgrade and the rollback.
    pub switches: u64,
    /// How often an old and a new member both served writes and reads, with equal `HashKV`.
    pub mixed_probes: u64,
    /// The direction of the snapshot transfer, such as "old to new", once it has succeeded.
    pub snapshot: Option<&'static str>,
}

/// Fails with the reason if `scenario` cannot be run as an upgrade.
pub fn check_upgrade(scenario: &SupportedScenario) -> Result<(), String> {
    match scenario.options.members {
        MEMBERS_MIN.. => Ok(()),
        members => Err(format!(
            "a rolling upgrade needs at least {MEMBERS_MIN} members, not {members}"
        )),
    }
}

/// The operator who switches the members between the two binaries.
pub(super) struct Upgrade {
    cluster: Rc<RefCell<Cluster>>,
    journal: Rc<Journal>,
    recorder: Arc<HistoryRecorder>,
    pub(super) stats: UpgradeStats,
}

/// One restart of a member on the other binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Switch {
    index: usize,
    to: Version,
    /// Whether the member gets SIGTERM instead of SIGKILL. After SIGTERM, the other version loads
    /// the member's final checkpoint. After SIGKILL, the other version replays the WAL.
    is_graceful: bool,
}

impl Upgrade {
    pub(super) fn new(
        cluster: Rc<RefCell<Cluster>>,
        journal: Rc<Journal>,
        recorder: Arc<HistoryRecorder>,
    ) -> Self {
        Self {
            cluster,
            journal,
            recorder,
            stats: UpgradeStats::default(),
        }
    }

    /// Upgrades every member and then rolls each back, while `faults` injects its plan.
    pub(super) async fn roll(
        &mut self,
        seed: u64,
        faults: &mut FaultInjector,
    ) -> Result<(), Violation> {
        let switches = plan_switches(seed, self.cluster.borrow().len());
        // The pauses add up to the plan's duration, so the whole plan runs at least once.
        let pause = faults.duration() / switches.len() as u32;
        // The faults may block a switch until the plan ends.
        let timeout = faults.duration() + WAIT_TIMEOUT;
        for switch in switches {
            let pausing = async {
                sleep(pause).await;
                Ok(())
            };
            faults.inject_during(pausing).await?;
            faults.inject_during(self.switch(switch, timeout)).await?;
        }
        assert!(
            self.stats.mixed_probes > 0,
            "the versions never ran together"
        );
        Ok(())
    }

    async fn switch(&mut self, switch: Switch, timeout: Duration) -> Result<(), Violation> {
        if switch.is_graceful {
            self.terminate(switch.index).await;
        }
        // A member that a fault keeps down gets the other binary when that fault restarts it.
        let was_running = self.cluster.borrow().state(switch.index) != State::Down;
        self.stop(switch.index);
        self.install(switch.index, switch.to);
        if was_running {
            self.start(switch.index)?;
        }
        self.probe(switch.index, timeout).await?;
        self.stats.switches += 1;
        Ok(())
    }

    /// Probes the members on machine `index` and on the next one, which is the next to switch.
    async fn probe(&mut self, index: usize, timeout: Duration) -> Result<(), Violation> {
        let (members, is_mixed) = {
            let cluster = self.cluster.borrow();
            let next = (index + 1) % cluster.len();
            let connect = |index: usize| MemberClient {
                name: format!(
                    "{} ({} binary)",
                    cluster[index].name,
                    cluster.version(index)
                ),
                client: member_client(&cluster[index].client_url, PROBE_CALL_TIMEOUT),
            };
            let is_mixed = cluster.version(index) != cluster.version(next);
            ([index, next].map(connect), is_mixed)
        };
        probe::run(&self.recorder, &members, Instant::now() + timeout).await?;
        self.stats.mixed_probes += u64::from(is_mixed);
        Ok(())
    }

    /// Sends SIGTERM to a member, and waits until it exits or [`STOP_TIMEOUT`] passes.
    async fn terminate(&self, index: usize) {
        self.cluster.borrow_mut().terminate(index);
        self.record(index, Note::ReceivesSigterm);
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline && !self.cluster.borrow_mut().has_stopped(index) {
            sleep(STOP_POLL_INTERVAL).await;
        }
    }

    fn stop(&self, index: usize) {
        if self.cluster.borrow().state(index) != State::Down {
            self.cluster.borrow_mut().kill_member(index);
            self.record(index, Note::Crashes);
        }
    }

    fn install(&self, index: usize, version: Version) {
        self.cluster.borrow_mut().set_version(index, version);
        let note = match version {
            Version::Old => Note::SwitchesToOldBinary,
            Version::New => Note::SwitchesToNewBinary,
        };
        self.record(index, note);
    }

    fn start(&self, index: usize) -> Result<(), Violation> {
        let started = self.cluster.borrow_mut().restart(index);
        started.map_err(|error| Violation::new("converge.live", error))?;
        self.record(index, Note::Restarts);
        Ok(())
    }

    fn record(&self, index: usize, note: Note) {
        let event = JournalEvent::Lifecycle(note);
        self.journal
            .record(Some(&self.cluster.borrow()[index].name), event);
    }
}

/// Lists the switches of the upgrade and then those of the rollback. The seed chooses the first
/// member. Every member is stopped once with SIGTERM and once with SIGKILL.
fn plan_switches(seed: u64, members: usize) -> Vec<Switch> {
    let first = (seed % members as u64) as usize;
    let switches_to = |to| {
        (0..members).map(move |position| Switch {
            index: (first + position) % members,
            to,
            is_graceful: position.is_multiple_of(2) == (to == Version::New),
        })
    };
    switches_to(Version::New)
        .chain(switches_to(Version::Old))
        .collect()
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::Scenario;

    use super::*;
    use crate::world::supported::resolve_scenario;

    #[test]
    fn upgrade_needs_a_quorum_while_one_member_is_down() {
        let check = |members| {
            let text = format!(
                "format = 1\nname = \"u\"\n[cluster]\nmembers = {members}\n[[load]]\nkind = \"put\""
            );
            let scenario = Scenario::parse("u.toml", &text).unwrap();
            check_upgrade(&resolve_scenario(&scenario, 0).unwrap()).is_ok()
        };
        assert_eq!([1, 2, 3, 5].map(check), [false, false, true, true]);
    }

    #[test]
    fn every_member_is_upgraded_before_the_rollback_and_gets_both_signals() {
        for (seed, members) in [(0, 3), (1, 3), (7, 4), (u64::MAX, 5)] {
            let switches = plan_switches(seed, members);
            let (upgrade, rollback) = switches.split_at(members);
            for index in 0..members {
                let find =
                    |switches: &[Switch]| *switches.iter().find(|it| it.index == index).unwrap();
                let (up, down) = (find(upgrade), find(rollback));
                assert_eq!((up.to, down.to), (Version::New, Version::Old));
                assert_ne!(up.is_graceful, down.is_graceful);
            }
        }
    }
}
