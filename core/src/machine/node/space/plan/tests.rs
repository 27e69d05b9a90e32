//! Tests of the plan for disk space, on measurements and on a model of a member's files.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::primitives::types::Time;

const MB: u64 = 1_000_000;
const SEGMENT: u64 = 64 * MB;

/// Returns a volume of `capacity` with a checkpoint, a new active segment and `closed` bytes of
/// WAL.
fn volume(capacity: u64, checkpoint: u64, closed: u64) -> DiskSpace {
    let active = wal::segment_bytes(SEGMENT, capacity);
    DiskSpace {
        free: capacity - checkpoint - closed - active,
        checkpoint,
        closed_segments: closed,
        active_segment: active,
        tail: active,
        segment_max: SEGMENT,
        ..DiskSpace::default()
    }
}

fn demand(data_bytes: u64) -> Demand {
    Demand {
        data_bytes,
        ..Demand::default()
    }
}

fn plan(space: DiskSpace, demand: Demand) -> Plan {
    let mut planner = Planner::default();
    planner.on_measured(Time(0), space);
    planner.plan(demand)
}

#[test]
fn the_example_in_the_module_documentation_is_correct() {
    let table = include_str!("mod.rs")
        .lines()
        .filter_map(|line| line.strip_prefix("//! |"));
    let rows: Vec<_> = table.skip(2).collect();
    assert!(!rows.is_empty(), "the table is missing");
    for row in rows {
        let cells: Vec<_> = row.split_terminator('|').map(str::trim).collect();
        let [_, data, wal, written, headroom, allowance, room, checkpoint] = cells[..] else {
            panic!("unexpected columns: {row}");
        };
        let bytes = |cell: &str| cell.parse::<i64>().unwrap() * MB as i64;
        let [data, wal, written] = [data, wal, written].map(|cell| bytes(cell) as u64);
        let mut space = volume(3400 * MB, data, wal - SEGMENT);
        space.unfinished = written;
        space.free -= written;
        let demand = Demand {
            writing_bytes: (written > 0).then_some(data),
            ..demand(data)
        };

        let capacity = Capacity::of(&space);
        let budget = Budget::on_one_volume(capacity, &Sizes::new(&space, capacity, demand));
        assert_eq!(budget.headroom_bytes, bytes(headroom), "{row}");
        let planned = plan(space, demand);
        assert_eq!(planned.allowance_bytes as i64, bytes(allowance), "{row}");
        assert_eq!(planned.room_bytes, bytes(room), "{row}");
        assert_eq!(planned.wants_checkpoint, checkpoint == "wanted", "{row}");
    }
}

#[test]
fn the_steps_come_in_order_as_the_wal_grows() {
    let at = |closed| plan(volume(3000 * MB, 1000 * MB, closed * MB), demand(1000 * MB));
    let steps = |it: Plan| {
        (
            it.is_space_low,
            it.wants_checkpoint,
            it.deletes_spare_segment,
            it.allowance_bytes == 0,
        )
    };
    assert_eq!(steps(at(100)), (false, false, false, false));
    assert_eq!(steps(at(500)), (true, true, false, false));
    assert_eq!(steps(at(780)), (true, true, true, false));
    assert_eq!(steps(at(830)), (true, true, true, true));
    assert!(
        at(830).room_bytes > 0,
        "a long WAL does not make a member full"
    );
}

#[test]
fn optional_files_go_before_they_cost_a_checkpoint() {
    let space = volume(3000 * MB, 1000 * MB, 64 * MB);
    let (free, optional) = (space.free - 700 * MB, 700 * MB);
    let planned = plan(
        DiskSpace {
            free,
            optional,
            ..space
        },
        demand(1000 * MB),
    );
    assert!(planned.is_space_low && !planned.wants_checkpoint);
    assert_eq!(
        planned.room_bytes,
        plan(space, demand(1000 * MB)).room_bytes
    );
}

#[test]
fn a_spool_costs_a_checkpoint_first_and_goes_only_when_the_next_one_needs_its_space() {
    let beside = |wal: u64, spools: u64| {
        let mut space = volume(3000 * MB, 1000 * MB, wal * MB);
        space.spools = spools * MB;
        space.free -= space.spools;
        plan(space, demand(1000 * MB))
    };
    let (without, with) = (beside(200, 0), beside(200, 500));
    assert!(without.spool_growth_bytes > 500 * MB && !without.wants_checkpoint);
    assert!(with.is_space_low && with.wants_checkpoint && !with.deletes_spools);
    assert_eq!(
        (with.allowance_bytes, with.room_bytes),
        (without.allowance_bytes, without.room_bytes)
    );
    assert!(beside(400, 500).deletes_spools);
}

#[test]
fn a_follower_keeps_space_for_its_leaders_snapshot() {
    let space = volume(3000 * MB, 1000 * MB, 0);
    let leader_data_bytes = Some(1400 * MB);
    assert!(plan(space, demand(1000 * MB)).room_bytes > 0);
    assert!(
        plan(
            space,
            Demand {
                leader_data_bytes,
                ..demand(1000 * MB)
            }
        )
        .room_bytes
            < 0
    );
}

#[test]
fn a_separate_wal_volume_limits_entries_but_not_the_data() {
    let space = DiskSpace {
        free: 2000 * MB,
        wal_free: Some(10 * MB),
        ..volume(9000 * MB, 1000 * MB, 500 * MB)
    };
    let planned = plan(DiskSpace { tail: 0, ..space }, demand(1000 * MB));
    assert!(planned.wants_checkpoint && planned.allowance_bytes == 0 && planned.room_bytes > 0);
}

#[test]
fn one_write_of_all_admitted_entries_fits_in_the_active_segment_or_a_new_one() {
    for (tail, free) in [(30, 0), (30, 20), (30, 40), (5, 100)] {
        let space = DiskSpace {
            tail: tail * MB,
            free: free * MB,
            ..volume(9000 * MB, 1000 * MB, 500 * MB)
        };
        let (limit, largest) = (plan(space, demand(MB)).wal_limit_bytes, tail.max(free) * MB);
        assert!((largest / 2..largest).contains(&limit), "{limit}");
    }
}

#[test]
fn the_last_megabytes_still_admit_a_delete_and_a_small_checkpoint() {
    let mut planner = Planner::default();
    let space = DiskSpace {
        tail: 800_000,
        free: 2_500_000,
        ..volume(64 * MB, MB, 0)
    };
    planner.on_measured(Time(0), space);
    assert!(planner.plan(demand(35_000)).wal_limit_bytes > 0);
    assert!(planner.barely_fits_now(35_000) && !planner.barely_fits_now(2_499_000));
}

#[test]
fn a_replaced_file_that_is_still_mapped_does_not_count_as_lost_space() {
    let (mut planner, before) = (Planner::default(), volume(2500 * MB, 1000 * MB, 0));
    let during = DiskSpace {
        free: before.free - 1000 * MB,
        ..before
    };
    planner.on_measured(Time(0), before);
    planner.on_replacing(Time(0), 1000 * MB);
    planner.on_measured(Time(1), during);
    assert!(planner.plan(demand(1000 * MB)).room_bytes > 0 && !planner.fits_now(1000 * MB));
    planner.on_measured(Time(0).after(Duration::from_secs(60)), during);
    assert!(
        planner.plan(demand(1000 * MB)).room_bytes < 0,
        "another program has the space"
    );
}

#[test]
fn a_loss_that_no_replaced_file_explains_counts_at_once() {
    let mut planner = Planner::default();
    planner.on_measured(Time(0), volume(64_000 * MB, 1000 * MB, 0));
    planner.on_replacing(Time(0), 1000 * MB);
    planner.on_measured(Time(1), volume(2000 * MB, 1000 * MB, 0));
    assert!(planner.plan(demand(1000 * MB)).room_bytes < 0);
}

/// `core/tests/node/space.rs` shows that more space or less data leads to the inputs of a recovery.
#[test]
fn every_state_and_input_keeps_the_quorum_and_leads_back_to_normal() {
    use SpaceState::*;
    let states = [Normal, SlowCheckpoint, AtLimit, WalOnly, Aside, LastResort];
    let mut reached = std::collections::BTreeSet::new();
    for (state, bits) in states
        .into_iter()
        .flat_map(|it| (0..=u8::MAX).map(move |bits| (it, bits)))
    {
        let bit = |number: u8| bits >> number & 1 == 1;
        let facts = Facts {
            is_at_limit: bit(0),
            is_shrinking: bit(1),
            can_store_or_checkpoint: bit(2),
            is_purging: bit(3),
            has_wal_only_allowance: bit(4),
            stays_stalled: bit(5),
            is_leader: bit(6),
            is_needed: bit(7),
        };
        let next = state.next(facts);
        reached.insert(next);
        let check =
            |holds: bool, rule| assert!(holds, "{rule}: {state:?} to {next:?} on {facts:?}");
        check(next.next(facts) == next, "no state oscillates");
        check(
            !facts.stays_stalled || next != Normal,
            "a stall is reported",
        );
        let is_essential = facts.is_needed || facts.is_leader && facts.stays_stalled;
        check(
            !is_essential || !matches!(next, WalOnly | Aside),
            "the quorum comes first",
        );
        check(
            next != LastResort || next.needs_alarm(true),
            "the last space is for deletes",
        );
        let recovered = Facts {
            is_at_limit: false,
            can_store_or_checkpoint: true,
            stays_stalled: false,
            ..facts
        };
        check(next.next(recovered) == Normal, "a shortage ends");
    }
    assert!(reached.into_iter().eq(states) && !Normal.needs_alarm(false));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Writes as much as each plan allows, and checkpoints only when it asks.
    #[test]
    fn constant_data_runs_indefinitely_on_the_smallest_volume(data in MB..20_000 * MB, extra in 0..100 * MB) {
        let capacity = volume_bytes_min(data) + extra;
        let (mut space, mut written) = (volume(capacity, data, 0), 0);
        while written < 10 * data {
            let planned = plan(space, demand(data));
            prop_assert!(planned.room_bytes >= 0, "{planned:?}");
            if planned.wants_checkpoint {
                prop_assert!(space.free >= data, "{space:?}");
                space.free += std::mem::take(&mut space.closed_segments);
                continue;
            }
            prop_assert!(planned.allowance_bytes > 0, "{space:?}");
            let bytes = planned.allowance_bytes.max(64 << 10).min(space.tail);
            (written, space.tail) = (written + bytes, space.tail - bytes);
            if space.tail == 0 {
                space.closed_segments += space.active_segment;
                space.active_segment = wal::segment_bytes(SEGMENT, space.free);
                (space.tail, space.free) = (space.active_segment, space.free - space.active_segment);
            }
        }
    }
}

#[test]
fn a_checkpoint_waits_for_a_snapshot_transfer_until_just_before_writes_would() {
    let serving = Demand {
        serves_snapshot: true,
        ..demand(1000 * MB)
    };
    let at = |closed| plan(volume(3000 * MB, 1000 * MB, closed * MB), serving);
    assert!(!at(700).wants_checkpoint);
    assert!(at(750).wants_checkpoint && at(750).allowance_bytes > 0);
}

#[test]
fn rejected_writes_leave_space_for_a_checkpoint_on_the_regained_volume() {
    let mut planner = Planner::default();
    planner.on_measured(Time(0), volume(3000 * MB, 1000 * MB, 0));
    let flooded = Demand {
        rejected_bytes: 10 * MB,
        ..demand(1000 * MB)
    };
    let admits_nothing = |closed: &u64| {
        planner.on_measured(Time(0), volume(2050 * MB, 1000 * MB, closed * MB));
        assert_eq!(
            planner.last_resort_allowance_bytes(demand(1000 * MB)),
            u64::MAX
        );
        planner.last_resort_allowance_bytes(flooded) == 0
    };
    let closed = (100..980).find(admits_nothing).unwrap();
    assert!(closed > 800);
    planner.on_measured(Time(0), volume(3000 * MB, 1000 * MB, closed * MB));
    assert!(planner.plan(flooded).wants_checkpoint);
}
