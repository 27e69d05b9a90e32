//! The client workload, and the check that its history is linearizable.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{Input, Request, Response};
use quorate_core::error::RequestError;
use quorate_core::types::Ticket;
use quorate_proto::etcdserverpb as pb;

use super::{Event, World};
use crate::disaster::component::UNKNOWN;
use crate::disaster::journal::{Checked, OrViolation as _};
use crate::disaster::workload::put;
use crate::history::{History, KeyValue, Keys, Operation, Step, StepResult};
use crate::random::{Purpose, Stream};

/// The key that a fault can alter. No client reads it, because a diverged member returns wrong
/// values until a corruption check finds it.
pub(super) const UNREAD_KEY: &str = "unread";
/// Every read covers this range, which holds all other keys.
const READ_RANGE: (&str, &str) = ("k", "l");
const KEYS: u64 = 6;
/// The lengths of a value, in words of 16 bytes. The store reads the largest from a file.
const VALUE_WORDS: [usize; 4] = [1, 1, 8, 70];

pub(super) struct Clients {
    random: Stream,
    operations: Vec<Operation>,
    /// The latest start time of a write, and of a read, that succeeded.
    pub(super) last_write_ns: u64,
    pub(super) last_read_ns: u64,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Stream::new(seed, Purpose::Client, 0),
            operations: Vec::new(),
            last_write_ns: 0,
            last_read_ns: 0,
        }
    }

    /// Each response has a revision, so this check also finds a lost write that nobody reads.
    pub(super) fn check_history(&mut self) -> Checked {
        let mut operations = std::mem::take(&mut self.operations);
        operations.retain(|it| it.answer.is_some() || matches!(it.success[0], Step::Put { .. }));
        let checked = History(operations).check().map(drop);
        checked.or_violation("Lost write or stale read", UNKNOWN)
    }

    fn sample_step(&mut self, is_write: bool) -> Step {
        if !is_write {
            let (key, range_end) = (READ_RANGE.0.to_owned(), Some(READ_RANGE.1.to_owned()));
            return Step::Get(Keys { key, range_end });
        }
        let key = match self.last_write_ns {
            0 => UNREAD_KEY.to_owned(),
            _ => format!("k{}", self.random.below(KEYS)),
        };
        let words = 0..*self.random.pick(&VALUE_WORDS);
        let value = words.map(|_| format!("{:016x}", self.random.next_u64()));
        let value = value.collect();
        Step::Put { key, value }
    }
}

impl World {
    pub(super) fn send_next_request(&mut self) {
        let random = &mut self.clients.random;
        let index = random.below(self.setup.members.len() as u64) as usize;
        let (is_write, interval_ns) = (random.chance(750_000), self.setup.request_interval_ns);
        let after_ns = random.with_tail(interval_ns);
        self.send_request(index, is_write);
        if self.now_ns < self.setup.requests_end_ns {
            self.schedule(after_ns, Event::Request);
        }
    }

    /// Sends a write or a linearizable read to a site, if its node is running.
    pub(super) fn send_request(&mut self, index: usize, is_write: bool) {
        let Some(process) = &mut self.sites[index].machine.process else {
            return;
        };
        let (ticket, step) = (
            Ticket(process.ids.take()),
            self.clients.sample_step(is_write),
        );
        let request = match &step {
            Step::Put { key, value } => {
                let mut request = put(key, value.clone().into(), 0);
                request.header.get_or_insert_default().id = ticket.0;
                Request::Propose(request.encode_to_vec().into())
            }
            _ => Request::ReadIndex,
        };
        let operations = &mut self.clients.operations;
        process.pending.insert(ticket, operations.len());
        operations.push(Operation::of(ticket.0, self.now_ns, step));
        self.push_input(index, Input::Request { ticket, request });
    }

    /// Records a response. The outcome of a request that failed is left open.
    pub(super) fn on_reply(
        &mut self,
        index: usize,
        ticket: Ticket,
        result: Result<Response, RequestError>,
    ) -> Checked {
        let process = self.sites[index].machine.process_mut();
        let (Some(position), Ok(response)) = (process.pending.remove(&ticket), result) else {
            return Ok(());
        };
        let clients = &mut self.clients;
        let operation = &mut clients.operations[position];
        let began_ns = operation.began_ns;
        let (header, result) = if let Response::Put(response) = response {
            clients.last_write_ns = clients.last_write_ns.max(began_ns);
            self.journal.count("acknowledged writes");
            (response.header, StepResult::Put)
        } else {
            let range = pb::RangeRequest {
                key: READ_RANGE.0.into(),
                range_end: READ_RANGE.1.into(),
                ..pb::RangeRequest::default()
            };
            let found = process.node.view().range(&range);
            if found.as_ref().is_err_and(|it| process.is_excused(it)) {
                return Ok(());
            }
            let found = found.or_violation("Failed read", UNKNOWN)?;
            clients.last_read_ns = clients.last_read_ns.max(began_ns);
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let pairs = found.kvs.iter().map(|it| KeyValue {
                key: text(&it.key),
                value: text(&it.value),
                mod_revision: it.mod_revision,
            });
            (found.header, StepResult::Got(pairs.collect()))
        };
        let revision = header.map_or(0, |it| it.revision);
        *operation = (operation.clone()).with_response(self.now_ns, revision, vec![result]);
        self.check_served(index, began_ns)
    }
}
