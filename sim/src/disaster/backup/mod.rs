//! Simulates automatic backups: real clusters, each member with the production backup writer, share
//! one faulty object store. The production restore code reads that store throughout the run.
//!
//! ```text
//!   production, clones, drills ─► Writer ─► object store ─► Restore ─► compared with the model
//!    (crashes, pauses, skew)             (slow, failing, lossy)
//! ```
//!
//! Most seeds run one of the `scripts`, which know the exact outcome to expect. The others inject
//! random faults and check the `safety` properties every few seconds, then heal the faults and
//! check the `liveness` properties. The `audit` checks every write to the store in all runs.

mod audit;
mod clones;
mod driver;
mod faults;
mod liveness;
mod promises;
mod restore;
mod safety;
mod scripts;
mod site;
mod store;
mod world;

use self::faults::Nemesis;
use self::world::{TICK_MS, World};
use super::component::UNKNOWN;
use super::journal::{Checked, OrViolation as _, Report};
use crate::run::with_panic_capture;

/// One seed in this many injects random faults. Such a run costs as much as several scripts.
const RANDOM_EVERY: u64 = 3;
/// The length of the phase with faults: twice the longest retention period, so that objects expire
/// while faults are active.
const FAULTY_MS: u64 = 120_000;
const CHECK_INTERVAL_MS: u64 = 4_000;

pub(super) fn run(seed: u64, is_verbose: bool) -> Report {
    let mut world = World::new(seed, is_verbose);
    let result = with_panic_capture(true, || {
        let result = match seed % RANDOM_EVERY {
            0 => inject_random_faults(&mut world, Nemesis::new(seed)),
            _ => scripts::run(&mut world, seed - seed / RANDOM_EVERY - 1),
        };
        // A bug in the core can look like a bug in the backup, so rule that out first.
        for site in &world.sites {
            let compared = site.history.compare_members(&site.cluster, site::MEMBERS);
            compared.or_violation("Divergence", UNKNOWN)?;
        }
        result
    });
    world.journal.report(result)
}

fn inject_random_faults(world: &mut World, mut nemesis: Nemesis) -> Checked {
    world.add_site(nemesis.schedule()).is_production = true;
    for _ in 0..FAULTY_MS / TICK_MS {
        nemesis.tick(world)?;
        world.tick()?;
        if world.now_ms.is_multiple_of(CHECK_INTERVAL_MS) {
            safety::check(world)?;
        }
    }
    faults::heal(world);
    liveness::check(world)
}
