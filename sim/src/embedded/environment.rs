//! Reads the environment variables that reproduce one test case or override a test's seeds.

use std::env;
use std::ops::Range;

use super::case::Case;

/// Environment variable that selects the run to reproduce. For a test that uses `embedded::check`,
/// its value is `NAME:CASE`: the name passed to `check`, then a seed with optional overrides. For a
/// test that calls `Cluster::new` itself, its value is just the seed.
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

/// Returns whether the environment variable `QUORATE_CASE` is set to just `seed`. A user sets it
/// this way to get an HTML report from a test that calls `Cluster::new` directly instead of using
/// `embedded::check`.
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
