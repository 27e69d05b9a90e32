//! Tests a sample of the crash points, the disk operations at which power can fail.
//! `quorate-sim crash-points` tests all of them.

use quorate_sim::crash_points::{OPERATIONS, SWEEPS};
use quorate_sim::run::catch_panics;

#[test]
fn no_data_is_lost_at_sampled_crash_points() {
    catch_panics();
    for sweep in SWEEPS {
        let result = sweep.run(101, 2);
        assert!(result.failures.is_empty(), "{result}");
        assert!(result.reached > 1, "{result}");
        assert!(result.operations >= OPERATIONS, "{result}");
    }
}
