//! Events in words, for people.

use quorate_core::types::MemberId;
use quorate_proto::raftpb::MessageType;

use super::notes::note;
use super::{Entries, Message, Moment, Record, What, words};
use crate::labels::fault_label;

/// So many entries are told one by one.
const ENTRIES_MAX: usize = 8;

impl Record {
    /// An event as one line: its number, its time in seconds, where it happened, and what it was.
    pub(crate) fn event_line(&self, moment: Moment) -> String {
        let event = &self.events[moment];
        format!(
            "{:>8} {:>11.6}  {:<10} {}",
            event.number,
            event.at_ns as f64 / 1e9,
            self.place(event.place),
            self.tell(moment)
        )
    }

    /// What happens at a moment, in a few words, without where and when.
    pub fn tell(&self, moment: Moment) -> String {
        let Some(event) = self.events.get(moment) else {
            return String::new();
        };
        let operation = |place: &usize| &self.operations[*place];
        match &event.what {
            What::Sends(place) => {
                let message = &self.messages[*place];
                let lost = message.lost.filter(|_| message.arrived.is_empty());
                let lost = lost.map_or_else(String::new, |reason| format!(" ({reason})"));
                format!(
                    "sends to {}: {}{lost}",
                    self.name(message.to),
                    self.message(message)
                )
            }
            What::Hears(place) => {
                let message = &self.messages[*place];
                let misses = !message.arrived.contains(&moment);
                let verb = if misses {
                    "does not receive"
                } else {
                    "receives"
                };
                let (from, content) = (self.name(message.from), self.message(message));
                format!("{verb} from {from}: {content}")
            }
            What::Wants(write) => {
                let mut parts = Vec::new();
                if !write.entries.is_empty() {
                    parts.push(format!("{}{}", write.entries, self.content(&write.entries)));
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
            What::Written(number) => format!("completes WAL writes up to {number}"),
            What::Moves(position) => {
                let verb = if position.leads { "is leader" } else { "is" };
                let (term, committed, applied) =
                    (position.term, position.committed, position.applied);
                format!("{verb} in term {term}, commit index {committed}, applied index {applied}")
            }
            What::Begins(place) => {
                let operation = operation(place);
                match operation.member {
                    // Seen from outside: the member is known by its answer.
                    MemberId(0) => format!("sends a request: {}", operation.text),
                    member => format!(
                        "sends a request to {}: {}",
                        self.name(member),
                        operation.text
                    ),
                }
            }
            What::Asked(place) => {
                let operation = operation(place);
                format!(
                    "receives a request from {}: {}",
                    self.place(operation.by),
                    operation.text
                )
            }
            What::Answers(place) => {
                let operation = operation(place);
                let said = operation.said.as_deref().unwrap_or_default();
                format!(
                    "responds to {}: {} → {said}",
                    self.place(operation.by),
                    operation.text
                )
            }
            What::Ends(place) => {
                let operation = operation(place);
                match &operation.answer {
                    Some(answer) => format!("gets a response: {} → {answer}", operation.text),
                    None => format!("gets no result for {}", operation.text),
                }
            }
            What::Told(told) => format!("receives: {}", told.text),
            What::FaultBegins(_, kind) => format!("fault starts: {}", fault_label(kind)),
            What::FaultEnds(_) => "fault ends".to_owned(),
            What::Breaks(_, seen) => format!("violation detected: {}", self.plain(seen)),
            What::Remarks(text) => format!("“{text}”"),
            What::Happens(kind, detail) => match note(kind, *detail) {
                (what, details) if details.is_empty() => what.to_owned(),
                (what, details) => format!("{what} ({details})"),
            },
        }
    }

    /// What entries do, in brackets.
    fn content(&self, entries: &Entries) -> String {
        let each = entries.runs().iter();
        let each = each.flat_map(|&(first, last, term)| (first..=last).map(move |it| (it, term)));
        let known = each.filter_map(|at| self.entries.get(&at).map(|entry| (at.0, &entry.text)));
        let known: Vec<_> = known.collect();
        let told = known.iter().take(ENTRIES_MAX);
        let told = told.map(|(index, text)| match (&known[..], self.with_names(text)) {
            ([_], text) => text,
            (_, text) => format!("{index}: {}", words::short(text.as_bytes())),
        });
        let mut told: Vec<_> = told.collect();
        if known.len() > ENTRIES_MAX {
            told.push(format!("{} more", known.len() - ENTRIES_MAX));
        }
        match told.is_empty() {
            true => String::new(),
            false => format!(" ({})", told.join("; ")),
        }
    }

    /// Replaces the member ID in the text of a membership entry with the member's name.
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

    /// What a message says.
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
            MessageType::MsgProp => "forwarded proposal".to_owned(),
            MessageType::MsgReadIndex => "read index request".to_owned(),
            MessageType::MsgReadIndexResp => format!("read index response, index {index}"),
            MessageType::MsgTransferLeader => "leadership transfer request".to_owned(),
            MessageType::MsgTimeoutNow => format!("TimeoutNow (start an election), term {term}"),
            kind => format!("{} term {term} index {index}", kind.as_str_name()),
        }
    }
}
