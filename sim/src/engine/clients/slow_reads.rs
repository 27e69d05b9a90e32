//! Clients that read a range response slowly.
//!
//! The server encodes a large response only as fast as the client accepts it. Meanwhile the store
//! is written, compacted, compressed or replaced by a snapshot. The response must still equal the
//! reference model's result at the moment of the request.

use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::store::mvcc::{Listing, RangeCursor, StreamedListing, View, is_in_order};
use quorate_core::store::request::check_range_stream;
use quorate_proto::etcdserverpb as pb;

use super::workload::call::Call;
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::world::Context;
use crate::engine::world::event::ProcessEvent;

/// The fraction of range reads that a slow client repeats, in parts per million.
const SLOW_READ_PPM: u32 = 30_000;
/// The same fraction for members with file-backed values, whose open responses need relocation.
const SLOW_READ_WITH_FILES_PPM: u32 = 150_000;
/// Typical pauses between two reads of a client. The last one outlasts several checkpoints.
const PAUSES_NS: [u64; 3] = [1_000_000, 50_000_000, 3_000_000_000];

/// A `Range` or `RangeStream` response that a client is reading.
#[derive(Debug)]
pub(crate) struct SlowRead {
    request: pb::RangeRequest,
    symptom: Symptom,
    /// The revision that the response must show.
    revision: i64,
    expected: pb::RangeResponse,
    /// The source of further messages, for `RangeStream`.
    cursor: Option<RangeCursor>,
    /// The unsent rows of the current message, and the encoded size that they announced.
    rows: Option<(StreamedListing, usize)>,
    /// The received bytes. Concatenated protobuf messages merge, so they decode as one response.
    received: Vec<u8>,
    pause_ns: u64,
}

/// The reason why a response ended early.
enum Failure {
    Error(RequestError),
    Canceled,
    WrongLength,
    EarlySummary,
}

impl SlowRead {
    fn begin_message(&mut self, header: Option<pb::ResponseHeader>, rows: Listing) {
        let fields = pb::RangeResponse {
            header,
            more: rows.more,
            count: rows.count,
            kvs: Vec::new(),
        };
        self.received.extend(fields.encode_to_vec());
        let end = self.received.len() + rows.encoded_len();
        self.rows = Some((StreamedListing::new(rows), end));
    }

    /// Reads about `bytes` bytes, and returns whether the response is complete.
    fn read(&mut self, view: &View, bytes: usize) -> Result<bool, Failure> {
        if let Some(cursor) = self.cursor.as_mut().filter(|_| self.rows.is_none()) {
            // A chunk that the server may read on its IO thread must be small.
            let keys_max = (1..=64).find(|keys| cursor.is_next_within(*keys));
            let (header, rows) = cursor.next_chunk(view).map_err(Failure::Error)?;
            if keys_max.is_some_and(|keys| rows.len() as i64 > keys) {
                return Err(Failure::WrongLength);
            }
            // Merging the messages would hide these fields.
            if !cursor.has_ended() && (header.is_some() || rows.more || rows.count != 0) {
                return Err(Failure::EarlySummary);
            }
            self.begin_message(header, rows);
        }
        let (rows, end) = self.rows.as_mut().expect("a message is being sent");
        let limit = self.received.len() + bytes;
        let is_sent = rows.with_rows(|rows| {
            // The server continues on the blocking pool once it reaches a cold value.
            rows.encode_cached_into(&mut self.received, limit)?;
            rows.encode_into(&mut self.received, limit)?;
            Ok(rows.is_empty())
        });
        if !is_sent
            .map_err(|_| Failure::Canceled)?
            .map_err(Failure::Error)?
        {
            rows.track(view);
            return Ok(false);
        }
        if self.received.len() != *end {
            return Err(Failure::WrongLength);
        }
        self.rows = None;
        Ok(self.cursor.as_ref().is_none_or(RangeCursor::has_ended))
    }
}

/// Sometimes repeats the read `call`, which `member` has just served, with a slow client.
pub(crate) fn maybe_start(cx: &mut Context, member: MemberId, call: &Call) -> Checked {
    let (symptom, request) = match call {
        Call::Read(request) => (Symptom::WrongStream, request),
        Call::SerializableRead(request) => (Symptom::WrongSerializableStream, request),
        _ => return Ok(()),
    };
    let machine = &mut cx.machines[&member];
    let ppm = match machine.process().eviction.offloads() {
        true => SLOW_READ_WITH_FILES_PPM,
        false => SLOW_READ_PPM,
    };
    if !machine.choices.chance(ppm) || cx.checks.exempts_altered(member) {
        return Ok(());
    }
    let view = machine.process().node.view();
    let (mut request, choices) = (request.clone(), &mut machine.choices);
    if choices.chance(500_000) {
        request.key = "\0".into();
        request.range_end = "\0".into();
    }
    let (revision, compacted) = (view.revision().0, view.compact_revision().0);
    let Ok(expected) = cx
        .checks
        .ledger
        .model()
        .range(&request, revision, compacted)
    else {
        return Ok(());
    };
    let mut read = Box::new(SlowRead {
        symptom,
        revision: if request.revision > 0 {
            request.revision
        } else {
            revision
        },
        expected,
        cursor: None,
        rows: None,
        received: Vec::new(),
        pause_ns: *choices.pick(&PAUSES_NS),
        request: request.clone(),
    });
    if choices.chance(400_000) && check_range_stream(&request).is_ok() {
        let (bytes, keys) = (*choices.pick(&[1, 200, 1 << 20]), choices.between(1, 4));
        read.cursor = Some(match keys {
            4 => RangeCursor::new(request, bytes),
            _ => RangeCursor::with_first_chunk(request, bytes, keys as i64),
        });
    } else {
        let rows = match view.list(&request) {
            Ok(rows) => rows,
            Err(error) => return finish(cx, member, &read, Err(Failure::Error(error))),
        };
        // The server decodes a whole response at once for a client that wants compression.
        if !is_in_order(&request) && view.has_out_of_line_values() {
            let decoded = rows.decode_all().map_err(Failure::Error);
            let result = decoded.map(|it| read.received = it.encode_to_vec());
            return finish(cx, member, &read, result);
        }
        read.begin_message(Some(rows.header()), rows);
    }
    resume(cx, member, read)
}

pub(crate) fn resume(cx: &mut Context, member: MemberId, mut read: Box<SlowRead>) -> Checked {
    if cx.checks.exempts_altered(member) {
        return Ok(());
    }
    let machine = &mut cx.machines[&member];
    // At least one row, and at most the whole response.
    let bytes = machine
        .choices
        .between(1, read.expected.encoded_len() as u64 / 2 + 1);
    match read.read(&machine.process().node.view(), bytes as usize) {
        Ok(false) => {
            let at_ns = cx.now_ns + machine.choices.with_tail(read.pause_ns);
            let process = machine.process_mut();
            process.slow_read_ns = process.slow_read_ns.max(at_ns);
            cx.schedule_in_process(at_ns, member, ProcessEvent::ReadRange(read));
            Ok(())
        }
        result => finish(cx, member, &read, result.map(drop)),
    }
}

fn finish(
    cx: &mut Context,
    member: MemberId,
    read: &SlowRead,
    result: Result<(), Failure>,
) -> Checked {
    let process = cx.machines.process(member);
    let is_compacted = process.node.view().compact_revision().0 > read.revision;
    let problem = match result {
        Ok(()) => match pb::RangeResponse::decode(&read.received[..]) {
            Ok(found) if found == read.expected => None,
            Ok(found) => Some(show::range_difference(&found, &read.expected).to_string()),
            Err(error) => Some(error.to_string()),
        },
        Err(Failure::Error(RequestError::Compacted)) if is_compacted => None,
        Err(Failure::Error(error)) if process.is_excused(&error) => None,
        Err(Failure::Error(error)) => Some(format!("it failed with {}", show::error(&error))),
        Err(Failure::Canceled) => Some("it was canceled without cause".to_owned()),
        Err(Failure::WrongLength) => Some("a message has the wrong length".to_owned()),
        Err(Failure::EarlySummary) => {
            Some("a message before the last has a header, `more` or `count`".to_owned())
        }
    };
    if is_compacted {
        cx.count("compacted under a slow read");
    }
    cx.checks.expect(read.symptom, problem.is_none(), || {
        format!(
            "a streamed range response is wrong: {} read {} at revision {}: {}",
            show::member(member),
            show::keys(&read.request.key, &read.request.range_end),
            read.revision,
            problem.unwrap_or_default()
        )
    })
}
