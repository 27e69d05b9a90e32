//! What the environment asks of the tests that run: one case again, or other seeds.

use std::env;
use std::ops::Range;

use super::case::Case;

/// `NAME:CASE` for a check, `SEED` for a test that makes its clusters itself.
pub(super) const CASE: &str = "QUORATE_CASE";
/// Seeds for all checks, such as `0..10000`.
const SEEDS: &str = "QUORATE_SEEDS";

/// The case of this check that is wanted, and no other.
pub(super) fn case(check: &str) -> Option<Case> {
    let text = env::var(CASE).ok()?;
    let (name, case) = text.rsplit_once(':')?;
    let parsed = (name == check).then(|| case.parse());
    parsed.map(|case| case.unwrap_or_else(|error| panic!("{CASE}={text}: {error}")))
}

/// Whether a page is wanted of a cluster with this seed that no check makes.
pub(super) fn wants_report(seed: u64) -> bool {
    env::var(CASE).is_ok_and(|text| text.parse() == Ok(seed))
}

/// The seeds that are wanted in the place of the test's own.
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
