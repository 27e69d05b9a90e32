//! Maps a ticket (a request ID) to the thread that issued it.
//!
//! Request IDs are divided into interleaved sequences, called slots. Each thread takes its IDs from
//! its own slot.

use quorate_core::primitives::types::Ticket;

/// Returns the index of the request ID generator that issued `ticket`, which is a request ID.
/// `slots` is the number of generators, and must be a power of two.
pub(crate) fn slot_of(ticket: Ticket, slots: usize) -> usize {
    debug_assert!(
        slots.is_power_of_two(),
        "the number of ticket slots must be a power of two"
    );
    // Subtract 1 because generator `n` issues the IDs `n + 1`, `n + 1 + slots` and so on. See
    // `RequestIds`.
    (ticket.0.wrapping_sub(1) as usize) & (slots - 1)
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::MemberId;
    use quorate_core::protocol::interface::RequestIds;

    use super::*;

    #[test]
    fn slot_is_recovered_when_the_counter_wraps() {
        for started in [0, 1_700_000_000_000, (1 << 40) - 1] {
            for slot in 0..8 {
                let mut ids = RequestIds::new(MemberId(0x1234), started, slot, 8);
                for _ in 0..300 {
                    assert_eq!(slot_of(Ticket(ids.take()), 8), slot as usize);
                }
            }
        }
    }
}
