//! Reads the environment variables that reproduce one test case or override a test's seeds.

use std::env;
use std::ops::Range;

use super::case::Case;

/// Environment variable that selects the run to reproduce: `NAME:CASE` for a test that uses
/// `check`, or `SEED` for a test that creates its cluster directly.
pub(super) const CASE: &str = "QUORATE_CASE";
/// Environment variable that overrides the seed range of every `check`, such as `0..10000`.
const SEEDS: &str = "QUORATE_SEEDS";

/// Returns the case that `QUORATE_CASE` selects, if the variable names this check.
pub(super) fn case(check: &str) -> Option<Case> {
    let text = env::var(CASE).ok()?;
    let (name, case) = text.rsplit_once(':')?;
    let parsed = (name == check).then(|| case.parse());
    parsed.map(|case| case.unwrap_or_else(|error| panic!("{CASE}={text}: {error}")))
}

/// Returns whether `QUORATE_CASE` requests an HTML report for a cluster that was created with this
/// seed outside of `check`.
pub(super) fn wants_report(seed: u64) -> bool {
    env::var(CASE).is_ok_and(|text| text.parse() == Ok(seed))
}

/// Returns the seed range in `QUORATE_SEEDS`, which replaces the seeds given in the test.
pub(super) fn seeds() -> Option<Range<u64>> {
    let text = env::var(SEEDS).ok()?;
    let range = text.split_once("..").and_then(|(first, end)| {
        let (first, end) = (first.parse().ok()?, end.parse().ok()?);
        (first < end).then_some(first..end)
    });
    assert!(
        range.is_some(),
        "invalid {SEEDS}={text}: expected a non-empty range such as 0..1000"
    );
    range
}
