//! Formats recorded events as human-readable text.

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::MessageType;
use quorate_sim_search::Details;

use super::{Entries, EventIndex, EventKind, Message, Record, summary};
use crate::runtime::action::fault_label;

/// Maximum number of Raft entries that one event's description lists individually.
const ENTRIES_MAX: usize = 8;

impl Record {
    /// Formats an event as one line: its number, time in seconds, location and description.
    pub(crate) fn event_line(&self, event_index: EventIndex) -> String {
        let event = &self.events[event_index];
        let location = self.location_name(event.place);
        let description = self.describe(event_index);
        Details::event_line(event.number, event.at_ns, &location, &description)
    }

    /// Returns a short description of an event, without its time or location.
    pub fn describe(&self, event_index: EventIndex) -> String {
        let Some(event) = self.events.get(event_index) else {
            return String::new();
        };
        let operation = |index: &usize| &self.operations[*index];
        match &event.what {
            EventKind::Sends(index) => {
                let message = &self.messages[*index];
                let lost = message.lost.filter(|_| message.arrived.is_empty());
                let lost = lost.map_or_else(String::new, |reason| format!(" ({reason})"));
                format!(
                    "sends to {}: {}{lost}",
                    self.name(message.to),
                    self.message(message)
                )
            }
            EventKind::Hears(index) => {
                let message = &self.messages[*index];
                let is_dropped = !message.arrived.contains(&event_index);
                let verb = if is_dropped {
                    "does not receive"
                } else {
                    "receives"
                };
                let (from, content) = (self.name(message.from), self.message(message));
                format!("{verb} from {from}: {content}")
            }
            EventKind::Wants(write) => {
                let mut parts = Vec::new();
                if !write.entries.is_empty() {
                    parts.push(format!(
                        "{}{}",
                        write.entries,
                        self.describe_entries(&write.entries)
                    ));
                }
                if let Some((term, vote, commit)) = write.hard_state {
                    parts.push(match vote {
                        0 => format!("term {term}, commit index {commit}"),
                        vote => format!(
                            "term {term}, vote for {}, commit index {commit}",
                            self.name(MemberId(vote))
                        ),
                    });
                }
                if parts.is_empty() {
                    parts.push("no entries and no hard state".to_owned());
                }
                let sync = if write.must_sync {
                    ""
                } else {
                    ", without fsync"
                };
                format!(
                    "queues WAL write {}: {}{sync}",
                    write.number,
                    parts.join(", ")
                )
            }
            EventKind::Written(number) => format!("completes WAL writes up to {number}"),
            EventKind::Moves(position) => {
                let verb = if position.leads { "is leader" } else { "is" };
                let (term, committed, applied) =
                    (position.term, position.committed, position.applied);
                format!("{verb} in term {term}, commit index {committed}, applied index {applied}")
            }
            EventKind::Begins(index) => {
                let operation = operation(index);
                match operation.member {
                    // The member ID is 0 if the receiving member is unknown. That happens when the
                    // simulator observes the cluster only from outside, and no response has
                    // identified the member.
                    MemberId(0) => format!("sends a request: {}", operation.text),
                    member => format!(
                        "sends a request to {}: {}",
                        self.name(member),
                        operation.text
                    ),
                }
            }
            EventKind::Asked(index) => {
                let operation = operation(index);
                format!(
                    "receives a request from {}: {}",
                    self.location_name(operation.by),
                    operation.text
                )
            }
            EventKind::Answers(index) => {
                let operation = operation(index);
                let response_text = operation.said.as_deref().unwrap_or_default();
                format!(
                    "responds to {}: {} → {response_text}",
                    self.location_name(operation.by),
                    operation.text
                )
            }
            EventKind::Ends(index) => {
                let operation = operation(index);
                match &operation.answer {
                    Some(response) => format!("gets a response: {} → {response}", operation.text),
                    None => format!("gets no result for {}", operation.text),
                }
            }
            EventKind::Told(delivery) => format!("receives: {}", delivery.text),
            EventKind::FaultBegins(_, kind) => format!("fault starts: {}", fault_label(kind)),
            EventKind::FaultEnds(_) => "fault ends".to_owned(),
            EventKind::Breaks(_, evidence) => {
                format!("violation detected: {}", self.simplify(evidence))
            }
            EventKind::Remarks(text) => format!("“{text}”"),
            EventKind::Noted(note, number) => match note.describe(*number) {
                (text, details) if details.is_empty() => text.to_owned(),
                (text, details) => format!("{text} ({details})"),
            },
            EventKind::EndsEarly(exemption) => (*exemption).to_owned(),
        }
    }

    /// Returns a parenthesized summary of the entries' contents, or an empty string if none were
    /// recorded.
    fn describe_entries(&self, entries: &Entries) -> String {
        let each = entries.runs().iter();
        let each = each.flat_map(|&(first, last, term)| (first..=last).map(move |it| (it, term)));
        let known = each.filter_map(|at| self.entries.get(&at).map(|entry| (at.0, &entry.text)));
        let known: Vec<_> = known.collect();
        let shown = known.iter().take(ENTRIES_MAX);
        let shown = shown.map(|(index, text)| match (&known[..], self.with_names(text)) {
            ([_], text) => text,
            (_, text) => format!("{index}: {}", summary::truncate(text.as_bytes())),
        });
        let mut shown: Vec<_> = shown.collect();
        if known.len() > ENTRIES_MAX {
            shown.push(format!("{} more", known.len() - ENTRIES_MAX));
        }
        match shown.is_empty() {
            true => String::new(),
            false => format!(" ({})", shown.join("; ")),
        }
    }

    /// If `text` describes a Raft entry that changes membership, such as `add voter ID`, replaces
    /// the hexadecimal member ID with the member's name.
    fn with_names(&self, text: &str) -> String {
        let mut words: Vec<_> = text.split(' ').collect();
        if let ["add" | "remove" | "update" | "publish", _, id, ..] = &mut words[..]
            && let Some((_, name)) = self
                .members
                .iter()
                .find(|it| format!("{:x}", it.0.0) == *id)
        {
            *id = name;
        }
        words.join(" ")
    }

    /// Returns a short description of a Raft message.
    pub fn message(&self, message: &Message) -> String {
        let Message {
            term,
            index,
            commit,
            ..
        } = message;
        let vote = |kind: &str| match message.rejects {
            true => format!("{kind} rejected, term {term}"),
            false => format!("{kind} granted, term {term}"),
        };
        match message.kind {
            MessageType::MsgApp if message.entries.is_empty() => {
                format!("empty append after index {index}, commit index {commit}, term {term}")
            }
            MessageType::MsgApp => {
                let entries = &message.entries;
                format!("append {entries} after index {index}, commit index {commit}")
            }
            MessageType::MsgAppResp if message.rejects => {
                format!("append rejected at index {index}, term {term}")
            }
            MessageType::MsgAppResp => format!("append accepted up to index {index}, term {term}"),
            MessageType::MsgVote => format!(
                "vote request for term {term}, last entry {index} of term {}",
                message.log_term
            ),
            MessageType::MsgPreVote => format!("pre-vote request for term {term}"),
            MessageType::MsgVoteResp => vote("vote"),
            MessageType::MsgPreVoteResp => vote("pre-vote"),
            MessageType::MsgHeartbeat => format!("heartbeat, term {term}, commit index {commit}"),
            MessageType::MsgHeartbeatResp => format!("heartbeat response, term {term}"),
            MessageType::MsgSnap => format!("snapshot at index {index}, term {term}"),
            // These three are the extensions in `quorate_core::decisions::availability`.
            MessageType::MsgBeat if message.log_term == 0 => "health report".to_owned(),
            MessageType::MsgBeat => format!("receipt for unsynced entries up to index {index}"),
            MessageType::MsgProp if message.log_term != 0 => {
                format!("forwarded proposal for term {}", message.log_term)
            }
            MessageType::MsgProp => "forwarded proposal".to_owned(),
            MessageType::MsgReadIndex => "read index request".to_owned(),
            MessageType::MsgReadIndexResp => format!("read index response, index {index}"),
            MessageType::MsgTransferLeader => "leadership transfer request".to_owned(),
            MessageType::MsgTimeoutNow => format!("TimeoutNow (start an election), term {term}"),
            kind => format!("{} term {term} index {index}", kind.as_str_name()),
        }
    }
}
