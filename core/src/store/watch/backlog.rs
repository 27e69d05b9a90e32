//! The cursor of a watcher that is behind, and the reads that move it through the history.
//!
//! A watcher reads consecutive rows by itself only while enough of them are its own events. A
//! credit enforces this: each row costs one, and each event earns `CREDIT_PER_EVENT`. A watcher
//! without credit lets the shared scan find its events, and then reads just those rows.

use std::collections::VecDeque;

use super::PULL_ROWS_MAX;
use super::batch::Batch;
use super::events;
use super::ranges::KeyRange;
use super::watcher::Source;
use crate::bugs::failpoint;
use crate::primitives::error::RequestError;
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::store::mvcc::{StoredRow, View};

/// The credit of a new watcher: enough to find out whether its events are dense.
const CREDIT_INITIAL: usize = if SMALL_SIZES { 3 } else { 32 };
/// The rows that a watcher may read by itself per event. Skipping this many rows costs about as
/// much as seeking to one row that the shared scan has found.
const CREDIT_PER_EVENT: Size =
    Size::new("backlog credit per event", if SMALL_SIZES { 2 } else { 8 });
/// The number of rows that a search reads at once. It bounds the reads that are wasted when
/// the response fills up.
const CHUNK_ROWS_MAX: Size = Size::new("backlog chunk rows", 256);
/// The number of spans at which a watcher leaves the shared scan. One step of the scan fills this
/// many only for a watcher whose events are dense enough to read them by itself.
const SPANS_MAX: Size = Size::new("backlog spans", if SMALL_SIZES { 4 } else { 2048 });
/// A revision is large if one watcher has more events in it, or more bytes of events. Reading this
/// much takes about a millisecond.
const REVISION_EVENTS_MAX: Size = Size::new(
    "backlog revision events",
    if SMALL_SIZES { 6 } else { 2048 },
);
const REVISION_BYTES_MAX: Size = Size::new(
    "backlog revision bytes",
    if SMALL_SIZES { 300 } else { 2 << 20 },
);

/// The part of the history that a watcher has yet to send.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The unsent events that the shared scan has found, in revision order.
    spans: VecDeque<Span>,
    /// The first revision that has not been fully searched. Every unsent event below it is in
    /// `spans`. While the watcher is attached, this trails the scan until [`Self::follow`].
    pub(super) scanned: i64,
    /// The number of rows that the watcher may still read by itself.
    credit: usize,
    pub(super) membership: Membership,
    /// The reason why the driver could not read the next revision, which is large.
    pub(super) error: Option<RequestError>,
}

/// The relation of a watcher to the shared scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// The watcher moves only when its stream is pulled.
    Detached,
    /// The watcher needs the scan, and joins it together with the others of its stream.
    Parked,
    /// The watcher has joined the scan, whose cursor has yet to reach it.
    Waiting,
    /// The scan records the watcher's events.
    Attached,
}

/// Consecutive rows of revision `main`, with the sub-revisions `start..end`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) main: i64,
    pub(super) start: i64,
    pub(super) end: i64,
}

impl Span {
    fn len(&self) -> usize {
        (self.end - self.start) as usize
    }
}

impl Backlog {
    /// Creates a backlog that starts at revision `next`, and is known to hold at least `events`.
    pub(super) fn new(next: i64, events: usize) -> Box<Self> {
        Box::new(Self {
            spans: VecDeque::new(),
            scanned: next,
            credit: CREDIT_INITIAL + events * CREDIT_PER_EVENT.get(),
            membership: Membership::Detached,
            error: None,
        })
    }

    /// Returns a lower bound on the revision of the first unsent event.
    pub(super) fn next(&self) -> i64 {
        self.spans.front().map_or(self.scanned, |span| span.main)
    }

    /// Like [`Self::next`], but exact for an attached watcher if the scan is at revision `cursor`.
    pub(super) fn next_at(&self, cursor: i64) -> i64 {
        if self.membership == Membership::Attached && self.spans.is_empty() {
            return cursor;
        }
        self.next()
    }

    /// Returns whether a read can make progress without waiting for the shared scan.
    pub(super) fn is_readable(&self) -> bool {
        self.membership == Membership::Detached || self.next() < self.scanned
    }

    /// Returns whether only the shared scan can move the watcher forward, and it has yet to join.
    pub(super) fn needs_scan(&self) -> bool {
        self.membership == Membership::Detached && self.spans.is_empty() && self.credit == 0
    }

    /// Returns whether the watcher has left the shared scan before revision `last`, and is still
    /// sending the events that the scan found.
    pub(super) fn is_refillable(&self, last: i64) -> bool {
        self.membership == Membership::Detached && !self.spans.is_empty() && self.scanned <= last
    }

    /// Allows the next read to be of full size.
    pub(super) fn grant_full_credit(&mut self) {
        self.credit = PULL_ROWS_MAX.get();
    }

    /// Notes that the shared scan is at revision `cursor`.
    pub(super) fn follow(&mut self, cursor: i64) {
        if self.membership == Membership::Attached {
            self.scanned = cursor;
        }
    }

    /// Ends the attachment to the shared scan, which has searched the revisions below `cursor`.
    pub(super) fn detach(&mut self, cursor: i64) {
        self.spans.retain(|span| span.main < cursor);
        self.scanned = cursor;
        self.credit = CREDIT_INITIAL;
        self.membership = Membership::Detached;
    }

    /// Returns whether the last recorded event has revision `main`.
    pub(super) fn ends_at(&self, main: i64) -> bool {
        self.spans.back().is_some_and(|span| span.main == main)
    }

    /// Returns whether no further revision may be recorded. A revision is always recorded whole.
    pub(super) fn is_full(&self) -> bool {
        self.spans.len() >= SPANS_MAX.get()
    }

    /// Records the position of an event that the shared scan has found.
    pub(super) fn record(&mut self, row: &StoredRow) {
        match self.spans.back_mut() {
            Some(span) if (span.main, span.end) == (row.main, row.sub) => span.end += 1,
            _ => self.spans.push_back(Span {
                main: row.main,
                start: row.sub,
                end: row.sub + 1,
            }),
        }
    }

    /// Moves past revision `main`, which must be the next one.
    pub(super) fn skip(&mut self, main: i64) {
        assert_eq!(self.next(), main, "only the next revision is skipped");
        self.spans.retain(|span| span.main > main);
        self.scanned = self.scanned.max(main + 1);
    }

    /// Moves the next events, up to revision `last`, to `batch`. Returns the number of rows read.
    /// `rows_max` is a soft limit on the rows to search. The caller must then check for compaction.
    pub(super) fn read(
        &mut self,
        view: &View,
        last: i64,
        rows_max: usize,
        batch: &mut Batch,
        reader: &Reader<'_>,
    ) -> usize {
        let rows = if self.spans.is_empty() {
            let first = self.scanned;
            let rows = self.search(view, last, rows_max, batch, reader);
            assert!(first <= self.scanned, "a cursor never moves backward");
            failpoint!(RevisionDeliveredTwice if self.scanned > first + 1 && self.scanned <= last
                && batch.large.is_none() => self.scanned -= 1);
            rows
        } else {
            self.read_spans(view, last.min(self.scanned - 1), batch, reader)
        };
        self.credit = self.credit.min(PULL_ROWS_MAX.get());
        rows
    }

    fn read_spans(
        &mut self,
        view: &View,
        last: i64,
        batch: &mut Batch,
        reader: &Reader<'_>,
    ) -> usize {
        let (mut rows_read, mut rows) = (0, Vec::new());
        while let Some(&Span { main, start, .. }) = self.spans.front()
            && main <= last
            && batch.accepts(main)
        {
            let count = self.spans.partition_point(|span| span.main == main);
            let spans = self.spans.range(..count);
            if spans.clone().map(Span::len).sum::<usize>() > REVISION_EVENTS_MAX.get() {
                let end = self.spans[count - 1].end;
                batch.large = Some(Span { main, start, end });
                break;
            }
            for span in spans {
                let read = events::read(view, (main, span.start), span.len());
                rows_read += read.len();
                // The read returns later rows instead of those that compaction has removed.
                rows.extend(
                    read.into_iter()
                        .filter(|it| (it.main, it.sub) < (main, span.end)),
                );
            }
            let awaits_disk = |row| reader.awaits_disk(view, row, batch);
            if rows.first().is_some_and(awaits_disk) || !reader.decode(view, &mut rows, batch) {
                break;
            }
            self.spans.drain(..count);
        }
        self.credit += rows_read * CREDIT_PER_EVENT.get();
        rows_read
    }

    /// Searches consecutive rows. Reads past `rows_max` only to finish a revision, and only while
    /// the credit lasts. An unfinished revision is left for the shared scan.
    fn search(
        &mut self,
        view: &View,
        last: i64,
        rows_max: usize,
        batch: &mut Batch,
        reader: &Reader<'_>,
    ) -> usize {
        let rows_max = rows_max.min(self.credit).max(1);
        let mut from = (self.scanned, 0);
        let mut rows_read = 0;
        // The matching rows of revision `self.scanned`.
        let mut matches = Vec::new();
        loop {
            let is_finishing = rows_read >= rows_max;
            let count = if is_finishing {
                self.credit
            } else {
                rows_max - rows_read
            };
            let (rows, next) =
                events::read_until(view, from, last, count.min(CHUNK_ROWS_MAX.get()));
            rows_read += rows.len();
            for row in rows {
                if row.main > self.scanned {
                    if !reader.decode(view, &mut matches, batch) {
                        return rows_read;
                    }
                    self.scanned = row.main;
                    if is_finishing {
                        return rows_read;
                    }
                }
                if reader.source.wants(reader.keys, &row) {
                    if !batch.accepts(row.main)
                        || matches.is_empty() && reader.awaits_disk(view, &row, batch)
                    {
                        return rows_read;
                    }
                    self.credit += CREDIT_PER_EVENT.get();
                    matches.push(row);
                    if matches.len() > REVISION_EVENTS_MAX.get() {
                        let (main, start, end) = (self.scanned, matches[0].sub, i64::MAX);
                        batch.large = Some(Span { main, start, end });
                        return rows_read;
                    }
                }
                self.credit = self.credit.saturating_sub(1);
            }
            if next.1 == 0 {
                if !reader.decode(view, &mut matches, batch) {
                    return rows_read;
                }
                self.scanned = next.0;
            }
            let may_stop = next.1 == 0 || self.credit == 0;
            if next.0 > last || (rows_read >= rows_max && may_stop) {
                return rows_read;
            }
            from = next;
        }
    }
}

/// Selects the rows of one watcher and turns them into its events.
pub(super) struct Reader<'a> {
    pub(super) keys: &'a KeyRange,
    pub(super) source: Source,
    pub(super) may_be_cold: bool,
}

impl Reader<'_> {
    /// Returns whether to end `batch` before `row`, which must be its revision's first event.
    fn awaits_disk(&self, view: &View, row: &StoredRow, batch: &mut Batch) -> bool {
        batch.awaits_disk = self.is_cold(view, row);
        batch.awaits_disk
    }

    fn is_cold(&self, view: &View, row: &StoredRow) -> bool {
        let is_cold = self.may_be_cold && view.load_in_background(row, self.source.prev_kv);
        if is_cold && self.source.prev_kv {
            view.prefetch_replaced(row, |next| self.source.wants(self.keys, next));
        }
        is_cold
    }

    /// Moves `rows`, which are all events of one revision, to `batch`. Returns `false`, and adds no
    /// event, if the revision turns out to be large or to need the disk.
    fn decode(&self, view: &View, rows: &mut Vec<StoredRow>, batch: &mut Batch) -> bool {
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
            return true;
        };
        let (main, start, end) = (first.main, first.sub, last.sub + 1);
        let (events, bytes) = (batch.events.len(), batch.bytes);
        for row in rows.drain(..) {
            if batch.bytes - bytes > REVISION_BYTES_MAX.get()
                || row.sub > start && self.is_cold(view, &row)
            {
                batch.events.truncate(events);
                batch.bytes = bytes;
                batch.large = Some(Span { main, start, end });
                return false;
            }
            match events::to_event(view, row, self.source.prev_kv, self.source.reach) {
                Ok(event) => batch.add(main, event),
                Err(error) => batch.error = Some(error),
            }
        }
        true
    }
}
