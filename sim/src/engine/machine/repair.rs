//! The scrubber thread, and the paths on which damage reports and fetched values reach the node.
//!
//! The scrubber runs during node steps. It therefore adds no events and consumes no random values,
//! and a run without damage is the same with or without it.

use quorate_core::machine::node::Node;
use quorate_core::maintenance::repair::scrub::Scrubber;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::{FileDamage, ValueCopy, ValueId, ValueQuery};
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{InFlight, Input};

use super::{Machine, Process};
use crate::runtime::disk::SimDisk;
use crate::runtime::random::mix;

/// The sizes of one read. With the smaller ones, files are replaced in the middle of a scan.
const READ_BYTES: [usize; 3] = [1 << 10, 8 << 10, 256 << 10];
/// The number of reads per node step. An idle node takes only one step per heartbeat interval.
const READS_PER_STEP: usize = 16;

/// The search for damage in the files of a running member.
pub(crate) struct DamageSearch {
    scrubber: Scrubber<SimDisk>,
    due: Time,
    /// The damage that the node has not been told about yet.
    pub(super) found: Vec<FileDamage>,
    /// The damage that the node was told about in its latest step.
    pub(crate) reported: Vec<FileDamage>,
    /// The value queries whose responses are on their way.
    fetches: Vec<Fetch>,
    /// The value that the node, or a checkpoint that failed, asked for most recently.
    pub(crate) last_wanted: Option<ValueId>,
    /// The number of damaged values that the node stopped needing in its latest step.
    pub(crate) repaired_values: usize,
    /// Whether a fault has damaged a value that this process reads from a file.
    pub(crate) has_bit_rot: bool,
}

struct Fetch {
    arrives_at: Time,
    id: ValueId,
    copies: Vec<(MemberId, ValueCopy)>,
}

impl DamageSearch {
    pub(super) fn new<S, E>(machine: &Machine<S, E>, now: Time) -> Self {
        let settings = &machine.settings;
        let choice = mix(settings.seed ^ mix(machine.number)) % READ_BYTES.len() as u64;
        let (disk, wal) = (machine.disk.clone(), machine.wal_options());
        let scrubber = Scrubber::new(disk, wal, settings.scrub_interval);
        Self {
            due: now.after(scrubber.pause()),
            scrubber: scrubber.with_step_bytes(READ_BYTES[choice as usize]),
            found: Vec::new(),
            reported: Vec::new(),
            fetches: Vec::new(),
            last_wanted: None,
            repaired_values: 0,
            has_bit_rot: false,
        }
    }

    /// Scrubs if that is due, and passes all new damage and fetched values to `node`.
    pub(super) fn step(&mut self, now: Time, node: &mut Node, in_flight: &mut InFlight) {
        if self.due <= now {
            self.scrub(now);
        }
        self.reported = std::mem::take(&mut self.found);
        for damage in &self.reported {
            node.view().find_damaged_value();
            node.handle(now, Input::FileDamaged(damage.clone()));
        }
        let (files, values) = (node.damage().len(), node.damaged_values());
        for fetch in self.fetches.extract_if(.., |it| it.arrives_at <= now) {
            let (input, before) = (
                Input::ValueFetched(fetch.id, fetch.copies),
                node.view().rows_checksum(),
            );
            in_flight.on_input(&input);
            node.handle(now, input);
            assert_eq!(
                node.view().rows_checksum(),
                before,
                "repair_preserves_the_rows"
            );
        }
        self.reported.extend_from_slice(&node.damage()[files..]);
        self.repaired_values = values - node.damaged_values();
    }

    fn scrub(&mut self, now: Time) {
        for _ in 0..READS_PER_STEP {
            let progress = self.scrubber.step();
            self.found.extend(progress.damage);
            self.due = now.after(progress.delay);
            if progress.is_pass_finished {
                return;
            }
        }
    }
}

impl<S, E> Machine<S, E> {
    /// Returns this member's response to a query for a value.
    pub(crate) fn copy_value(&self, query: &ValueQuery) -> ValueCopy {
        let process = self.process.as_ref().filter(|_| !self.is_paused);
        process.map_or(ValueCopy::Unavailable, |it| {
            it.node.view().copy_value(query.id)
        })
    }

    /// Passes the responses to `query` to the node, in its first step after a typical `delay_ns`.
    pub(crate) fn finish_value_query(
        &mut self,
        (now_ns, delay_ns): (u64, u64),
        query: &ValueQuery,
        mut copies: Vec<(MemberId, ValueCopy)>,
    ) {
        // The server does not wait for further responses once it has a copy.
        let found = copies.iter().position(|it| query.id.is_repaired_by(&it.1));
        copies.truncate(found.map_or(copies.len(), |at| at + 1));
        let arrives_at = self.clock.read(now_ns + self.timing.with_tail(delay_ns));
        let search = &mut self.process_mut().damage_search;
        search.last_wanted = Some(query.id);
        search.fetches.push(Fetch {
            arrives_at,
            id: query.id,
            copies,
        });
    }
}

impl<S> Process<S> {
    /// Returns whether an injected fault explains `error`, and the node has learned of the damage.
    pub(crate) fn is_excused(&self, error: &RequestError) -> bool {
        matches!(error, RequestError::DamagedValue { .. }) && self.awaits_values()
    }

    /// Returns whether the node has found a value that a fault damaged, and has no copy yet.
    pub(crate) fn awaits_values(&self) -> bool {
        self.damage_search.has_bit_rot && self.node.damaged_values() > 0
    }

    /// Reads all values as a client could, and returns whether a fault has left one damaged.
    pub(crate) fn has_damaged_value(&self) -> bool {
        self.damage_search.has_bit_rot && self.node.view().find_damaged_value().is_some()
    }
}
