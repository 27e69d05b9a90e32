//! Generates the faults of a seed when no scenario is given.
//!
//! The plan cannot know what the program does, so it holds faults for every class of traffic, and
//! those whose trigger never occurs do not start. The variants rotate with the seed, so that any
//! eight consecutive seeds cover all of them.

use std::time::Duration;

use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim::scenario::chaos::{Fault, Kind, Node, Traffic, Trigger};

/// The faults that make a member or the cluster unusable for a while. A wave has only one, so that
/// a quorum always remains and the program has time to recover.
const OUTAGES: [(Kind, Node); 8] = [
    (Kind::Partition, Node::Any),
    (Kind::NoSpace, Node::Any),
    (Kind::Transfer, Node::Any),
    (Kind::Crash, Node::Any),
    (Kind::Blackhole, Node::Any),
    (Kind::Reset, Node::Any),
    (Kind::Crash, Node::Leader),
    (Kind::Overload, Node::Any),
];

/// The time between two waves of faults. It exceeds the longest outage plus the random offsets.
const WAVE_INTERVAL: Duration = Duration::from_secs(6);
/// A longer run has its waves further apart, which bounds the size of a plan.
const WAVES_MAX: u32 = 200;

/// The inputs that differ between runs.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) faults: Vec<Fault>,
    /// The time after the start of the plan at which the faults stop.
    pub(crate) safety: Duration,
    /// Whether the plan starts when the program is ready, instead of at its first request.
    pub(crate) awaits_readiness: bool,
    /// The longest TTL that a lease expiry waits for. It revokes a lease with a longer one.
    pub(crate) expiry_wait_max: Duration,
    pub(crate) lease_ttl_max: Option<Duration>,
}

/// Returns the kinds of fault that a plan includes unless the user chooses.
pub(crate) fn default_kinds(has_auth: bool) -> Vec<Kind> {
    let is_default = |kind: &Kind| match kind {
        Kind::Restore | Kind::LeaseRevoke => false,
        Kind::TokenExpiry => has_auth,
        _ => true,
    };
    let kinds = Kind::NAMES.into_iter().map(|(_, kind)| kind);
    kinds.filter(is_default).collect()
}

/// Returns the faults for `seed`, which are all of one of the `kinds`. They come in waves, of
/// which the last begins before `horizon`.
pub(crate) fn generate(seed: u64, kinds: &[Kind], horizon: Duration) -> Vec<Fault> {
    let mut outages = OUTAGES.to_vec();
    outages.push((Kind::Restore, Node::Any));
    outages.retain(|(kind, _)| kinds.contains(kind));
    let mut plan = Generator {
        random: Stream::new(seed, Purpose::Plan, 0),
        faults: Vec::new(),
    };
    plan.add_message_faults(seed, 1);
    plan.add_outage(seed, &outages);
    // These faults reach the later parts of a test suite that is too fast for a second wave.
    if seed % 3 == 2 {
        let scale = 20 << plan.random.below(6);
        plan.add_message_faults(seed / 3, scale);
    }
    let interval = WAVE_INTERVAL.max(Duration::from_secs((horizon / WAVES_MAX).as_secs()));
    for wave in (1..).take_while(|wave| interval * *wave < horizon) {
        let mut offset = || Duration::from_millis(plan.random.below(15) * 100);
        let since = interval * wave - offset() / 2;
        let outage_at = since + offset();
        // A step of three visits all eight variants.
        let (variant, first) = (seed.wrapping_add(3 * u64::from(wave)), plan.faults.len());
        plan.add_message_faults(variant, 1);
        plan.faults[first..]
            .iter_mut()
            .for_each(|it| it.since = since);
        // Outages that waited for messages would pile up while a service is idle.
        if let Some(outage) = plan.add_outage(variant, &outages) {
            outage.trigger = Trigger::At(outage_at);
        }
    }
    // Leaving out the other kinds last keeps the remaining faults of a seed the same.
    plan.faults.retain(|fault| kinds.contains(&fault.kind));
    plan.faults
}

struct Generator {
    random: Stream,
    faults: Vec<Fault>,
}

impl Generator {
    fn add_outage(&mut self, seed: u64, outages: &[(Kind, Node)]) -> Option<&mut Fault> {
        let (kind, node) = outages[seed.checked_rem(outages.len() as u64)? as usize];
        let duration_ms = match kind {
            Kind::Transfer | Kind::Reset => (0, 0),
            Kind::NoSpace | Kind::Overload | Kind::Restore => (800, 1500),
            _ => (2400, 2800),
        };
        let fault = self.add(kind, Traffic::Any, (2, 16), duration_ms);
        fault.node = node;
        Some(fault)
    }

    /// Adds the faults that affect single messages. `scale` multiplies their occurrences.
    fn add_message_faults(&mut self, seed: u64, scale: u64) {
        let within = |last: u64| (scale, last * scale);
        let hold_ms = if seed % 4 == 3 { (500, 1500) } else { (0, 0) };
        self.add(Kind::LostResponse, Traffic::Write, within(8), hold_ms);
        self.add(Kind::LostResponse, Traffic::Txn, within(16), (0, 0));
        if seed % 2 == 1 {
            self.add(Kind::LostRequest, Traffic::Write, within(24), (0, 0));
            self.add(Kind::TokenExpiry, Traffic::Any, within(24), (0, 0));
            self.add(Kind::Compact, Traffic::Any, within(24), (0, 0));
        }
        if seed % 4 == 1 || seed % 4 == 2 {
            self.add(Kind::LeaseExpiry, Traffic::KeepAlive, within(2), (0, 0));
        }
        if seed % 8 == 5 {
            self.add(Kind::LeaseRevoke, Traffic::KeepAlive, within(2), (0, 0));
        }
        if seed.is_multiple_of(2) {
            self.add(Kind::Delay, Traffic::Watch, within(1), (200, 400));
        }
        // A partition or a blackhole is most revealing if a watch is still on its member.
        let (kind, duration_ms) = match seed % 4 {
            0 => (Kind::WatchStall, (300, 800)),
            // A shorter gap proves nothing, because a new watch may not have been confirmed yet.
            _ => (Kind::WatchReset, (300, 500)),
        };
        let watch = self.add(kind, Traffic::WatchEvent, within(8), duration_ms);
        watch.compact = seed % 4 != 2;
    }

    fn add(
        &mut self,
        kind: Kind,
        traffic: Traffic,
        (first, last): (u64, u64),
        (shortest_ms, longest_ms): (u64, u64),
    ) -> &mut Fault {
        // The smaller of two samples favors early messages, which short programs reach too.
        let mut sample = || self.random.between(first, last);
        let trigger = Trigger::after(traffic, sample().min(sample()));
        let duration_ms = self.random.between(shortest_ms / 50, longest_ms / 50) * 50;
        let duration = Duration::from_millis(duration_ms);
        self.faults.push(Fault::new(kind, trigger, duration));
        self.faults.last_mut().expect("a fault was just added")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_sim::scenario::chaos::{Script, write};

    use super::*;

    #[test]
    fn any_eight_consecutive_seeds_cover_exactly_the_default_kinds() {
        let kinds = default_kinds(true);
        for first in [0, 5, 1001] {
            let faults = (first..first + 8).flat_map(|seed| generate(seed, &kinds, Duration::ZERO));
            let covered: BTreeSet<_> = faults.map(|fault| fault.kind).collect();
            assert_eq!(Vec::from_iter(covered), kinds);
        }
        assert!(!kinds.contains(&Kind::Restore));
    }

    #[test]
    fn every_plan_can_be_saved_as_a_scenario() {
        let kinds = Kind::NAMES.map(|(_, kind)| kind);
        for seed in (0..100).chain([u64::MAX]) {
            let faults = generate(seed, &kinds, 3 * WAVE_INTERVAL);
            let script = Script::parse("plan.toml", &write("plan", &faults)).unwrap();
            assert_eq!(script.faults(0), faults);
        }
    }

    #[test]
    fn outages_span_the_whole_run_without_overlapping() {
        for (seed, horizon) in (0..20).zip([60, 86_400].map(Duration::from_secs).repeat(10)) {
            let mut end = Duration::ZERO;
            for fault in &generate(seed, &[Kind::Partition], horizon)[1..] {
                let Trigger::At(start) = fault.trigger else {
                    panic!("{fault}")
                };
                assert!(end < start && start < end + horizon / 8, "{fault}");
                end = start + fault.duration;
            }
            assert!(end > horizon * 9 / 10);
        }
    }
}
