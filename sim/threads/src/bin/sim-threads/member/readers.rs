//! Reader threads, which use every read path of the store and check each result.

use std::ops::RangeInclusive;
use std::rc::Rc;

use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::Revision;
use quorate_core::state::auth::{AuthView, Identity};
use quorate_core::store::mvcc::{HashKv, RangeCursor, Row, StreamedListing, View};
use quorate_core::testing::Random;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_sim_threads::random::fork;
use quorate_sim_threads::scheduler::{exercises, fail, spawn};

use super::oracle::{Oracle, expect_equal};
use super::script::{State, USER, key, operation};
use crate::model::{AuthCaller, Model};

const INTACT: &str = "no value is damaged";

/// The name of a component, and a read that exercises it.
type Read = (&'static str, fn(&mut Reader));

const STREAM: Read = ("streamed listings", Reader::stream);
const READS: [Read; 9] = [
    ("range reads", Reader::range),
    ("paginated range reads", Reader::paginate),
    ("single-key reads", Reader::get),
    ("published revisions", Reader::revisions),
    ("read-only transactions", Reader::read_txn),
    STREAM,
    ("hashes", Reader::hash),
    ("history scans", Reader::history),
    ("permission checks", Reader::permissions),
];

struct Reader {
    oracle: Rc<Oracle>,
    view: View,
    auth: AuthView,
    random: Random,
}

/// Starts a few readers. Each one uses a few kinds of read (swarm testing).
pub(super) fn start(
    oracle: &Rc<Oracle>,
    view: &View,
    auth: &AuthView,
    has_offloader: bool,
    mut random: Random,
) {
    for number in 0..2 + random.below(2) {
        let mut reader = Reader {
            oracle: Rc::clone(oracle),
            view: view.clone(),
            auth: auth.clone(),
            random: fork(&mut random),
        };
        let reads = (0..=random.below(3)).map(|_| READS[random.below(READS.len())]);
        // The offloader modifies unfinished responses, so it needs one to race with.
        let reads = reads.chain((has_offloader && number == 0).then_some(STREAM));
        let reads: Vec<_> = reads.filter(|(name, _)| exercises(name)).collect();
        let wakes_on_stalls = random.below(2) == 0;
        spawn("reader", move || {
            while !reads.is_empty() && !reader.oracle.is_done.get() {
                match wakes_on_stalls {
                    true => reader.oracle.wait_for_flush_or_stall(),
                    false => reader.oracle.wait_for_flushes(1),
                }
                for _ in 0..=reader.random.below(2) {
                    reads[reader.random.below(reads.len())].1(&mut reader);
                }
            }
        });
    }
}

impl Reader {
    fn model(&self) -> &Model {
        &self.oracle.script.model
    }

    /// Returns 0 or a revision close to the compact revision or to the current one.
    fn revision(&mut self) -> i64 {
        let (state, offset) = (self.oracle.oldest(), self.random.below(3) as i64);
        match self.random.below(4) {
            0 => (state.compacted + offset).max(1),
            1 => (state.revision + 1 - offset).max(1),
            _ => 0,
        }
    }

    fn request(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.oracle.script.keys.range(&mut self.random);
        let mut request = pb::RangeRequest {
            key,
            range_end,
            revision: self.revision(),
            ..Default::default()
        };
        match self.random.below(8) {
            0 => request.count_only = true,
            1 => request.keys_only = true,
            2 => request.limit = 1 + self.random.below(12) as i64,
            3 => request.sort_target = pb::range_request::SortTarget::Value as i32,
            _ => {}
        }
        request
    }

    fn range(&mut self) {
        let request = self.request();
        let expected = |it: State| self.model().range(&request, it.revision, it.compacted);
        let read = || self.view.range(&request);
        self.oracle.check(&|| describe(&request), read, expected);
    }

    /// The chunks of a `RangeStream` call must add up to the response of one range read.
    fn paginate(&mut self) {
        let (request, keys) = (self.request(), 1 + self.random.below(8) as i64);
        let mut cursor = RangeCursor::with_first_chunk(request.clone(), 1 << 10, keys);
        let (mut chunk, window) = self.oracle.observe(|| cursor.next_chunk(&self.view));
        let mut kvs = Vec::new();
        let got = loop {
            let (header, mut response) = match chunk {
                Ok((header, rows)) => (header, rows.decode_all().expect(INTACT)),
                Err(RequestError::Compacted) if !kvs.is_empty() => {
                    return self.check_canceled(&request, *window.start());
                }
                Err(error) => break Err(error),
            };
            kvs.append(&mut response.kvs);
            if cursor.has_ended() {
                break Ok(pb::RangeResponse {
                    header,
                    kvs,
                    ..response
                });
            }
            chunk = cursor.next_chunk(&self.view);
        };
        self.check_stream(&request, &got, window);
    }

    fn get(&mut self) {
        let (key, _) = self.oracle.script.keys.range(&mut self.random);
        let expected = |state: State| self.model().get(&key, state.revision).cloned();
        let name = || format!("a read of key {}", key.escape_ascii());
        self.oracle
            .check(&name, || self.view.get(&key).expect(INTACT), expected);
    }

    /// A published revision must be readable, and a revision that was read must be published.
    fn revisions(&mut self) {
        let name = || "a read of the current revision".to_owned();
        self.oracle
            .check(&name, || self.view.revision().0, |state| state.revision);
        self.range();
        // A snapshot publishes its compact revision first, so this read proves no later state.
        let (got, window) = self.oracle.observe(|| self.view.compact_revision().0);
        let name = || "a read of the compact revision".to_owned();
        let expected = |index: usize| self.oracle.script.states[index].compacted;
        self.oracle.find(&name, &got, window, expected);
    }

    fn read_txn(&mut self) {
        let (keys, revision) = (self.oracle.script.keys, self.oracle.oldest().revision);
        let mut request = pb::TxnRequest::default();
        for _ in 0..self.random.below(3) {
            request
                .compare
                .push(keys.compare(&mut self.random, revision));
        }
        for branch in [&mut request.success, &mut request.failure] {
            for _ in 0..self.random.below(3) {
                branch.push(operation(Request::RequestRange(self.request())));
            }
        }
        let expected = |it: State| self.model().read_txn(&request, it.revision, it.compacted);
        let name = || "a read-only transaction".to_owned();
        self.oracle
            .check(&name, || self.view.read_txn(&request), expected);
    }

    /// Sends a range response to a slow client, while the offloader relocates its unsent values.
    fn stream(&mut self) {
        let request = self.request();
        let (listed, window) = self.oracle.observe(|| self.view.list(&request));
        let got = match listed {
            Err(error) => Err(error),
            Ok(listing) => {
                let mut response = pb::RangeResponse {
                    header: Some(listing.header()),
                    more: listing.more,
                    count: listing.count,
                    kvs: Vec::new(),
                };
                let (length, mut bytes) = (listing.encoded_len(), Vec::new());
                let mut stream = StreamedListing::new(listing);
                stream.track(&self.view);
                while bytes.len() < length {
                    match self.random.below(2) {
                        0 => self.oracle.wait_for_flush_or_stall(),
                        _ => self.oracle.wait_for_flushes(self.random.below(4)),
                    }
                    let end = bytes.len() + 1 + self.random.below(length / 3 + 1);
                    let sent = stream.with_rows(|rows| {
                        rows.encode_into(&mut bytes, end).expect(INTACT);
                        rows.is_empty()
                    });
                    match sent {
                        Ok(true) => break,
                        Ok(false) => {}
                        Err(_) => {
                            let request = describe(&request);
                            let evidence = format!("{request} was canceled with space left");
                            fail("Canceled response", evidence);
                        }
                    }
                }
                response
                    .merge(&bytes[..])
                    .expect("a response is valid protobuf");
                Ok(response)
            }
        };
        self.check_stream(&request, &got, window);
    }

    /// A streamed response must reflect the state in which its first part was read.
    fn check_stream(
        &self,
        request: &pb::RangeRequest,
        got: &Result<pb::RangeResponse, RequestError>,
        window: RangeInclusive<usize>,
    ) {
        let name = || format!("a streamed response to {}", describe(request));
        self.oracle.find(&name, got, window, |index| {
            let state = self.oracle.script.states[index];
            self.model().range(request, state.revision, state.compacted)
        });
    }

    /// A response may be canceled only if a compaction has removed some of its rows.
    fn check_canceled(&self, request: &pb::RangeRequest, began_at: usize) {
        let revision = match request.revision {
            0 => self.oracle.script.states[began_at].revision,
            revision => revision,
        };
        if self.oracle.newest().compacted <= revision {
            let evidence = format!("{} was canceled without a compaction", describe(request));
            fail("Canceled response", evidence);
        }
    }

    fn hash(&mut self) {
        let revision = self.oracle.oldest().revision;
        let name = || format!("a test for keys at revision {revision}");
        let read = || self.view.is_hash_comparable_at(Revision(revision));
        let has_keys = !self.model().is_empty_at(revision);
        self.oracle
            .check(&name, read, |state| has_keys && state.compacted <= revision);

        let requested = self.revision();
        let (got, window) = self
            .oracle
            .observe(|| self.view.hash_kv(Revision(requested)));
        let name = || format!("HashKV at revision {requested}");
        if let Ok(hash) = got {
            // As in etcd, the hash of a store without keys depends on the timing of compactions.
            if self.model().is_empty_at(hash.hash_revision.0) {
                return;
            }
            // A compaction to the requested revision caches its hash, which names the previous one.
            if self.oracle.script.states[..=*window.end()]
                .iter()
                .any(|it| it.compacted == requested)
            {
                let expected = self.expected_hash(requested, hash.compact_revision.0);
                return expect_equal("Hash mismatch", &name(), hash, expected);
            }
        }
        self.oracle.find(&name, &got, window, |index| {
            let State {
                revision,
                compacted,
            } = self.oracle.script.states[index];
            match requested {
                0 => Ok(self.expected_hash(revision, compacted)),
                _ if requested < compacted => Err(RequestError::Compacted),
                _ if requested > revision => Err(RequestError::FutureRev),
                _ => Ok(self.expected_hash(requested, compacted)),
            }
        });
    }

    /// etcd hashes all rows above `compacted`, and the older ones that are live at `revision`.
    fn expected_hash(&self, revision: i64, compacted: i64) -> HashKv {
        let live: Vec<_> = self
            .model()
            .keys_at(revision)
            .map(|kv| kv.encode_to_vec())
            .collect();
        let mut bytes = b"key".to_vec();
        for row in self.oracle.rows(State {
            revision,
            compacted,
        }) {
            if row.main > compacted || live.iter().any(|it| *it == row.key_value) {
                let tombstone: &[u8] = if row.tombstone { b"t" } else { b"" };
                let (main, sub) = (row.main.to_be_bytes(), row.sub.to_be_bytes());
                bytes.extend([&main[..], b"_", &sub, tombstone, &row.key_value].concat());
            }
        }
        HashKv {
            hash: crc32c::crc32c(&bytes),
            compact_revision: Revision(compacted),
            hash_revision: Revision(revision),
        }
    }

    /// Reads the whole history under a pin, as a backup does, and then the newest rows without one.
    fn history(&mut self) {
        let (pin, window) = self.oracle.observe(|| self.view.pin());
        let state = State {
            revision: pin.revision.0,
            compacted: pin.compact_revision.0,
        };
        let states = &self.oracle.script.states;
        self.oracle
            .find(&|| "a pin".to_owned(), &state, window, |index| {
                states[index]
            });
        self.oracle.wait_for_flushes(self.random.below(4));
        if let Some(rows) = pin.history((0, 0), usize::MAX) {
            let subject = "the history under a pin";
            expect_equal(
                "Inconsistent read",
                subject,
                rows.expect(INTACT),
                self.oracle.rows(state),
            );
        }
        drop(pin);

        let first = self.oracle.oldest().revision;
        let (rows, window) = self
            .oracle
            .observe(|| self.view.history((first, 0), usize::MAX).expect(INTACT));
        if self.view.compact_revision().0 <= first {
            let name = || format!("a scan of the history from revision {first}");
            self.oracle.find(&name, &rows, window, |index| -> Vec<Row> {
                let rows = self.oracle.rows(State {
                    compacted: -1,
                    ..states[index]
                });
                rows.into_iter().filter(|row| row.main >= first).collect()
            });
        }
    }

    /// The server checks the permissions again after a read. They must then be at least as new as
    /// the data, or a user could read what was written after the user's access was revoked.
    fn permissions(&mut self) {
        self.get();
        let (is_enabled, window) = self.oracle.observe(|| self.auth.is_enabled());
        let auth_at = |index: usize| self.oracle.script.model.auth_at(index as u64);
        let name = || "a read of the auth status".to_owned();
        self.oracle
            .find(&name, &is_enabled, window, |index| auth_at(index).enabled);

        let (rules, window) = self.oracle.observe(|| self.auth.rules());
        // A reader fills the rules' caches, so let the writer change them in the meantime.
        self.oracle.wait_for_flushes(self.random.below(2));
        let (user, revision, key) = (USER, rules.revision(), key(self.random.below(2)));
        let identity = Identity {
            user: user.to_owned(),
            revision,
        };
        let got = (revision, rules.permit_range(&identity, &key, &[]));
        self.oracle
            .find(&|| "a permission check".to_owned(), &got, window, |index| {
                let revision = auth_at(index).revision;
                (
                    revision,
                    auth_at(index).permits(AuthCaller { user, revision }, &key, &[], false),
                )
            });
    }
}

fn describe(request: &pb::RangeRequest) -> String {
    let (key, end) = (request.key.escape_ascii(), request.range_end.escape_ascii());
    format!(
        "a range read of \"{key}\"..\"{end}\" at revision {}",
        request.revision
    )
}
