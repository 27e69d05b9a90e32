//! The clusters and the object store of one run, on a common clock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::Poll;

use super::audit;
use super::journal::Journal;
use super::side_cluster::SideCluster;
use super::site::{Schedule, Site};
use super::store::Store;
use crate::engine::check::hooks::Checkers;
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::world::machine::{Machine, Machines};
use crate::engine::world::setup::Setup;
use crate::runtime::random::{Purpose, Stream};

/// The interval at which the writers run.
pub(super) const TICK_MS: u64 = 50;

/// Holds the state while the engine runs. A script takes the state out for each of its steps.
pub(super) type Slot = Cell<Option<Backups>>;

pub(super) struct Backups {
    pub(super) now_ms: u64,
    /// Every cluster that has existed. The first one is the engine's cluster.
    pub(super) sites: Vec<Site>,
    /// The machines of every site but the first.
    pub(super) clones: Vec<SideCluster>,
    pub(super) store: Rc<RefCell<Store>>,
    pub(super) journal: Journal,
    /// Chooses the restore points to check, and the timing of a script.
    pub(super) random: Stream,
    /// The largest error that any wall clock has had.
    pub(super) skew_max_ms: u64,
    /// Whether a member has crashed, stalled or lost its leadership. Only such a fault can leave a
    /// write without a precise timestamp.
    pub(super) has_disturbed_members: bool,
    slot: Weak<Slot>,
    /// The timelines for which any writer has started to write a head.
    timelines: BTreeSet<String>,
}

impl Backups {
    pub(super) fn new(setup: &Setup, schedule: Schedule, slot: Weak<Slot>) -> Self {
        let store = Store::new(Stream::new(setup.seed, Purpose::Backup, 2));
        let random = Stream::new(setup.seed, Purpose::Backup, 3);
        let mut site = Site::new(Rc::new(setup.clone()), 0, schedule);
        site.is_production = true;
        for member in &setup.initial_members {
            site.member(member.id);
        }
        Self {
            sites: vec![site],
            ..Self::empty(Rc::new(RefCell::new(store)), random, slot)
        }
    }

    fn empty(store: Rc<RefCell<Store>>, random: Stream, slot: Weak<Slot>) -> Self {
        Self {
            now_ms: 0,
            sites: Vec::new(),
            clones: Vec::new(),
            store,
            journal: Journal::default(),
            random,
            skew_max_ms: 0,
            has_disturbed_members: false,
            slot,
            timelines: BTreeSet::new(),
        }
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
        self.journal.log(event);
    }

    /// Lets the engine run for `ms`. The engine owns the state in the meantime.
    pub(super) async fn run(&mut self, ms: u64) {
        let slot = self.slot.upgrade().expect("the engine is running");
        for _ in 0..ms / TICK_MS {
            let empty = Self::empty(Rc::clone(&self.store), self.random.clone(), Weak::new());
            slot.set(Some(std::mem::replace(self, empty)));
            let mut poll = Poll::Pending;
            poll_fn(|_| std::mem::replace(&mut poll, Poll::Ready(()))).await;
            *self = slot.take().expect("the engine returns the state");
        }
    }

    /// Runs the clones, the writers and the store up to `now_ms`.
    pub(super) fn tick(
        &mut self,
        now_ms: u64,
        machines: &mut Machines,
        checks: &Checkers,
    ) -> Checked {
        self.now_ms = now_ms;
        for (clone, site) in self.clones.iter_mut().zip(&mut self.sites[1..]) {
            if site.is_alive {
                clone.advance(site, now_ms)?;
            }
        }
        // The run's members outlive their writers if a clone takes over.
        if !self.sites[0].is_alive {
            machines.drop_unclaimed_snapshots();
        }
        let store = Rc::clone(&self.store);
        self.each_member(machines, |site, machine| {
            site.observe(machine, now_ms, &store)
        });
        self.follow_engine(checks);
        store.borrow_mut().advance(now_ms, &mut self.journal);
        loop {
            self.each_member(machines, |site, machine| site.run_writer(machine, now_ms));
            self.check_fencing()?;
            if !store.borrow_mut().advance(now_ms, &mut self.journal) {
                break;
            }
        }
        for (host, change) in std::mem::take(&mut store.borrow_mut().changes) {
            audit::check(&self.sites, host, &change, self.skew_max_ms)?;
            self.journal.pass("backup.content");
            self.journal.pass("backup.timestamps");
        }
        for site in &mut self.sites {
            site.collect_reports(now_ms, &mut self.journal);
        }
        Ok(())
    }

    fn each_member(
        &mut self,
        machines: &mut Machines,
        mut visit: impl FnMut(&mut Site, &mut Machine),
    ) {
        let sites = self.sites.iter_mut().enumerate();
        for (number, site) in sites.filter(|(_, it)| it.is_alive) {
            match number.checked_sub(1) {
                Some(clone) => self.clones[clone].machines().for_each(|it| visit(site, it)),
                None => {
                    for id in Vec::from_iter(machines.keys().copied()) {
                        visit(site, &mut machines[&id]);
                    }
                }
            }
        }
    }

    /// Notes the entries and the faults of the engine's cluster.
    fn follow_engine(&mut self, checks: &Checkers) {
        let site = &mut self.sites[0];
        site.history
            .follow(&checks.ledger, site.history.index_at(self.now_ms));
        let terms = site.elected_at_ms.len();
        let has_served = site
            .leader_process()
            .is_none_or(|it| it.driver.confirmed_at_ms > 0);
        self.has_disturbed_members |=
            terms > 1 || terms == 1 && has_served && site.healthy_leader(self.now_ms).is_err();
        for member in &mut site.members {
            self.skew_max_ms = self.skew_max_ms.max(member.clock_skew_ms.unsigned_abs());
            member
                .disk
                .take_if(|_| checks.corruption.is_altered(member.id));
        }
    }

    /// Checks that a leader starts a timeline only if it still led after it had read the backup.
    /// Otherwise, it may have mistaken its successor's backup for that of another cluster.
    fn check_fencing(&mut self) -> Checked {
        for site in &mut self.sites {
            for member in 0..site.members.len() {
                let host = site.host(member);
                let Some(process) = &mut site.members[member].process else {
                    continue;
                };
                let driver = &mut process.driver;
                for head in driver.heads_written.drain(..) {
                    self.journal.pass("backup.timeline");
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
                        return violation("backup.timeline", evidence);
                    }
                }
            }
        }
        Ok(())
    }
}
