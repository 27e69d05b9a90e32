//! Random variants of a failing case that make many changes at once.
//!
//! Nearly any change shifts a run's timing, so a long run rarely survives a series of small steps,
//! and each step costs a whole run. A much shorter variant is less likely to fail, but hundreds of
//! them cost the same.

use std::time::Duration;

use super::Failing;
use super::knobs::Knob;
use super::passes::RESETS;
use crate::case::load::Work;
use crate::case::options::{Case, ComparisonOptions, Options, normalize, without_faults};
use crate::case::plan::{Target, Trigger};
use crate::runtime::random::{Purpose, Stream};
use crate::scenario::plain;

/// A few values of this size fill the smallest WAL segment.
const VALUE_BYTES: u64 = 4_000;
const SEGMENT_BYTES_MIN: u64 = 4_096;
/// A cluster needs about this many events to form.
const EVENTS_MIN: u64 = 250;
/// The limit on the heartbeat interval, at which a lease's TTL takes only a few heartbeats.
const TICK_MAX: Duration = Duration::from_secs(1);

const CHANGES: &[fn(&mut Options, &mut Stream)] = &[
    drop_faults,
    drop_clients,
    drop_members,
    drop_settings,
    fewer_ticks,
    longer_ticks,
    fill_storage_sooner,
    skip_time,
    compress_time,
    move_end,
    change_pace,
    change_number,
];

/// Returns variant `number` of `failing`, and the events within which it must fail. That limit is at
/// most `events_max`, and lower for bolder variants.
pub(super) fn variant(failing: &Failing, number: u64, events_max: u64) -> (Case, u64) {
    let stream = &mut Stream::new(number, Purpose::Plan, 50);
    let mut case = failing.case.clone();
    let options = &mut case.options;
    if options.suits_backup_scripts() {
        return (case.with_seed(number), events_max);
    }
    // Nothing after the failure has contributed to it.
    options.safety_ns = options.safety_ns.min(failing.simulated_ns * 5 / 4);
    options.plan = without_faults(
        &options.plan,
        |it| matches!(options.plan[it].from, Trigger::At(ns) if ns > failing.simulated_ns),
    );
    // Each limit gets the same total of events.
    let halvings = stream
        .between(1, 2 * (events_max / EVENTS_MIN).clamp(1, 16))
        .ilog2();
    let halvings = halvings.min((events_max / EVENTS_MIN).max(1).ilog2());
    for _ in 0..stream.between(1, 3) + 4 * u64::from(halvings) {
        stream.pick(CHANGES)(options, stream);
    }
    normalize(options);
    if stream.chance(500_000) {
        case.seed = stream.below(10_000);
    }
    (case, events_max >> halvings)
}

fn drop_faults(options: &mut Options, stream: &mut Stream) {
    let ppm = *stream.pick(&[150_000, 500_000]);
    let dropped = Vec::from_iter(options.plan.iter().map(|_| stream.chance(ppm)));
    options.plan = without_faults(&options.plan, |it| dropped[it]);
}

fn drop_clients(options: &mut Options, stream: &mut Stream) {
    let groups = &mut options.load.groups;
    for index in (0..groups.len()).rev() {
        match stream.below(3) {
            0 if groups.len() > 1 => drop(groups.remove(index)),
            1 => groups[index].clients = groups[index].clients.div_ceil(2),
            _ => {}
        }
    }
}

fn drop_members(options: &mut Options, stream: &mut Stream) {
    options.members = options.members.min(*stream.pick(&[1, 2, 3, 3]));
    // With other timing, another member has the role that the fault needs.
    for fault in &mut options.plan {
        if matches!(fault.target, Target::Member(_)) && stream.chance(300_000) {
            fault.target = stream.pick(&[Target::Leader, Target::Follower]).clone();
        }
    }
}

fn drop_settings(options: &mut Options, stream: &mut Stream) {
    let defaults = plain();
    if stream.chance(500_000) {
        options.comparisons = ComparisonOptions::NEVER;
        options.core_first = false;
    }
    for reset in RESETS.iter().filter(|_| stream.chance(200_000)) {
        reset(options, &defaults);
    }
}

/// Sends fewer heartbeats within about the same election timeout.
fn fewer_ticks(options: &mut Options, stream: &mut Stream) {
    let ticks = options.election_ticks.min(*stream.pick(&[2, 3, 5]));
    let tick = (options.election() / ticks).min(TICK_MAX);
    Knob::Heartbeat.set(options, Knob::Heartbeat.round(tick.as_nanos() as u64));
    Knob::ElectionTicks.set(options, u64::from(ticks));
}

/// Slows everything down, so that fixed timers, such as a lease's TTL, take fewer events.
fn longer_ticks(options: &mut Options, stream: &mut Stream) {
    let factor = *stream.pick(&[2, 5, 10]);
    if options.tick * factor <= TICK_MAX {
        scale(options, 100 * u64::from(factor), |it| {
            is_schedule(it) || matches!(it, Knob::Heartbeat | Knob::ThinkTime(_))
        });
    }
}

/// Reaches a new WAL segment and a checkpoint in fewer writes.
fn fill_storage_sooner(options: &mut Options, stream: &mut Stream) {
    let (can_fill_up, storage) = (options.can_fill_up(), &mut options.storage);
    storage.segment_bytes = SEGMENT_BYTES_MIN;
    storage.log_bytes_in_memory_max = 0;
    if stream.chance(500_000) {
        storage.checkpoint_bytes_min = storage.checkpoint_bytes_min.min(1_000);
    }
    for group in &mut options.load.groups {
        if matches!(group.work, Work::Put | Work::Mixed { .. } | Work::Txn) && !can_fill_up {
            group.value_bytes_max = group.value_bytes_max.max(VALUE_BYTES);
        }
    }
}

/// Cuts a period out of the schedule. The later faults keep their distances.
fn skip_time(options: &mut Options, stream: &mut Stream) {
    let end_ns = stream.between(0, options.safety_ns);
    let start_ns = stream.between(0, end_ns) >> stream.below(6);
    let shift = |ns: u64| ns - (ns.clamp(start_ns, end_ns) - start_ns);
    options.safety_ns = shift(options.safety_ns);
    for fault in &mut options.plan {
        if let Trigger::At(from_ns) = &mut fault.from {
            if let Trigger::At(length_ns) = &mut fault.until {
                *length_ns = shift(*from_ns + *length_ns) - shift(*from_ns);
            }
            *from_ns = shift(*from_ns);
        }
    }
}

fn compress_time(options: &mut Options, stream: &mut Stream) {
    let with_clients = stream.chance(500_000);
    scale(options, *stream.pick(&[12, 25, 50, 75]), |it| {
        is_schedule(it) || with_clients && matches!(it, Knob::ThinkTime(_))
    });
}

/// An earlier end brings the final checks forward, and a later end may make them unnecessary.
fn move_end(options: &mut Options, stream: &mut Stream) {
    scale(options, *stream.pick(&[25, 50, 75, 300]), |it| {
        it == Knob::Duration
    });
}

fn change_pace(options: &mut Options, stream: &mut Stream) {
    for group in 0..options.load.groups.len() {
        let percent = *stream.pick(&[25, 100, 200, 500]);
        scale(options, percent, |it| it == Knob::ThinkTime(group));
    }
}

fn change_number(options: &mut Options, stream: &mut Stream) {
    let knob = *stream.pick(&Knob::all(options));
    scale(options, *stream.pick(&[1, 25, 50, 80]), |it| it == knob);
    for fault in &mut options.plan {
        if let Trigger::Event { occurrence, .. } = &mut fault.from {
            *occurrence = stream.between(1, *occurrence);
        }
    }
}

fn is_schedule(knob: Knob) -> bool {
    matches!(
        knob,
        Knob::Duration | Knob::FaultStart(_) | Knob::FaultDuration(_)
    )
}

fn scale(options: &mut Options, percent: u64, is_scaled: impl Fn(Knob) -> bool) {
    /// Repeated changes must not outgrow what a scenario file can express.
    const HOUR_NS: u64 = 3_600_000_000_000;
    for knob in Knob::all(options).into_iter().filter(|it| is_scaled(*it)) {
        if let Some(number) = knob.get(options) {
            let scaled = number.saturating_mul(percent) / 100;
            knob.set(
                options,
                scaled.clamp(knob.min().min(number), HOUR_NS.max(number)),
            );
        }
    }
}
