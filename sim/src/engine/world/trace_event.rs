//! The events of a run's trace: the words and bytes that each adds to the hash, and its line.
//!
//! The first word identifies the kind of event. Changing any word changes the hash of every run.

use prost::Message as _;
use quorate_core::decisions::availability::Extension;
use quorate_core::decisions::corruption::Finding;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Ticket};
use quorate_core::protocol::interface::{Response, Write};
use quorate_core::store::mvcc::HashKv;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use crate::engine::check::raft::Position;
use crate::engine::check::show;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::clients::workload::client::{OPERATOR, OperationId, PROBE};
use crate::runtime::action::fault_label;
use crate::runtime::initial_members::name;
use crate::runtime::network::{Delivery, Sent};
use crate::runtime::record::notes::Note;
use crate::runtime::record::{EventKind, WatchDelivery, summary};
use crate::runtime::trace::{Trace, line};

/// An event at one member.
#[derive(Clone, Copy)]
pub(crate) enum MemberEvent<'a> {
    /// A node step has ended at this position, and produced this number of outputs.
    Step(Position, usize),
    Sends(MemberId, &'a Message, &'a Sent),
    SendsSnapshot {
        to: MemberId,
        index: u64,
        bytes: u64,
    },
    Receives(&'a Delivery),
    /// A request has arrived. The bytes are its digest.
    Request(OperationId, &'a Call, &'a [u8]),
    Responds(Ticket, &'a Reply),
    NotifiesWatcher(usize, &'a pb::WatchResponse),
    QueuesWrite(&'a Write),
    /// All WAL writes up to this one have completed.
    CompletesWrites(u64),
    /// The fault with this number and kind starts.
    FaultBegins(usize, &'static str),
    FaultEnds(usize),
    /// Bit rot has hit the described sector.
    BitRot(&'a str),
    FindsDamage(&'a str),
    ExitsOnCorruption(&'a str),
    ComputesHash(HashKv),
    HashesForComparison(HashKv),
    ComparesHashes(&'a Finding),
    /// The initial corruption check has ended with this verdict.
    InitialCheck {
        starts: bool,
        verdict: &'a str,
    },
    /// Quorum recovery has reached a decision from these probe results.
    DecidesRecovery {
        outcome: &'a str,
        probes: &'a str,
    },
    Noted(Note, u64),
    /// The details of the preceding note.
    Reports(&'a str),
}

/// An event that concerns the whole cluster.
#[derive(Clone, Copy)]
pub(crate) enum ClusterEvent<'a> {
    FaultsStop,
    AllHeal,
    /// The run ends at a known limit of the product, which is counted under this name.
    EndsEarly(&'static str),
    /// A step of a backup, and further bytes for the hash.
    Backup(&'a str, &'a [u8]),
}

impl MemberEvent<'_> {
    pub(crate) fn trace(self, trace: &mut Trace, now_ns: u64, member: MemberId) {
        let mut add = |words: &[u64], bytes: &[u8], columns: &dyn Fn() -> (String, String)| {
            trace.event(now_ns, words, bytes, || {
                let (event, details) = columns();
                line(&name(member), event, details)
            });
        };
        let text = |event: &str, details: &str| (event.to_owned(), details.to_owned());
        let id = member.0;
        match self {
            Self::Step(at, outputs) => {
                let (term, committed, applied) = (at.term, at.committed, at.applied);
                let words = [
                    1,
                    id,
                    term,
                    committed,
                    applied,
                    at.leads.into(),
                    outputs as u64,
                ];
                add(&words, &[], &|| {
                    let role = if at.leads { " (leader)" } else { "" };
                    let state = format!("term {term} commit {committed} applied {applied}{role}");
                    text("step", &state)
                });
            }
            Self::Sends(to, message, sent) => {
                let copies = u64::from(sent.first.is_some()) + u64::from(sent.again.is_some());
                let bytes = sent.first.as_ref().map_or(&[][..], |it| &it.bytes);
                add(&[2, id, to.0, copies], bytes, &|| {
                    (format!("sends to {}", name(to)), describe(message, copies))
                });
            }
            Self::Receives(&Delivery { from, number, .. }) => {
                add(&[3, from.0, id, number], &[], &|| {
                    (
                        format!("receives from {}", name(from)),
                        format!("message {number}"),
                    )
                })
            }
            Self::Request(OperationId { client, number }, call, digest) => {
                add(&[4, id, client as u64, number], digest, &|| {
                    (
                        format!("request from {}", client_name(client)),
                        call.to_string(),
                    )
                })
            }
            Self::Responds(Ticket(ticket), reply) => add(
                &[5, id, ticket, reply.is_ok().into()],
                &digest(reply),
                &|| {
                    text(
                        "responds",
                        &format!("request {ticket:x}: {}", show::outcome(reply)),
                    )
                },
            ),
            Self::NotifiesWatcher(number, response) => {
                add(&[6, id, number as u64], &response.encode_to_vec(), &|| {
                    let details = format!(
                        "watch {}: {}",
                        response.watch_id,
                        summary::watch(response).text
                    );
                    (format!("notifies watcher {number}"), details)
                })
            }
            Self::ComputesHash(hash) => add(&[7, id, hash.hash.into()], &[], &|| {
                text("computes HashKV", &show::hash(hash).to_string())
            }),
            Self::SendsSnapshot { to, index, bytes } => {
                add(&[8, id, to.0, index, bytes], &[], &|| {
                    let details = format!("snapshot at index {index}, {bytes} bytes");
                    (format!("sends to {}", name(to)), details)
                })
            }
            Self::BitRot(sector) => add(&[10], sector.as_bytes(), &|| {
                text("suffers bit rot in", sector)
            }),
            Self::Reports(it) => add(&[11, id], it.as_bytes(), &|| text("reports", it)),
            Self::FindsDamage(it) => add(&[11, id], it.as_bytes(), &|| text("finds damage", it)),
            Self::ExitsOnCorruption(it) => add(&[11, id], it.as_bytes(), &|| {
                text("exits on corrupt data", it)
            }),
            Self::HashesForComparison(hash) => add(&[13, id, hash.hash.into()], &[], &|| {
                text("hashes for comparison", &show::hash(hash).to_string())
            }),
            Self::ComparesHashes(finding) => {
                let kind = finding.kind.to_string();
                add(&[14, id], kind.as_bytes(), &|| {
                    text(&format!("hash check of {}", name(finding.member)), &kind)
                });
            }
            Self::InitialCheck { starts, verdict } => {
                add(&[15, id, starts.into()], &[], &|| text(verdict, ""))
            }
            Self::DecidesRecovery { outcome, probes } => {
                add(&[31], outcome.as_bytes(), &|| text(outcome, probes))
            }
            Self::QueuesWrite(write) => {
                let entries: u64 = write.entries.iter().map(|entry| entry.index).sum();
                let detail = write.number.0 << 32 | entries;
                add(&[tag("wants a write"), id, detail], &[], &|| {
                    text("queues a WAL write", &format!("write {}", detail >> 32))
                });
            }
            Self::CompletesWrites(last) => add(&[tag("has written"), id, last], &[], &|| {
                let details = (last > 0).then(|| format!("up to write {last}"));
                text("completes WAL writes", &details.unwrap_or_default())
            }),
            Self::FaultBegins(number, kind) => add(&[tag(kind), id, number as u64], &[], &|| {
                text(
                    "fault starts",
                    &format!("fault {number}: {}", fault_label(kind)),
                )
            }),
            Self::FaultEnds(number) => add(&[tag("is rid of"), id, number as u64], &[], &|| {
                text("fault ends", &format!("fault {number}"))
            }),
            Self::Noted(note, number) => add(&[tag(note.text()), id, number], &[], &|| {
                let (event, details) = note.describe(number);
                text(event, &details)
            }),
        }
    }

    /// Returns the event as the record stores it, if it belongs there and refers to no other part
    /// of the record.
    pub(crate) fn recorded(self) -> Option<EventKind> {
        match self {
            Self::NotifiesWatcher(number, response) => {
                Some(EventKind::Told(WatchDelivery::new(number, response)))
            }
            Self::CompletesWrites(last) => Some(EventKind::Written(last)),
            Self::FaultBegins(number, kind) => Some(EventKind::FaultBegins(number, kind)),
            Self::FaultEnds(number) => Some(EventKind::FaultEnds(number)),
            Self::ExitsOnCorruption(_) => Some(Note::RefusesDisk.recorded(0)),
            Self::Noted(note, number) => Some(note.recorded(number)),
            // The recorder has a method for each of these, which also updates its tables.
            Self::Step(..)
            | Self::Sends(..)
            | Self::Receives(_)
            | Self::Request(..)
            | Self::Responds(..)
            | Self::QueuesWrite(_) => None,
            Self::SendsSnapshot { .. }
            | Self::BitRot(_)
            | Self::FindsDamage(_)
            | Self::ComputesHash(_)
            | Self::HashesForComparison(_)
            | Self::ComparesHashes(_)
            | Self::InitialCheck { .. }
            | Self::DecidesRecovery { .. }
            | Self::Reports(_) => None,
        }
    }
}

impl ClusterEvent<'_> {
    pub(crate) fn trace(self, trace: &mut Trace, now_ns: u64) {
        let (tag, event, details, content): (_, _, _, &[u8]) = match self {
            Self::FaultsStop => (9, Note::FaultsStop.describe(0).0, "", &[]),
            Self::AllHeal => (12, Note::AllHeal.describe(0).0, "", &[]),
            Self::EndsEarly(exemption) => (16, exemption, "", &[]),
            Self::Backup(step, content) => (30, "backup", step, content),
        };
        let bytes = [details.as_bytes(), content].concat();
        trace.event(now_ns, &[tag], &bytes, || line("all", event, details));
    }

    pub(crate) fn recorded(self) -> EventKind {
        match self {
            Self::FaultsStop => Note::FaultsStop.recorded(0),
            Self::AllHeal => Note::AllHeal.recorded(0),
            Self::EndsEarly(exemption) => EventKind::EndsEarly(exemption),
            Self::Backup(step, _) => EventKind::Remarks(format!("backup: {step}")),
        }
    }
}

/// Derives the first word of an event from a fixed name.
fn tag(name: &str) -> u64 {
    name.bytes()
        .fold(0, |sum: u64, byte| sum.wrapping_mul(31) + u64::from(byte))
}

/// Describes a Raft message of which the network delivers this number of `copies`.
fn describe(message: &Message, copies: u64) -> String {
    let kind = match Extension::of(message) {
        Some(extension) => format!("{extension:?}"),
        None => message.kind().map_or("?", |it| it.as_str_name()).to_owned(),
    };
    let rejected = if message.reject { " rejected" } else { "" };
    let suffix = match copies {
        0 => " (dropped)",
        1 => "",
        _ => " (duplicated)",
    };
    let (term, index, commit) = (message.term, message.index, message.commit);
    let entries = message.entries.len();
    format!("{kind} term {term} index {index} commit {commit} entries {entries}{rejected}{suffix}")
}

/// Returns the client's name in the trace.
fn client_name(client: usize) -> String {
    match client {
        PROBE => "checker".to_owned(),
        OPERATOR => "the operator".to_owned(),
        _ => format!("client {client}"),
    }
}

/// Encodes a response as bytes, to be added to the hash of all events in the run.
fn digest(result: &Reply) -> Vec<u8> {
    match result {
        Ok(Response::Put(response)) => response.encode_to_vec(),
        Ok(Response::DeleteRange(response)) => response.encode_to_vec(),
        Ok(Response::Txn(response)) => response.encode_to_vec(),
        Ok(Response::ReadReady) => Vec::new(),
        Ok(Response::Snapshot(job)) => job.index().0.to_be_bytes().to_vec(),
        // Only the message reaches a client, as for any error outside etcd's table.
        Err(error @ RequestError::DamagedValue { .. }) => {
            digest(&Err(RequestError::Other(error.to_string().into())))
        }
        rest => format!("{rest:?}").into_bytes(),
    }
}
