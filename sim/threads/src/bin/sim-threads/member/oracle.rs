//! The linearizability checker, and the writer's progress that all threads pace themselves by.
//!
//! There is one writer, so the states form a sequence. A read must equal the model at some log
//! index between two bounds: the newest index that was applied or read before the read began, and
//! the newest index that the writer had received when the read ended.

use std::cell::Cell;
use std::fmt::Debug;
use std::ops::RangeInclusive;

use prost::Message as _;
use quorate_core::store::mvcc::Row;
use quorate_sim_threads::scheduler::{fail, stalls_of_others, wait_until};

use super::script::{BOOTSTRAP_INDEX, Script, State};
use crate::model::Change;

/// The number of characters that evidence shows on each side of the first difference.
const CONTEXT_CHARS: usize = 100;

pub(super) struct Oracle {
    pub(super) script: Script,
    /// The newest index that is known to be visible to all threads.
    pub(super) visible: Cell<usize>,
    /// The newest index that the writer has received.
    pub(super) received: Cell<usize>,
    /// The number of times that the writer has flushed the node.
    pub(super) flushes: Cell<usize>,
    /// Whether the writer has applied the whole script.
    pub(super) is_done: Cell<bool>,
}

impl Oracle {
    pub(super) fn new(script: Script) -> Self {
        Self {
            script,
            visible: BOOTSTRAP_INDEX.into(),
            received: BOOTSTRAP_INDEX.into(),
            flushes: 0.into(),
            is_done: false.into(),
        }
    }

    /// Blocks until the writer has flushed `count` more times, or is done.
    #[track_caller]
    pub(super) fn wait_for_flushes(&self, count: usize) {
        let end = self.flushes.get() + count;
        wait_until(|| self.flushes.get() >= end || self.is_done.get());
    }

    /// Blocks until the writer has flushed or is done, or until another kind of thread stalls.
    #[track_caller]
    pub(super) fn wait_for_flush_or_stall(&self) {
        let progress = || (self.flushes.get(), stalls_of_others());
        let before = progress();
        wait_until(|| progress() != before || self.is_done.get());
    }

    /// Returns the oldest state that a read may reflect if it begins now.
    pub(super) fn oldest(&self) -> State {
        self.script.states[self.visible.get()]
    }

    /// Returns the newest state that a read may reflect if it ends now.
    pub(super) fn newest(&self) -> State {
        self.script.states[self.received.get()]
    }

    pub(super) fn on_visible(&self, index: usize) {
        self.visible.set(self.visible.get().max(index));
    }

    /// Runs `read`, and returns its result with the log indexes that it may reflect.
    pub(super) fn observe<T>(&self, read: impl FnOnce() -> T) -> (T, RangeInclusive<usize>) {
        let first = self.visible.get();
        (read(), first..=self.received.get())
    }

    /// Checks that `read` is linearizable. `expected` gives the model's result in a state.
    pub(super) fn check<T: PartialEq + Debug>(
        &self,
        name: &dyn Fn() -> String,
        read: impl FnOnce() -> T,
        expected: impl Fn(State) -> T,
    ) {
        let (got, window) = self.observe(read);
        let expected = |index: usize| expected(self.script.states[index]);
        self.on_visible(self.find(name, &got, window, expected));
    }

    /// Returns the first index in `window` at which the model's result is `got`. Fails the run if
    /// there is none.
    pub(super) fn find<T: PartialEq + Debug>(
        &self,
        name: &dyn Fn() -> String,
        got: &T,
        window: RangeInclusive<usize>,
        expected: impl Fn(usize) -> T,
    ) -> usize {
        let is_match = |index: &usize| expected(*index) == *got;
        if let Some(index) = window.clone().find(is_match) {
            return index;
        }
        let (first, last) = (*window.start(), *window.end());
        let subject = format!("{} ran between log indexes {first} and {last}", name());
        if let Some(index) = (0..first).rfind(is_match) {
            let (got, expected) = (format!("{got:?}"), format!("{:?}", expected(first)));
            let difference = difference(&got, &expected);
            fail(
                "Stale read",
                format!("{subject}, but reflects index {index}{difference}"),
            );
        }
        let got = format!("{got:?}");
        let candidates = window.map(|index| format!("{:?}", expected(index)));
        let closest = candidates.max_by_key(|it| common_prefix(it, &got));
        let difference = difference(&got, &closest.unwrap_or_default());
        fail(
            "Inconsistent read",
            format!("{subject}, but matches none of them{difference}"),
        )
    }

    /// Returns the rows that a store in `state` holds once its compaction has finished.
    pub(super) fn rows(&self, state: State) -> Vec<Row> {
        let kept = self.script.model.kept(state.revision, state.compacted);
        kept.map(|(_, sub, change)| row(sub, change)).collect()
    }
}

fn row(sub: i64, change: &Change) -> Row {
    let mut kv = change.kv.clone();
    if change.deleted {
        kv.mod_revision = 0;
    }
    Row {
        main: change.kv.mod_revision,
        sub,
        tombstone: change.deleted,
        key_value: kv.encode_to_vec().into(),
    }
}

/// Fails the run with `anomaly` unless `got` equals `expected`.
pub(super) fn expect_equal<T: PartialEq + Debug>(
    anomaly: &'static str,
    subject: &str,
    got: T,
    expected: T,
) {
    if got != expected {
        let difference = difference(&format!("{got:?}"), &format!("{expected:?}"));
        fail(
            anomaly,
            format!("{subject} differs from the model{difference}"),
        );
    }
}

/// Shows two `Debug` outputs, which are ASCII, around their first difference.
fn difference(got: &str, expected: &str) -> String {
    let start = common_prefix(got, expected).saturating_sub(CONTEXT_CHARS);
    let excerpt = |text: &str| -> String {
        let mark = |is_cut| if is_cut { "..." } else { "" };
        let end = text.len().min(start + 2 * CONTEXT_CHARS);
        [mark(start > 0), &text[start..end], mark(end < text.len())].concat()
    };
    format!(
        "\ngot:      {}\nexpected: {}",
        excerpt(got),
        excerpt(expected)
    )
}

fn common_prefix(one: &str, other: &str) -> usize {
    let pairs = one.bytes().zip(other.bytes());
    pairs.take_while(|(one, other)| one == other).count()
}
