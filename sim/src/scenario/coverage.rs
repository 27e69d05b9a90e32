//! Accounts for each fault of a scenario and each of its repeats. Every tier uses this module.

use std::collections::BTreeMap;

use quorate_sim_search::output::list;

use crate::case::plan::Action;
use crate::runtime::disk::{DiskCounts, SimDisk};

/// A disk fault that takes effect only at a later operation, which may never come.
pub struct ArmedFault {
    number: usize,
    disk: SimDisk,
    counter: fn(DiskCounts) -> u64,
    before: u64,
}

impl ArmedFault {
    /// Tracks the fault with the plan index `number`, unless its `action` takes effect at once.
    pub fn new(number: usize, action: &Action, disk: &SimDisk) -> Option<Self> {
        let counter: fn(DiskCounts) -> u64 = match action {
            Action::Fuse(_) => |it| it.fuses_blown,
            Action::FailedSync => |it| it.syncs_failed,
            Action::LostWrite => |it| it.lost,
            Action::MisdirectedWrite => |it| it.misdirected,
            _ => return None,
        };
        Some(Self {
            number,
            disk: disk.clone(),
            counter,
            before: counter(disk.counts()),
        })
    }

    /// Returns whether this is the fault `number`, and it has had no effect.
    pub fn is_unfired(&self, number: usize) -> bool {
        self.number == number && (self.counter)(self.disk.counts()) == self.before
    }
}

/// The faults that a scenario's seeds have planned, and whether any seed has injected them.
#[derive(Clone, Debug, Default)]
pub struct FaultCoverage {
    seeds: u64,
    /// The outer key is the name of the fault, and the inner key is the number of the repeat.
    is_injected: BTreeMap<String, BTreeMap<i64, bool>>,
}

impl FaultCoverage {
    /// With fewer seeds, a gap in coverage can be chance. It is then reported, but is no failure.
    pub const SEEDS_MIN: u64 = 20;

    /// Adds a run. `names` are the scenario's `fault_names` for its seed, and `injected` holds the
    /// plan indexes of the faults that took effect.
    pub fn add(&mut self, names: Vec<(String, i64)>, injected: &[usize]) {
        self.seeds += 1;
        for (index, (name, repeat)) in names.into_iter().enumerate() {
            let repeats = self.is_injected.entry(name).or_default();
            *repeats.entry(repeat).or_default() |= injected.contains(&index);
        }
    }

    /// Returns one message for each fault that was never injected, or that lacks a repeat.
    pub fn gaps(&self) -> Vec<String> {
        let gaps = self.is_injected.iter().filter_map(|(name, repeats)| {
            let missing = repeats.iter().filter(|(_, is_injected)| !**is_injected);
            let missing = Vec::from_iter(missing.map(|(repeat, _)| repeat.to_string()));
            let numbers = list(&missing, 8);
            Some(match missing.len() {
                0 => return None,
                all if all == repeats.len() => format!("fault {name} was never injected"),
                1 => format!("repeat {numbers} of fault {name} was never injected"),
                _ => format!("repeats {numbers} of fault {name} were never injected"),
            })
        });
        gaps.collect()
    }

    /// Returns whether a gap remains although enough seeds have run.
    pub fn has_failed(&self) -> bool {
        self.seeds >= Self::SEEDS_MIN && !self.gaps().is_empty()
    }
}
