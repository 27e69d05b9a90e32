//! Finds the faults that a failure needs, by rerunning the program with fewer of them.
//!
//! A rerun takes as long as the program, so the search tries the most likely small sets first.

/// The smallest failing set of faults that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shrunk {
    pub(crate) faults: Vec<usize>,
    /// Whether a rerun with only `faults` failed in the same way.
    pub(crate) is_confirmed: bool,
    /// Whether every one of `faults` was shown to be needed.
    pub(crate) is_minimal: bool,
}

/// Shrinks `faults`, which are ordered from most to least suspicious. Calls `fails` at most
/// `runs_max` times, and never twice with the same faults.
pub(crate) fn shrink<E>(
    faults: &[usize],
    runs_max: usize,
    mut fails: impl FnMut(&[usize]) -> Result<bool, E>,
) -> Result<Shrunk, E> {
    let mut best = Shrunk {
        faults: faults.to_vec(),
        is_confirmed: false,
        is_minimal: false,
    };
    let mut passing: Vec<Vec<usize>> = Vec::new();
    for run in 0.. {
        let current = &best.faults;
        let alone = current.iter().take(2).map(|fault| vec![*fault]);
        // Halves first, then single faults, starting with the least suspicious.
        let halvings = std::iter::successors(Some(current.len() / 2), |it| Some(it / 2));
        let sizes = halvings.take_while(|size| *size > 1).chain([1]);
        let removals = sizes.flat_map(|size| current.rchunks(size)).map(|removed| {
            let kept = current.iter().filter(|fault| !removed.contains(fault));
            kept.copied().collect::<Vec<_>>()
        });
        let smaller = alone.chain(removals).filter(|it| it.len() < current.len());
        let unconfirmed = (!best.is_confirmed).then(|| current.clone());
        let untried = |candidate: &Vec<usize>| !passing.contains(candidate);
        let Some(candidate) = smaller.chain(unconfirmed).find(untried) else {
            best.is_minimal = best.is_confirmed;
            break;
        };
        if run == runs_max {
            break;
        }
        match fails(&candidate)? {
            true => (best.faults, best.is_confirmed) = (candidate, true),
            false => passing.push(candidate),
        }
    }
    Ok(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shrinks six faults for a failure that needs `needed`. Returns the result and the run count.
    fn shrink_to(needed: &[usize], runs_max: usize) -> (Shrunk, usize) {
        let mut runs = 0;
        let shrunk = shrink(&[0, 1, 2, 3, 4, 5], runs_max, |faults| {
            runs += 1;
            Ok::<_, ()>(needed.iter().all(|fault| faults.contains(fault)))
        });
        (shrunk.unwrap(), runs)
    }

    #[test]
    fn exactly_the_needed_faults_remain() {
        for needed in [&[][..], &[0], &[5], &[1, 4], &[0, 1, 2, 3, 4, 5]] {
            let (shrunk, _) = shrink_to(needed, 100);
            assert_eq!((&shrunk.faults[..], shrunk.is_minimal), (needed, true));
        }
    }

    #[test]
    fn the_most_suspicious_fault_takes_two_runs() {
        assert_eq!(shrink_to(&[0], 100).1, 2);
    }

    #[test]
    fn the_limit_on_runs_leaves_a_larger_set() {
        let (shrunk, runs) = shrink_to(&[1, 4], 3);
        assert_eq!((shrunk.is_minimal, runs), (false, 3));
        assert!(shrunk.faults.contains(&1) && shrunk.faults.contains(&4));
    }

    #[test]
    fn a_failure_that_never_repeats_is_not_confirmed() {
        let (shrunk, _) = shrink_to(&[9], 100);
        assert_eq!((shrunk.faults.len(), shrunk.is_confirmed), (6, false));
    }
}
