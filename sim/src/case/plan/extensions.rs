//! Event triggers, and their conversion to and from the released [`Trigger`], which cannot gain
//! variants.

use super::{Comparison, Field, Predicate, Relation, Subject, Term, Trigger};
use crate::case::points::{POINTS, Point};

/// A deadline that is later than the end of any run, for a trigger without a time limit.
pub(crate) const FOREVER_NS: u64 = 30 * 24 * 3600 * super::SECOND;

/// The cluster as a whole has no snapshot count, so no condition can use this variable. It stands
/// for the number of times that an event has occurred.
const OCCURRENCES: (Subject, Field) = (Subject::Cluster, Field::Snapshots);

/// The trigger of a fault that starts right after an event, such as a snapshot install.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AfterEvent {
    /// The event.
    pub(crate) point: &'static Point,
    /// The occurrence of the event that starts the fault, counting from 1.
    pub(crate) occurrence: u64,
}

impl AfterEvent {
    /// Creates the trigger for the coverage point `name`. Panics if there is no such point.
    pub(crate) fn new(name: &str, occurrence: u64) -> Self {
        let point = find_point(name).unwrap_or_else(|| panic!("unknown coverage point {name}"));
        Self { point, occurrence }
    }

    /// Decodes `trigger`. Returns `None` if it is a time or an ordinary condition.
    pub(crate) fn of(trigger: &Trigger) -> Option<Self> {
        let (text, occurrence) = bound(trigger, OCCURRENCES)?;
        let point = find_point(text.split(' ').next()?)?;
        Some(Self { point, occurrence })
    }

    /// Encodes this trigger. It fires at `at_most_ns` if the event has not occurred by then.
    pub(crate) fn trigger(self, at_most_ns: u64) -> Trigger {
        let text = match self.occurrence {
            1 => format!("{} occurs", self.point.name),
            times => format!("{} has occurred {times} times", self.point.name),
        };
        let comparisons = vec![compare(OCCURRENCES, Relation::AtLeast, self.occurrence)];
        Trigger::When {
            predicate: Predicate { text, comparisons },
            at_most_ns,
        }
    }
}

impl Trigger {
    /// Returns the event that this trigger waits for, and which occurrence of it.
    #[doc(hidden)]
    pub fn event(&self) -> Option<(&'static str, u64)> {
        AfterEvent::of(self).map(|it| (it.point.name, it.occurrence))
    }
}

fn find_point(name: &str) -> Option<&'static Point> {
    POINTS.iter().find(|point| point.name == name)
}

fn compare(variable: (Subject, Field), relation: Relation, number: u64) -> Comparison {
    Comparison {
        left: Term::variable(variable, 0),
        relation,
        right: Term::constant(number as i64),
    }
}

/// If `trigger` only compares `variable` with a constant, returns its text and that constant.
fn bound(trigger: &Trigger, variable: (Subject, Field)) -> Option<(&str, u64)> {
    let Trigger::When { predicate, .. } = trigger else {
        return None;
    };
    match predicate.comparisons[..] {
        [Comparison { left, right, .. }] if left.shown == Some(variable) => {
            Some((&predicate.text, u64::try_from(right.plus).ok()?))
        }
        _ => None,
    }
}
