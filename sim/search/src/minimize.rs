//! Delta debugging: finds the faults, or other factors, that a failure needs.

/// The result of rerunning a failed test with only some of its factors.
#[derive(Debug)]
#[non_exhaustive]
pub enum Trial<T> {
    /// The same failure occurred. Holds the factors that took effect in that run.
    Fails(Vec<T>),
    /// The failure did not occur.
    Passes,
    /// The test was not run, because the time for minimizing is over.
    Stopped,
}

/// The factors that remain after delta debugging.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Minimized<T> {
    /// The factors of the smallest failing run.
    pub kept: Vec<T>,
    /// The factors whose removal from `kept` was tried, and made the failure vanish.
    pub needed: Vec<T>,
}

/// Removes as many of the `factors` of a failing run as possible. `run` reruns the test with a
/// subset of them.
pub fn minimize<T: Clone + PartialEq>(
    factors: Vec<T>,
    mut run: impl FnMut(&[T]) -> Trial<T>,
) -> Minimized<T> {
    let (mut kept, mut needed) = (factors, Vec::new());
    let (mut start, mut size) = (0, kept.len());
    while !kept.iter().all(|it| needed.contains(it)) {
        if start >= kept.len() {
            start = 0;
            size = size.min(kept.len()).div_ceil(2);
        }
        let mut rest = kept.clone();
        let removed: Vec<_> = rest.drain(start..kept.len().min(start + size)).collect();
        if matches!(&removed[..], [only] if needed.contains(only)) {
            start += size;
            continue;
        }
        match run(&rest) {
            Trial::Fails(used) => {
                rest.retain(|it| used.contains(it));
                // A factor may have been needed only because of one that is now gone.
                kept = rest;
                needed = Vec::new();
            }
            Trial::Passes => {
                start += size;
                if removed.len() == 1 {
                    needed.extend(removed);
                }
            }
            Trial::Stopped => break,
        }
    }
    Minimized { kept, needed }
}

impl<T: PartialEq> Minimized<T> {
    /// Returns the text of a report's "Faults needed" line. `name` describes one factor.
    pub fn describe(&self, name: impl Fn(&T) -> String) -> String {
        let list = |is_needed, separator| {
            let factors = self
                .kept
                .iter()
                .filter(|it| self.needed.contains(it) == is_needed);
            factors.map(&name).collect::<Vec<_>>().join(separator)
        };
        match (&*list(true, " and "), &*list(false, ", ")) {
            ("", "") => "none".to_owned(),
            (needed, "") => needed.to_owned(),
            ("", rest) => format!("not determined within the time limit. Not tested: {rest}"),
            (needed, rest) => format!("{needed}. Not tested: {rest}"),
        }
    }
}

/// Returns the index ranges to try removing, as in delta debugging: everything, then halves,
/// quarters and so on, down to single items.
pub fn chunks(count: usize) -> Vec<std::ops::Range<usize>> {
    let mut chunks = Vec::new();
    let mut size = count;
    while size > 0 {
        let starts = (0..count).step_by(size);
        chunks.extend(starts.map(|start| start..(start + size).min(count)));
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(factors: u32, mut runs: u32, fails: fn(&[u32]) -> bool) -> String {
        let run = |subset: &[u32]| {
            let Some(left) = runs.checked_sub(1) else {
                return Trial::Stopped;
            };
            runs = left;
            if fails(subset) {
                Trial::Fails(subset.to_vec())
            } else {
                Trial::Passes
            }
        };
        minimize((0..factors).collect(), run).describe(u32::to_string)
    }

    #[test]
    fn only_the_factors_that_the_failure_needs_remain() {
        assert_eq!(
            describe(20, 99, |it| it.contains(&3) && it.contains(&9)),
            "3 and 9"
        );
        assert_eq!(describe(20, 1, |_| true), "none");
        // Factor 0 is needed only while factor 2 is present.
        assert_eq!(describe(3, 99, |it| matches!(it, [0, 1] | [1])), "1");
    }

    #[test]
    fn factor_is_not_called_needed_unless_its_removal_was_tried() {
        assert_eq!(
            describe(2, 1, |_| false),
            "not determined within the time limit. Not tested: 0, 1"
        );
        assert_eq!(describe(2, 2, |_| false), "0. Not tested: 1");
    }
}
