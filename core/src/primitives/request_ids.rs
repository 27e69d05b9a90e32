//! Generates request IDs in etcd's format, without reusing IDs across restarts.
//!
//! A member uses the ID to match an applied Raft entry to the waiting request. If it reused the ID
//! of a request that is still in flight, it would deliver the wrong response.
//!
//! etcd prevents reuse by deriving its first ID from the wall clock. That is unreliable, because
//! the clock can be set back or can start at the same time on every boot. Also, above 256 requests
//! per millisecond, the timestamp in the IDs advances faster than the clock.
//!
//! A Quorate member therefore also looks up its own earlier IDs in its Raft log, and starts with a
//! higher ID. It adds a margin to skip the IDs of proposals that were still in flight to the
//! leader. In case it used other IDs that are not in the log, it also adds a random offset of up to
//! about a minute to the timestamp.
//!
//! ```text
//!   63        48 47                            8 7         0
//!   ├─ member ──┼─ start time in milliseconds ──┼─ counter ─┤
//! ```
//!
//! The counter overflows into the time bits by design.

use prost::Message;
use quorate_proto::etcdserverpb::RequestHeader;
use quorate_proto::raftpb::{ConfChange, Entry, EntryType};

use crate::primitives::types::MemberId;

/// The width of an ID's counter field.
const COUNT_BITS: u32 = 8;
/// The width of an ID's timestamp field.
const TIME_BITS: u32 = 40;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

/// The gap that a restarted member leaves after the last of its own request IDs in the Raft log.
/// The gap is added to the ID's timestamp field, so its unit is milliseconds.
///
/// The gap avoids reusing the IDs of proposals that were still on their way to the leader when the
/// member stopped. It covers one minute of IDs at 256,000 requests per second.
const IN_FLIGHT_MS: u64 = 60_000;

/// The exclusive upper bound, in milliseconds, of a random offset that is added to the process's
/// start time. The sum is part of every request ID. The offset lets two restarts use different IDs
/// even if the clock shows the same time at both.
const JITTER_MS: u64 = 1 << 16;

/// A generator of request IDs in etcd's format: 16 bits of member ID, 40 bits of the generator's
/// start time, and an 8-bit counter. The counter deliberately overflows into the time bits. If a
/// member has `n` generators, each starts at a different offset and counts in steps of `n`, so no
/// two generators return the same ID.
#[derive(Clone, Debug)]
pub struct RequestIds {
    prefix: u64,
    next: u64,
    step: u64,
}

impl RequestIds {
    /// Creates one of a member's request ID generators. The member has `slots` generators, and
    /// `slot` is the zero-based index of this one. `begin_ms` is the initial value of the timestamp
    /// field in the IDs.
    pub fn new(member: MemberId, begin_ms: u64, slot: u64, slots: u64) -> Self {
        assert!(
            slot < slots,
            "generator number {slot} must be below the generator count {slots}"
        );
        let suffix = (begin_ms & TIME_MASK) << COUNT_BITS;
        Self {
            prefix: (member.0 & 0xffff) << (TIME_BITS + COUNT_BITS),
            next: suffix + 1 + slot,
            step: slots,
        }
    }

    /// Returns the next ID.
    pub fn take(&mut self) -> u64 {
        let id = self.prefix | (self.next & ((1 << (TIME_BITS + COUNT_BITS)) - 1));
        self.next += self.step;
        id
    }
}

/// Returns the timestamp that a member puts into its first request ID after it starts.
///
/// The result is the later of these two times, plus random jitter:
///
/// - The wall clock time.
/// - A time later than the timestamp of every request ID that the member might have used before the
///   restart.
pub(crate) fn begin_ms(member: MemberId, unix_ms: u64, entropy: u64, entries: &[Entry]) -> u64 {
    let own_ids = entries
        .iter()
        .filter_map(id_of)
        .filter(|id| id >> (TIME_BITS + COUNT_BITS) == member.0 & 0xffff);
    let begin_ms = own_ids.fold(unix_ms, |begin_ms, id| {
        let free_ms = (id >> COUNT_BITS) + 1 + IN_FLIGHT_MS;
        // The 40-bit timestamp wraps around every 35 years. `free_ms` therefore counts as later
        // than `begin_ms` only if it is ahead by less than half of that period.
        let ahead_ms = free_ms.wrapping_sub(begin_ms) & TIME_MASK;
        let is_later = ahead_ms < 1 << (TIME_BITS - 1);
        begin_ms + if is_later { ahead_ms } else { 0 }
    });
    begin_ms + entropy % JITTER_MS
}

/// Returns the request ID that an entry was proposed with.
fn id_of(entry: &Entry) -> Option<u64> {
    let data = entry.data.as_deref()?;
    match entry.kind() {
        Ok(EntryType::EntryNormal) => Some(HeaderOnlyRequest::decode(data).ok()?.header?.id),
        Ok(EntryType::EntryConfChange) => ConfChange::decode(data).ok()?.id,
        _ => None,
    }
}

/// Decodes only the header of an `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
struct HeaderOnlyRequest {
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::testing::requests::{put_request, raft_request};

    const MEMBER: MemberId = MemberId(0x8e9e_05c5_2164_694d);
    const NOW_MS: u64 = 1_700_000_000_000;

    fn ids(begin_ms: u64) -> RequestIds {
        RequestIds::new(MEMBER, begin_ms, 0, 1)
    }

    fn entry(id: u64) -> Entry {
        let request = pb::InternalRaftRequest {
            header: Some(RequestHeader {
                id,
                ..RequestHeader::default()
            }),
            ..raft_request!(put: put_request("key", "", 0))
        };
        Entry {
            data: Some(request.encode_to_vec().into()),
            ..Entry::default()
        }
    }

    #[test]
    fn first_request_id_equals_etcds() {
        let mut ids = ids(begin_ms(MEMBER, NOW_MS, 0, &[]));
        assert_eq!(ids.take(), 0x694d_8bcf_e568_0001);
        assert_eq!(ids.take(), 0x694d_8bcf_e568_0002);
    }

    #[test]
    fn generators_of_one_member_never_collide() {
        let mut seen = std::collections::BTreeSet::new();
        for slot in 0..3 {
            let mut ids = RequestIds::new(MemberId(7), 5, slot, 3);
            for _ in 0..1000 {
                assert!(seen.insert(ids.take()));
            }
        }
    }

    #[test]
    fn ids_are_never_reused_after_clock_changes() {
        let mut used = std::collections::BTreeSet::new();
        let mut log = Vec::new();
        // Each loop iteration simulates a restart at the wall-clock time `unix_ms`. Across the
        // restarts, the clock moves forward, goes back by a day, repeats a reading, and finally
        // reaches the point where the 40-bit timestamp in a request ID wraps around.
        let hours = [0, 30, 6, 6, 6, 0];
        let times = hours.map(|hour| NOW_MS + hour * 3_600_000);
        for unix_ms in times.into_iter().chain([2 * TIME_MASK, 0, 2 * TIME_MASK]) {
            let mut ids = ids(begin_ms(MEMBER, unix_ms, 0, &log));
            for _ in 0..10 {
                let id = ids.take();
                assert!(used.insert(id), "ID {id:x} was reused at {unix_ms}");
                log.push(entry(id));
            }
            // These IDs are in flight to the leader when the process exits, so the local log lacks
            // them.
            used.extend((0..1000).map(|_| ids.take()));
        }
    }

    #[test]
    fn restarts_with_an_empty_log_differ_by_the_jitter() {
        let starts = [7, 7 + JITTER_MS, 8].map(|entropy| begin_ms(MEMBER, NOW_MS, entropy, &[]));
        assert_eq!(starts, [7, 7, 8].map(|later_ms| NOW_MS + later_ms));
    }

    #[test]
    fn ids_start_at_the_wall_clock_if_the_log_is_not_ahead() {
        let old = ids(NOW_MS).take();
        let later_ms = NOW_MS + IN_FLIGHT_MS + 1;
        assert_eq!(begin_ms(MEMBER, later_ms, 0, &[entry(old)]), later_ms);
        let other = MemberId(MEMBER.0 + 1);
        assert_eq!(begin_ms(other, NOW_MS, 0, &[entry(old)]), NOW_MS);
        assert_eq!(begin_ms(MEMBER, NOW_MS, 0, &[Entry::default()]), NOW_MS);
    }
}
