//! The clusters and the object store of one run, on a common clock.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::audit;
use super::site::{MEMBERS, Schedule, Site};
use super::store::Store;
use crate::disaster::component::WRITER;
use crate::disaster::journal::{Checked, Journal, violation};
use crate::random::{Purpose, Stream};

/// The interval at which the writers run. The clusters have their own, finer event queues.
pub(super) const TICK_MS: u64 = 50;

pub(super) struct World {
    pub(super) now_ms: u64,
    /// Every cluster that has existed. The first one is the original production cluster.
    pub(super) sites: Vec<Site>,
    pub(super) store: Rc<RefCell<Store>>,
    pub(super) journal: Journal,
    /// Chooses the restore points to check, and the timing of a script.
    pub(super) random: Stream,
    /// The largest error that any wall clock has had.
    pub(super) skew_max_ms: u64,
    /// Whether a member has crashed, stalled or lost its leadership. Only such a fault can leave a
    /// write without a precise timestamp.
    pub(super) has_disturbed_members: bool,
    seed: u64,
    /// The timelines for which any writer has started to write a head.
    timelines: BTreeSet<String>,
}

impl World {
    pub(super) fn new(seed: u64, is_verbose: bool) -> Self {
        let store = Store::new(Stream::new(seed, Purpose::Backup, 0));
        Self {
            now_ms: 0,
            sites: Vec::new(),
            store: Rc::new(RefCell::new(store)),
            journal: Journal::new(is_verbose),
            random: Stream::new(seed, Purpose::Audit, 0),
            skew_max_ms: 0,
            has_disturbed_members: false,
            seed,
            timelines: BTreeSet::new(),
        }
    }

    /// Adds an empty cluster, which starts at the next tick.
    pub(super) fn add_site(&mut self, schedule: Schedule) -> &mut Site {
        let number = self.sites.len();
        self.sites.push(Site::new(self.seed, number, schedule));
        &mut self.sites[number]
    }

    /// Returns the number of the current production cluster.
    pub(super) fn production(&self) -> usize {
        let number = self.sites.iter().rposition(|it| it.is_production);
        number.expect("the first site is a production cluster")
    }

    /// Returns whether one cluster with correct clocks has had a lossless store to itself.
    pub(super) fn is_target_undisturbed(&self) -> bool {
        self.sites.len() == 1 && self.skew_max_ms == 0 && self.store.borrow().tampered.is_empty()
    }

    pub(super) fn log(&mut self, event: String) {
        self.journal.log(self.now_ms, event);
    }

    pub(super) fn run(&mut self, ms: u64) -> Checked {
        (0..ms / TICK_MS).try_for_each(|_| self.tick())
    }

    pub(super) fn tick(&mut self) -> Checked {
        self.now_ms += TICK_MS;
        let now_ms = self.now_ms;
        for site in self.sites.iter_mut().filter(|it| it.is_alive) {
            site.advance(Duration::from_millis(TICK_MS), now_ms, &self.store)?;
        }
        self.store.borrow_mut().advance(now_ms, &mut self.journal);
        loop {
            self.sites.iter_mut().for_each(|it| it.run_writers(now_ms));
            self.check_fencing()?;
            if !self.store.borrow_mut().advance(now_ms, &mut self.journal) {
                break;
            }
        }
        let changes = std::mem::take(&mut self.store.borrow_mut().changes);
        for (host, change) in changes {
            audit::check(&self.sites, host, &change, self.skew_max_ms)?;
        }
        for site in &mut self.sites {
            site.collect_reports(now_ms, &mut self.journal);
        }
        Ok(())
    }

    /// Checks that a leader starts a timeline only if it still led after it had read the backup.
    /// Otherwise, it may have mistaken its successor's backup for that of another cluster.
    fn check_fencing(&mut self) -> Checked {
        for site in &mut self.sites {
            for member in 0..MEMBERS {
                let host = site.host(member);
                let Some(process) = &mut site.members[member].process else {
                    continue;
                };
                let driver = &mut process.driver;
                for head in driver.heads_written.drain(..) {
                    let (timeline, _) = head.rsplit_once('.').unwrap_or_default();
                    let term = driver.observed.leader_term.unwrap_or(0);
                    if self.timelines.insert(timeline.to_owned())
                        && let Some((later, at_ms)) = site.elected_at_ms.range(term + 1..).next()
                        && *at_ms <= driver.read_at_ms
                    {
                        let evidence = format!(
                            "{host} started a timeline with {head} as leader of term {term}, but \
                             term {later} had a leader at {at_ms} ms, before {host} read the \
                             backup at {} ms",
                            driver.read_at_ms
                        );
                        return violation("Split brain", WRITER, evidence);
                    }
                }
            }
        }
        Ok(())
    }
}
