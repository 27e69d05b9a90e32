//! The shared scan: one pass over the history that finds the events of many watchers that are
//! behind, as a circular scan does in a database.
//!
//! The cursor only moves forward within a pass. It attaches each waiting watcher when it reaches
//! that watcher's revision, and jumps over history that no watcher needs. A watcher that joins
//! behind the cursor waits for the next pass, so new watchers can neither restart a pass nor
//! starve. The scan must never wait for a client.

use super::*;
use crate::primitives::sizes::Size;

/// The number of rows after which one step yields to other work. A step must read as much as live
/// dispatch does, or a pass might never end on a busy store.
const STEP_ROWS_MAX: Size = Size::new("scan step rows", if SMALL_SIZES { 8 } else { 16_384 });
/// The number of (row, watcher) matches after which one step yields to other work.
const STEP_MATCHES_MAX: Size =
    Size::new("scan step matches", if SMALL_SIZES { 12 } else { 65_536 });

#[derive(Debug, Default)]
pub(super) struct SharedScan {
    /// The (main, sub) revision of the next row to read, or (0, 0) between passes.
    cursor: (i64, i64),
    /// The watchers that the cursor has yet to reach, by the revision at which they start.
    waiting: BTreeSet<(i64, WatcherKey)>,
    attached: BTreeSet<WatcherKey>,
    /// The detached watchers that have sent some of their recorded events, but not all. They join
    /// the next pass without causing one. Clients that read at different speeds would otherwise run
    /// out of recorded events at different times, and each need a pass.
    refillable: BTreeSet<WatcherKey>,
    /// The attached watchers, by key range.
    index: WatcherIndex,
    /// The watchers that have an event in a revision, and are woken once it is fully scanned.
    unannounced: VecDeque<(i64, WatcherKey)>,
}

impl SharedScan {
    /// Returns the first revision that the current pass has not fully scanned.
    pub(super) fn revision(&self) -> i64 {
        self.cursor.0
    }

    pub(super) fn is_idle(&self) -> bool {
        self.attached.is_empty() && self.waiting.is_empty()
    }

    /// Removes a watcher from the scan, if it has joined.
    pub(super) fn remove(&mut self, key: WatcherKey, keys: &KeyRange, backlog: &Backlog) {
        self.waiting.remove(&(backlog.scanned, key));
        self.refillable.remove(&key);
        if self.attached.remove(&key) {
            self.index.remove(keys, key);
        }
    }

    /// Sets whether a watcher joins the next pass that another watcher causes.
    pub(super) fn set_refillable(&mut self, key: WatcherKey, is_refillable: bool) {
        if is_refillable {
            self.refillable.insert(key);
        } else {
            self.refillable.remove(&key);
        }
    }

    /// Returns the first waiting watcher that the current pass can still attach.
    fn upcoming(&self) -> Option<(i64, WatcherKey)> {
        let first = self.cursor.0 + i64::from(self.cursor.1 > 0);
        self.waiting.range((first, WatcherKey(0))..).next().copied()
    }
}

impl Hub {
    /// Adds the parked watchers of a stream to the scan.
    pub(super) fn join_scan(&mut self, id: StreamId) {
        if self.scan.is_idle() {
            self.scan.cursor = (0, 0);
        }
        let parked = std::mem::take(&mut self.stream_mut(id).parked);
        self.add_waiting(parked);
    }

    fn add_waiting(&mut self, keys: BTreeSet<WatcherKey>) {
        for key in keys {
            // Skip a watcher that was canceled while it was parked.
            if let Some(backlog) = self.watchers.get_mut(&key).and_then(Watcher::backlog_mut) {
                backlog.membership = Membership::Waiting;
                self.scan.waiting.insert((backlog.scanned, key));
            }
        }
    }

    /// Runs one bounded step of the scan, and queues the watchers for which it found events.
    pub(super) fn step_scan(&mut self, view: &View) {
        let (mut rows_left, mut matches_left) = (STEP_ROWS_MAX.get(), STEP_MATCHES_MAX.get());
        while rows_left > 0 && matches_left > 0 && !self.scan.is_idle() {
            if self.scan.attached.is_empty() {
                if self.scan.cursor == (0, 0) || self.scan.upcoming().is_none() {
                    self.start_pass();
                }
                let (revision, key) = self.scan.upcoming().expect("a watcher is waiting");
                self.scan.cursor = (revision, 0);
                self.attach(revision, key);
            }
            let rows = self.scan_chunk(view, rows_left.min(PULL_ROWS_MAX.get()), &mut matches_left);
            rows_left = rows_left.saturating_sub(rows.max(1));
            self.announce_events();
            if self.scan.revision() > self.horizon() {
                self.detach_all();
                self.scan.cursor = (0, 0);
            }
        }
    }

    fn start_pass(&mut self) {
        self.scan.cursor = (0, 0);
        let refillable = std::mem::take(&mut self.scan.refillable);
        self.add_waiting(refillable);
    }

    /// Scans up to `rows_max` rows at the cursor. Returns the number of rows read.
    fn scan_chunk(&mut self, view: &View, rows_max: usize, matches_left: &mut usize) -> usize {
        // A detached watcher detects the compaction again when its stream is pulled. The second
        // check catches a compaction that raced with the read.
        let cursor = self.scan.cursor;
        let is_intact = || view.has_events_of(cursor.0, Reach::Retained);
        let chunk = is_intact().then(|| events::read_until(view, cursor, self.horizon(), rows_max));
        let Some((rows, next)) = chunk.filter(|_| is_intact()) else {
            self.detach_all();
            return 0;
        };
        let mut upcoming = self.scan.upcoming();
        let mut found = Vec::new();
        for row in &rows {
            if *matches_left == 0 {
                self.scan.cursor = (row.main, row.sub);
                return rows.len();
            }
            while let Some((revision, key)) = upcoming.filter(|(start, _)| *start <= row.main) {
                self.attach(revision, key);
                upcoming = self.scan.upcoming();
            }
            self.scan.index.find(row.key(), &mut found);
            *matches_left = matches_left.saturating_sub(found.len());
            for key in found.drain(..) {
                self.record_event(key, row);
            }
        }
        self.scan.cursor = next;
        rows.len()
    }

    fn record_event(&mut self, key: WatcherKey, row: &StoredRow) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        if !watcher.source.passes_filters(row) {
            return;
        }
        let backlog = watcher.backlog_mut().expect("the watcher is behind");
        if !backlog.ends_at(row.main) {
            if backlog.is_full() {
                return self.detach(key, row.main);
            }
            self.scan.unannounced.push_back((row.main, key));
        }
        backlog.record(row);
    }

    /// Queues the watchers that have events in fully scanned revisions.
    fn announce_events(&mut self) {
        while let Some(&(main, key)) = self.scan.unannounced.front()
            && main < self.scan.revision()
        {
            self.scan.unannounced.pop_front();
            if self.scan.attached.contains(&key) {
                self.queue(key);
            }
        }
        if self.scan.attached.is_empty() {
            self.scan.unannounced.clear();
        }
    }

    fn attach(&mut self, revision: i64, key: WatcherKey) {
        self.scan.waiting.remove(&(revision, key));
        self.scan.attached.insert(key);
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        self.scan.index.insert(&watcher.keys, key);
        let backlog = watcher.backlog_mut().expect("the watcher is behind");
        backlog.membership = Membership::Attached;
    }

    /// Detaches a watcher, for which the scan has searched the revisions below `revision`.
    fn detach(&mut self, key: WatcherKey, revision: i64) {
        self.scan.attached.remove(&key);
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        self.scan.index.remove(&watcher.keys, key);
        let backlog = watcher.backlog_mut().expect("the watcher is behind");
        backlog.detach(revision);
        self.sync_or_queue(key);
    }

    fn detach_all(&mut self) {
        while let Some(key) = self.scan.attached.first().copied() {
            self.detach(key, self.scan.revision());
        }
    }

    /// Checks that every watcher that is behind is listed where its membership says.
    pub(super) fn check_scan(&self) {
        let (mut waiting, mut attached) = (0, 0);
        for (key, watcher) in &self.watchers {
            let WatchState::Behind(backlog) = &watcher.state else {
                continue;
            };
            let is_listed = match backlog.membership {
                Membership::Detached => watcher.queued,
                Membership::Parked => self.streams[&watcher.stream].parked.contains(key),
                Membership::Waiting => self.scan.waiting.contains(&(backlog.scanned, *key)),
                Membership::Attached => self.scan.attached.contains(key),
            };
            assert!(is_listed, "watcher_behind_is_not_forgotten: {watcher:?}");
            waiting += usize::from(backlog.membership == Membership::Waiting);
            attached += usize::from(backlog.membership == Membership::Attached);
        }
        let scan = &self.scan;
        assert_eq!(
            (scan.waiting.len(), scan.attached.len(), scan.index.len()),
            (waiting, attached, attached),
            "scan_lists_only_its_watchers"
        );
    }
}
