//! Reports a member that falls behind because the seed has shrunk a window.
//!
//! A window limits the work in flight, and so the work per round trip. In production, a leader has
//! 512 appends of 1 MiB in flight to each follower, and a member 16,384 reads. A seed can lower
//! both so far that its own clients overload the member, without any fault. That explains a delay
//! only while the window is seen to be the limit.

use quorate_core::protocol::interface::APPEND_BYTES_MAX;
use quorate_net::rt::tunable;
use quorate_proto::raftpb::{Message, MessageType};
use quorate_sim::engine::check::client::Condition;

use crate::world::{CATCH_UP, World};

const COUNTER: &str = "exempt: member, behind a window that the seed has shrunk";

/// Counts a member as overloaded once all of its few read permits have been taken for a while.
/// `converge.released` finds a permit that is never returned.
pub(crate) fn report_reads(world: &mut World) {
    let permits = tunable("reads in flight", usize::MAX, 4) as u64;
    let now = world.now();
    for machine in 0..world.members.len() {
        let mut usage = world.usage.get(&machine).into_iter().flat_map(|it| it());
        let is_full = usage.any(|(resource, used)| resource == "read permits" && used >= permits);
        drop(usage);
        let since = &mut world.members[machine].reads_full_since;
        *since = is_full.then(|| since.unwrap_or(now));
        if since.is_some_and(|it| now >= it + CATCH_UP) {
            world.disturb(Condition::Overload, machine);
            world.count(COUNTER);
        }
    }
}

/// Returns whether the seed has lowered both the number and the size of the appends in flight. The
/// names select the same values as in the member.
fn is_window_small() -> bool {
    let is_lowered = |name, value| tunable(name, value, 1) < value;
    is_lowered("consensus appends in flight", 512)
        && is_lowered("append", APPEND_BYTES_MAX as usize)
}

/// Counts the link to `follower` as slow if `message` brings it only entries that were committed
/// long ago. A repeated append does not count, so a follower that is stuck has no excuse.
pub(crate) fn on_send(world: &mut World, follower: usize, message: &Message) {
    let last = message.entries.last().map_or(0, |it| it.index);
    if message.kind() != Ok(MessageType::MsgApp) || last <= world.members[follower].sent_index {
        return;
    }
    world.members[follower].sent_index = last;
    let long_ago = world.now().saturating_sub(CATCH_UP);
    if last <= world.storage.committed_at(long_ago) && is_window_small() {
        world.disturb(Condition::SlowLink, follower);
        world.count(COUNTER);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::protocol::interface::Write;
    use quorate_proto::raftpb::Entry;
    use quorate_sim::engine::check::client::Failure;
    use quorate_sim_clients::member_log::MemberLog;
    use tokio::time::sleep;

    use super::*;
    use crate::contract::Caller;
    use crate::features::{Features, Route};
    use crate::options::Options;
    use crate::world;

    /// These sizes allow one append of 200 bytes in flight.
    const SMALL_WINDOW: u64 = 8_714_577_968_805_413_619;
    /// These sizes allow four reads in flight.
    const FOUR_READS: u64 = 4_277_655_869_109_293_288;

    fn entry(index: u64) -> Entry {
        Entry {
            index,
            term: 1,
            ..Entry::default()
        }
    }

    /// Commits three entries, and sends m1 each of `indexes` after a pause of five seconds. Returns
    /// whether m1 has an excuse after each append.
    fn excuses<const N: usize>(sizes: u64, indexes: [u64; N]) -> [bool; N] {
        let _sizes = quorate_core::primitives::sizes::vary(sizes);
        madsim::runtime::Runtime::new().block_on(async move {
            let mut options = Options::sample_with_plan(1).0;
            options.members = 3;
            World::begin(1, options, Features::default(), false);
            let mut log = MemberLog::default();
            log.record_write(&Write {
                entries: (1..=3).map(entry).collect(),
                ..Write::default()
            });
            world::with(|it| it.storage.follow(&log, 3, it.now()));
            let is_excused = |machine| {
                let caller = Caller::new(1, Route::Member(machine));
                world::with(|it| caller.cause(it, Failure::Unavailable, it.now()).is_some())
            };
            let mut excuses = [false; N];
            for (excuse, index) in excuses.iter_mut().zip(indexes) {
                sleep(Duration::from_secs(5)).await;
                let message = Message {
                    r#type: MessageType::MsgApp.into(),
                    entries: vec![entry(index)],
                    ..Message::default()
                };
                world::with(|it| on_send(it, 1, &message));
                *excuse = is_excused(1);
                assert!(!is_excused(2));
            }
            excuses
        })
    }

    #[test]
    fn a_small_window_excuses_a_follower_only_while_it_lags_and_advances() {
        let expected = [true, false, true, false];
        assert_eq!(excuses(SMALL_WINDOW, [1, 1, 3, 4]), expected);
    }

    /// Returns whether m1 has an excuse after it has used `permits` read permits for `time`.
    fn is_overloaded(sizes: u64, permits: u64, time: Duration) -> bool {
        let _sizes = quorate_core::primitives::sizes::vary(sizes);
        madsim::runtime::Runtime::new().block_on(async move {
            let mut options = Options::sample_with_plan(1).0;
            options.members = 3;
            World::begin(1, options, Features::default(), false);
            let usage = Box::new(move || vec![("read permits", permits)]);
            world::with(|it| it.usage.insert(1, usage));
            world::with(report_reads);
            sleep(time).await;
            world::with(report_reads);
            let caller = Caller::new(1, Route::Member(1));
            world::with(|it| caller.cause(it, Failure::Unavailable, it.now()).is_some())
        })
    }

    #[test]
    fn reads_excuse_a_member_only_while_they_fill_a_small_window() {
        assert!(is_overloaded(FOUR_READS, 4, CATCH_UP));
        assert!(!is_overloaded(FOUR_READS, 4, CATCH_UP / 2));
        assert!(!is_overloaded(FOUR_READS, 3, CATCH_UP));
        assert!(!is_overloaded(0, 16_384, CATCH_UP));
    }

    #[test]
    fn the_production_window_excuses_no_lag() {
        assert_eq!(excuses(0, [1, 2]), [false; 2]);
    }
}
