//! Cuts the power at a sample of a run's disk operations (crash points), and checks that no data is
//! lost. The command `quorate-sim crash-points` tests every crash point.

use quorate_sim::engine::run::catch_panics;
use quorate_sim::search::crash_points::{OPERATIONS, SWEEPS};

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
