//! Compares the plan with the previous one (`old`), on seeded random inputs.

use super::*;
use crate::primitives::types::Time;

const CASES: u64 = 500_000;
/// Each case measures this many times, and so compares at least as many inputs.
const MEASUREMENTS: usize = 3;
/// The sizes of files are summed before they are clamped, so larger ones overflow in both plans.
const FILE_BYTES_MAX: u64 = 1 << 60;

struct Generator {
    state: u64,
    /// The typical size in this case.
    scale: u64,
    /// Most sizes are multiples of this one, so that sums are often equal.
    grain: u64,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut new = Self {
            state: seed.wrapping_mul(0xd134_2543_de82_ef95),
            scale: 0,
            grain: 1,
        };
        new.scale = new.pick(&[
            8,
            1 << 12,
            1 << 17,
            1 << 21,
            1 << 27,
            1 << 31,
            1 << 40,
            1 << 56,
        ]);
        new.grain = new.pick(&[1, 1, new.scale / 8]);
        new
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.state = (self.state ^ (self.state >> 29))
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(0x1405_7b7e_f767_814f);
        ((u128::from(self.state) * u128::from(bound)) >> 64) as u64
    }

    fn pick(&mut self, values: &[u64]) -> u64 {
        values[self.below(values.len() as u64) as usize]
    }

    fn size(&mut self) -> u64 {
        match self.below(40) {
            0 => self.pick(&[(1 << 56) - 1, 1 << 56, (1 << 56) + 1, FILE_BYTES_MAX]),
            1..=6 => 0,
            7..=9 => (1 << self.below(27)) + self.below(3) - 1,
            10..=17 => self.below(self.scale / 8),
            _ => self.below(self.scale / self.grain + 1) * self.grain,
        }
    }

    fn free(&mut self) -> u64 {
        match self.below(30) {
            0 => u64::MAX - self.below(2),
            _ => self.size() * self.pick(&[1, 1, 3, 8]),
        }
    }

    fn space(&mut self, has_two_volumes: bool) -> DiskSpace {
        let proportional = self.size();
        DiskSpace {
            free: self.free(),
            wal_free: has_two_volumes.then(|| self.free()),
            checkpoint: self.size(),
            unfinished: self.size() * self.below(2),
            optional: self.size() * self.below(2),
            spools: self.size() * self.below(2),
            closed_segments: self.size(),
            active_segment: self.size(),
            tail: self.size(),
            spare_segment: self.size() * self.below(2),
            segment_max: self.pick(&[0, 4096, 131_076, 64_000_000, u64::MAX, proportional]),
        }
    }

    fn demand(&mut self, space: &DiskSpace) -> Demand {
        let threshold = (space.segment_max / 4).max(32 << 10) / 4;
        let rejected = self.size();
        Demand {
            data_bytes: self.size(),
            leader_data_bytes: (self.below(2) == 0).then(|| self.free()),
            writing_bytes: (self.below(2) == 0).then(|| self.size()),
            shrinkage_bytes: self.size() * self.below(2),
            serves_snapshot: self.below(2) == 0,
            rejected_bytes: self.pick(&[rejected, threshold, threshold + 1, u64::MAX]),
        }
    }
}

/// Every result of a planner for one demand.
#[derive(Debug, PartialEq)]
struct Results {
    plan: old::Plan,
    without_releases: old::Plan,
    allowances: [u64; 2],
    fits: [bool; 2],
    capacity: [i64; 2],
    floor: i64,
}

impl Results {
    fn of_old(planner: &old::Planner, demand: Demand) -> Self {
        let demand = old::Demand {
            data: demand.data_bytes,
            leader_data: demand.leader_data_bytes,
            writing: demand.writing_bytes,
            shrinkage: demand.shrinkage_bytes,
            serves_snapshot: demand.serves_snapshot,
            rejected: demand.rejected_bytes,
        };
        Self {
            plan: planner.plan(demand),
            without_releases: planner.plan_without_releases(demand),
            allowances: [planner.overdraft(demand), planner.last_resort(demand)],
            fits: [planner.fits(demand.data), planner.barely_fits(demand.data)],
            capacity: planner.space.capacity(),
            floor: planner.space.floor(),
        }
    }

    fn of_new(planner: &Planner, demand: Demand) -> Self {
        let convert = |plan: Plan| old::Plan {
            allowance: plan.allowance_bytes,
            wal_limit: plan.wal_limit_bytes,
            room: plan.room_bytes,
            will_fit: plan.checkpoint_will_fit,
            wants_checkpoint: plan.wants_checkpoint,
            is_short: plan.is_space_low,
            drops_spare: plan.deletes_spare_segment,
            drops_spools: plan.deletes_spools,
            spool_room: plan.spool_growth_bytes,
        };
        let capacity = Capacity::of(&planner.space);
        Self {
            plan: convert(planner.plan(demand)),
            without_releases: convert(planner.plan_without_releases(demand)),
            allowances: [
                planner.wal_only_allowance_bytes(demand),
                planner.last_resort_allowance_bytes(demand),
            ],
            fits: [
                planner.fits_now(demand.data_bytes),
                planner.barely_fits_now(demand.data_bytes),
            ],
            capacity: [capacity.checkpoint_volume_bytes, capacity.wal_volume_bytes],
            floor: floor_bytes(&planner.space),
        }
    }

    fn decisions(&self) -> [bool; 10] {
        let plan = self.plan;
        [
            plan.will_fit,
            plan.wants_checkpoint,
            plan.is_short,
            plan.drops_spare,
            plan.drops_spools,
            plan.room >= 0,
            plan.allowance > 0,
            self.allowances[1] == u64::MAX,
            self.fits[0],
            self.fits[1],
        ]
    }
}

#[derive(Default)]
struct Planners {
    old: old::Planner,
    new: Planner,
}

impl Planners {
    fn compare(&self, demand: Demand, inputs: &mut u64) -> [bool; 10] {
        let expected = Results::of_old(&self.old, demand);
        let found = Results::of_new(&self.new, demand);
        assert_eq!(found, expected, "{:?} {demand:?}", self.old);
        *inputs += 1;
        expected.decisions()
    }

    /// Bisects the data size down to the byte at which a decision changes, and returns whether one
    /// does. Every step is compared.
    fn compare_at_boundary(&self, demand: Demand, decision: usize, inputs: &mut u64) -> bool {
        let mut decide = |data_bytes| {
            let demand = Demand {
                data_bytes,
                ..demand
            };
            self.compare(demand, inputs)[decision]
        };
        let (mut low, mut high) = (0, demand.data_bytes * 8);
        let at_low = decide(low);
        if decide(high) == at_low {
            return false;
        }
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if decide(middle) == at_low {
                low = middle;
            } else {
                high = middle;
            }
        }
        true
    }
}

/// Returns `space` after a loss of free space near one of the limits of an ignored loss.
fn after_loss(space: DiskSpace, data_bytes: u64, random: &mut Generator) -> DiskSpace {
    let files = space.checkpoint + space.unfinished + space.closed_segments + space.active_segment;
    let other = random.size();
    let loss = random.pick(&[space.segment_max / 2, files + data_bytes, other]) + random.below(2);
    DiskSpace {
        free: space.free.saturating_sub(loss),
        wal_free: space.wal_free.map(|it| it.saturating_sub(loss)),
        ..space
    }
}

#[test]
fn both_planners_agree() {
    let (mut inputs, mut boundaries) = (0, [0; 10]);
    for seed in 0..CASES {
        let mut random = Generator::new(seed);
        let mut planners = Planners::default();
        let (mut now, mut space) = (Time(0), random.space(seed % 2 == 0));
        for _ in 0..MEASUREMENTS {
            planners.old.on_measured(now, space);
            planners.new.on_measured(now, space);
            let demand = random.demand(&space);
            planners.compare(demand, &mut inputs);
            if random.below(10) == 0 {
                let decision = random.below(10) as usize;
                let has_boundary = planners.compare_at_boundary(demand, decision, &mut inputs);
                boundaries[decision] += u64::from(has_boundary);
            }

            if random.below(3) > 0 {
                planners.old.on_replacing(now, demand.data_bytes);
                planners.new.on_replacing(now, demand.data_bytes);
            }
            let deadline_ns = (10 + (demand.data_bytes >> 25)).saturating_mul(1_000_000_000);
            let wait_ns = random.pick(&[0, 1, deadline_ns - 1, deadline_ns]);
            now = Time(now.0.saturating_add(wait_ns));
            assert_eq!(
                planners.new.awaits_release(now),
                planners.old.was_replacing(now)
            );
            space = match random.below(8) {
                0 => random.space(space.wal_free.is_none()),
                1 | 2 => random.space(space.wal_free.is_some()),
                _ => after_loss(space, demand.data_bytes, &mut random),
            };
        }
    }
    println!("compared {inputs} inputs; boundaries per decision: {boundaries:?}");
    assert!(boundaries.iter().all(|count| *count > 0));
}

#[test]
fn both_sizings_agree() {
    for seed in 0..2 * CASES {
        let mut random = Generator::new(seed);
        let (data, large_data, file) = (random.size(), random.free(), random.free());
        assert_eq!(volume_bytes_min(data), old::volume_bytes_min(data));
        assert_eq!(
            migration_bytes_min(large_data, file, seed % 2 == 0),
            old::migration_bytes_min(large_data, file, seed % 2 == 0)
        );
    }
}

#[test]
fn both_state_machines_agree_on_every_input() {
    let states = [
        (SpaceState::Normal, old::SpaceState::Normal),
        (SpaceState::SlowCheckpoint, old::SpaceState::Stalled),
        (SpaceState::AtLimit, old::SpaceState::Full),
        (SpaceState::WalOnly, old::SpaceState::Overdrawn),
        (SpaceState::Aside, old::SpaceState::Aside),
        (SpaceState::LastResort, old::SpaceState::LastResort),
    ];
    for (new, old) in states {
        assert_eq!(new.is_full(), old.is_full());
        assert_eq!(new.cannot_free_space(), old.is_stuck());
        for bits in 0..=u8::MAX {
            let bit = |number: u8| bits >> number & 1 == 1;
            let new_next = new.next(Facts {
                is_at_limit: bit(0),
                is_shrinking: bit(1),
                can_store_or_checkpoint: bit(2),
                is_purging: bit(3),
                has_wal_only_allowance: bit(4),
                stays_stalled: bit(5),
                is_leader: bit(6),
                is_needed: bit(7),
            });
            let old_next = old.next(old::Facts {
                is_outgrown: bit(0),
                is_shrinking: bit(1),
                can_store_or_checkpoint: bit(2),
                is_purging: bit(3),
                can_overdraw: bit(4),
                is_stalled: bit(5),
                is_leader: bit(6),
                is_needed: bit(7),
            });
            assert!(states.contains(&(new_next, old_next)), "{new:?} {bits:b}");
            assert_eq!(new.needs_alarm(bit(0)), old.needs_alarm(bit(0)));
        }
    }
}
