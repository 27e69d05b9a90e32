//! Reads the environment variables that reproduce one test case or override a test's seeds.

use std::env;
use std::ops::Range;

use super::case::Case;

/// The environment variable that selects the run to reproduce. Its format depends on the test:
///
/// - If the test calls `embedded::check`, the format is `NAME:CASE`. `NAME` is the name passed to
///   `check`, and `CASE` is a seed with optional overrides.
/// - If the test calls `Cluster::new` directly, the value is just the seed.
pub(super) const CASE: &str = "QUORATE_CASE";
/// Environment variable that overrides the seeds of every test that uses `embedded::check`. Its
/// value is a range such as `0..10000`.
const SEEDS: &str = "QUORATE_SEEDS";

/// Parses the environment variable `QUORATE_CASE=NAME:CASE`, where `CASE` is a seed with optional
/// overrides. Returns `None` unless `NAME` equals `check_name`, the name that the test passed to
/// `embedded::check`.
pub(super) fn case(check_name: &str) -> Option<Case> {
    let text = env::var(CASE).ok()?;
    let (name, case) = text.rsplit_once(':')?;
    let parsed = (name == check_name).then(|| case.parse());
    parsed.map(|case| case.unwrap_or_else(|error| panic!("{CASE}={text}: {error}")))
}

/// Returns whether the environment variable `QUORATE_CASE` holds the number `seed` and nothing
/// else. This is how a user requests an HTML report from a test that calls `Cluster::new` directly
/// instead of using `embedded::check`.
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
