//! The simulator's event queue: a binary heap ordered by time, with ties broken in FIFO order.
//!
//! Events are large, so they live in a slab and the heap moves only their slot indexes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A priority queue of timed events.
#[derive(Debug)]
pub(crate) struct EventQueue<E> {
    /// A min-heap of (time, sequence number, index into `slots`).
    heap: BinaryHeap<Reverse<(u64, u64, u32)>>,
    /// The storage for the queued events. `free` lists the indexes of the elements that are `None`.
    slots: Vec<Option<E>>,
    free: Vec<u32>,
    /// The sequence number of the most recently pushed event.
    sequence: u64,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        Self {
            heap: BinaryHeap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            sequence: 0,
        }
    }
}

impl<E> EventQueue<E> {
    /// Schedules `event` at time `at_ns`.
    pub(crate) fn push(&mut self, at_ns: u64, event: E) {
        self.sequence += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("the number of queued events fits in a u32")
        });
        self.slots[slot as usize] = Some(event);
        self.heap.push(Reverse((at_ns, self.sequence, slot)));
    }

    /// Returns the earliest event without removing it.
    pub(crate) fn peek(&self) -> Option<&E> {
        let Reverse((_, _, slot)) = self.heap.peek()?;
        self.slots[*slot as usize].as_ref()
    }

    /// Returns the time of the earliest event.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at_ns, ..))| *at_ns)
    }

    /// Removes the earliest event and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(u64, E)> {
        let Reverse((at_ns, _, slot)) = self.heap.pop()?;
        let event = self.slots[slot as usize].take();
        self.free.push(slot);
        Some((at_ns, event.expect("a queued slot holds an event")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_pop_by_time_then_insertion_order() {
        let mut queue = EventQueue::default();
        for (at_ns, event) in [(5, "c"), (1, "a"), (5, "d"), (3, "b")] {
            queue.push(at_ns, event);
        }
        assert_eq!(queue.pop(), Some((1, "a")));
        queue.push(5, "e");
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest, [(3, "b"), (5, "c"), (5, "d"), (5, "e")]);
    }
}
