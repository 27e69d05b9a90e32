//! Why a run failed: the property in one sentence, what was seen, and the events that show it.
//!
//! A violation says in words what was seen, and names members, entries, terms, leases, requests, keys and watchers there.
//! What happened to those is the evidence; which of it depends on the property.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::types::MemberId;
use quorate_proto::raftpb::MessageType;

use crate::cause::text::rule;
use crate::record::path::Thing;
use crate::record::{Event, Moment, Operation, Place, Record, What};
use crate::run::{ASSERTED, Failure};

/// More than this many events show nothing at first sight.
const EVENTS_MAX: usize = 14;

/// Faults that keep members from hearing of each other, or from acting, for as long as they last.
const LASTING: &[&str] = &[
    "partition",
    "flap",
    "pause",
    "pause of a task",
    "suspend",
    "slow-links",
    "stalled-disk",
];

/// What shows that a property does not hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// What should have been so.
    pub rule: String,
    /// What was seen instead, with the names that people use.
    pub seen: String,
    /// The events, in order; at the last one it was seen.
    pub moments: Vec<Moment>,
    /// The members that it concerns.
    pub members: Vec<MemberId>,
}

/// What the text of a violation names.
#[derive(Debug, Default)]
struct Named {
    members: Vec<MemberId>,
    entries: Vec<u64>,
    terms: Vec<u64>,
    leases: Vec<u64>,
    clients: Vec<u64>,
    watchers: Vec<u64>,
    requests: Vec<u64>,
    revisions: Vec<u64>,
    keys: Vec<Vec<u8>>,
}

impl Named {
    fn in_text(text: &str) -> Self {
        let numbers = |words: &[&str]| -> Vec<u64> {
            let all = words.iter().flat_map(|word| numbers_after(text, word));
            let distinct: BTreeSet<u64> = all.collect();
            distinct.into_iter().collect()
        };
        let keys = text.split("key \"").skip(1);
        let keys = keys.filter_map(|rest| rest.split_once('"'));
        let requests = text.split("request ").skip(1).filter_map(|rest| {
            let end = rest.find(|letter: char| !letter.is_ascii_hexdigit());
            u64::from_str_radix(&rest[..end.unwrap_or(rest.len())], 16).ok()
        });
        Self {
            members: numbers(&["MemberId("]).into_iter().map(MemberId).collect(),
            entries: numbers(&["entry ", "index ", "index: "]),
            terms: numbers(&["term ", "term: "]),
            leases: numbers(&["lease ", "lease: "]),
            clients: numbers(&["client ", "client: "]),
            watchers: numbers(&["watcher "]),
            requests: requests.collect(),
            revisions: numbers(&["mod_revision: ", "revision "]),
            keys: keys.map(|(key, _)| key.as_bytes().to_vec()).collect(),
        }
    }
}

fn numbers_after(text: &str, word: &str) -> impl Iterator<Item = u64> {
    text.split(word).skip(1).filter_map(|rest| {
        let end = rest.find(|letter: char| !letter.is_ascii_digit());
        rest[..end.unwrap_or(rest.len())].parse().ok()
    })
}

impl Record {
    /// What shows that the run failed so.
    pub fn evidence(&self, failure: &Failure) -> Evidence {
        if failure.checker == ASSERTED {
            return self.evidence_of_assertion(&failure.message);
        }
        let rule = rule(failure).to_owned();
        let last = self.events.len().saturating_sub(1);
        let mut named = Named::in_text(&failure.message);
        // Checkers refer to members by name, such as `m3`; panics use `MemberId`.
        let words = failure.message.split(|it: char| !it.is_alphanumeric());
        let words: BTreeSet<_> = words.collect();
        for (id, name) in &self.members {
            if words.contains(name.as_str()) && !named.members.contains(id) {
                named.members.push(*id);
            }
        }
        if failure.message.contains("cannot start") {
            // Where its log and its image end says nothing of the entries there.
            named.entries.clear();
        }
        if let Some(Place::Member(member)) = self.events.last().map(|event| event.place)
            && !named.members.contains(&member)
        {
            named.members.push(member);
        }
        let mut moments = self.story(&failure.checker, &named);
        moments.remove(&last);
        let surplus = (moments.len() + 1).saturating_sub(EVENTS_MAX);
        let mut moments: Vec<_> = moments.into_iter().skip(surplus).collect();
        moments.extend((!self.events.is_empty()).then_some(last));
        Evidence {
            rule,
            seen: self.plain(&failure.message),
            moments,
            members: named.members,
        }
    }

    /// An assertion of a user's test is about what that test asked for last: what others did with the same keys, and
    /// which faults there were.
    fn evidence_of_assertion(&self, message: &str) -> Evidence {
        // `panicked at tests/lock.rs:1:2:`, and what was said
        let (place, said) = message.split_once('\n').unwrap_or(("", message));
        let said = match said.split_once("` failed: ") {
            Some((_, own)) if said.starts_with("assertion `") => own,
            _ => said,
        };
        let (rule, seen) = said.split_once('\n').unwrap_or((said, ""));
        let place = place.rsplit(' ').next().unwrap_or("").trim_end_matches(':');
        let seen = seen.lines().map(str::trim).chain([place]);
        let seen: Vec<_> = seen.filter(|part| !part.is_empty()).collect();

        let last = self.events.len().saturating_sub(1);
        let operation = |moment: &Moment| self.operation_at(*moment);
        let end = |event: &Event| matches!(event.what, What::Ends(_));
        let keys = self.last_where(1, end).first().and_then(operation);
        let keys = keys.map_or(&[][..], |it| &self.operations[it].keys);
        let is_about = |operation: &Operation| {
            let mut others = operation.keys.iter();
            others.any(|other| {
                let mut keys = keys.iter();
                keys.any(|key| key.holds(&other.first) || other.holds(&key.first))
            })
        };
        let mut moments = self.last_where(EVENTS_MAX, |event| match &event.what {
            What::Ends(place) => is_about(&self.operations[*place]),
            What::FaultBegins(..) | What::Remarks(_) => true,
            _ => false,
        });
        moments.retain(|moment| *moment != last);
        moments.truncate(EVENTS_MAX - 1);
        moments.reverse();
        moments.extend((!self.events.is_empty()).then_some(last));
        Evidence {
            rule: rule.to_owned(),
            seen: seen.join("; "),
            moments,
            members: Vec::new(),
        }
    }

    fn story(&self, property: &str, named: &Named) -> BTreeSet<Moment> {
        let mut story = BTreeSet::new();
        let (family, _) = property.split_once('.').unwrap_or((property, ""));
        match (family, property) {
            (_, "raft.one-vote" | "raft.election-safety") => {
                for term in &named.terms {
                    story.extend(self.votes(*term, &named.members));
                    story.extend(self.first_leads(*term));
                }
                story.extend(self.lives(&named.members, story.first().copied()));
            }
            (_, "raft.promise") => {
                // What was not written is the vote or the entries that the last messages are about.
                for member in &named.members {
                    story.extend(self.unsynced(*member));
                    story.extend(self.last_at(*member, 4));
                }
                return story;
            }
            ("watch", _) => {
                let watcher = self
                    .events
                    .iter()
                    .rev()
                    .find_map(|event| match event.place {
                        Place::Watcher(number) => Some(number),
                        _ => None,
                    });
                let named = named.watchers.iter().map(|it| *it as usize);
                for watcher in named.chain(watcher).take(1) {
                    story.extend(self.heard(watcher));
                }
                story.extend(self.last_asked("compact "));
            }
            ("lease", _) => {
                for lease in &named.leases {
                    story.extend(self.of_lease(*lease));
                }
                story.extend(self.newest_leaders(2));
            }
            ("lock", _) => {
                for client in &named.clients {
                    let place = Place::Client(*client as usize);
                    story.extend(self.last_where(3, |event| {
                        event.place == place && matches!(event.what, What::Ends(_))
                    }));
                }
                for key in &named.keys {
                    story.extend(self.last_changes(key).into_iter().min());
                }
            }
            ("linearizable" | "serializable", _) | (_, "raft.confirmed") => {
                story.extend(self.newest_leaders(2));
                story.extend(self.last_operation());
                for key in &named.keys {
                    story.extend(self.last_changes(key));
                }
                story.extend(self.lives(&named.members, None));
            }
            ("state" | "snapshot" | "converge", _) => {
                // Whatever is deleted by the log and not by a client is where members come to differ.
                story.extend(self.last_entry("revoke lease "));
                story.extend(self.last_asked("compact "));
                story.extend(self.last_images(&named.members));
            }
            ("durable", _) => {
                for member in &named.members {
                    story.extend(self.last_synced(*member));
                }
                story.extend(self.last_images(&named.members));
            }
            _ => {}
        }
        for revision in &named.revisions {
            let index = i64::try_from(*revision)
                .ok()
                .and_then(|it| self.revisions.get(&it));
            if let Some(index) = index.filter(|index| !named.entries.contains(index)) {
                story.extend(self.beginning_of(*index));
            }
        }
        for index in &named.entries {
            story.extend(self.of_index(*index));
        }
        for request in &named.requests {
            if let Some(place) = self.by_ticket(*request) {
                let path = self.path(&Thing::Operation(place)).into_iter();
                story.extend(path.filter(|moment| !self.is_message(*moment)));
            }
        }
        if family == "durable" || family == "raft" || family == "state" || family == "snapshot" {
            story.extend(self.lives(&named.members, story.first().copied()));
        }
        story.extend(self.going_on());
        if story.is_empty() {
            story.extend(self.lives(&named.members, None));
            story.extend(self.newest_leaders(1));
            story.extend(self.last_operation());
        }
        story
    }

    fn is_message(&self, moment: Moment) -> bool {
        let what = &self.events[moment].what;
        matches!(what, What::Sends(_) | What::Hears(_))
    }

    /// The last events at a member.
    fn last_at(&self, member: MemberId, count: usize) -> Vec<Moment> {
        self.last_where(count, |event| {
            event.place == Place::Member(member) && !matches!(event.what, What::Breaks(..))
        })
    }

    /// When something was asked for last that begins so.
    fn last_asked(&self, words: &str) -> Vec<Moment> {
        self.last_where(1, |event| {
            matches!(event.what, What::Begins(place) if self.operations[place].text.starts_with(words))
        })
    }

    /// When an entry that begins so was written for the first time; the last such entry.
    fn last_entry(&self, words: &str) -> Option<Moment> {
        let mut entries = self.entries.iter().rev();
        let ((index, _), _) = entries.find(|(_, entry)| entry.text.starts_with(words))?;
        self.beginning_of(*index)
    }

    /// Where an entry comes from: the client's call, or the first write if no client asked for it.
    fn beginning_of(&self, index: u64) -> Option<Moment> {
        let entry = self
            .terms_of(index)
            .last()
            .map(|term| &self.entries[&(index, *term)]);
        let operation = entry.and_then(|entry| self.by_ticket(entry.id));
        match operation {
            Some(place) => Some(self.operations[place].began),
            None => self.events.iter().position(|event| {
                matches!(&event.what, What::Wants(write) if write.entries.term(index).is_some())
            }),
        }
    }

    /// The last images that these members wrote or got.
    fn last_images(&self, members: &[MemberId]) -> Vec<Moment> {
        let images = ["writes a checkpoint", "installs a snapshot", "backup"];
        self.last_where(2, |event| {
            matches!(event.place, Place::Member(member) if members.contains(&member))
                && matches!(event.what, What::Happens(kind, _) if images.contains(&kind))
        })
    }

    /// What a member was last told to be on its disk: the write and its end; and the last file that was made for the log.
    fn last_synced(&self, member: MemberId) -> Vec<Moment> {
        let at = |event: &Event| event.place == Place::Member(member);
        let mut story = self.last_where(1, |event| {
            at(event) && matches!(event.what, What::Written(_))
        });
        if let Some(What::Written(number)) = story.first().map(|moment| &self.events[*moment].what)
        {
            story.extend(self.last_where(1, |event| {
                at(event) && matches!(&event.what, What::Wants(write) if write.number == *number)
            }));
        }
        story.extend(self.last_where(1, |event| {
            at(event) && matches!(event.what, What::Happens("makes a segment", _))
        }));
        story
    }

    fn last_where(&self, count: usize, is_it: impl Fn(&Event) -> bool) -> Vec<Moment> {
        let events = self.events.iter().enumerate().rev();
        let found = events.filter(|(_, event)| is_it(event));
        found.map(|(moment, _)| moment).take(count).collect()
    }

    /// The votes of a term that these members gave, or asked for.
    fn votes(&self, term: u64, members: &[MemberId]) -> Vec<Moment> {
        let mut seen = BTreeSet::new();
        let events = self.events.iter().enumerate();
        let votes = events.filter(|(_, event)| {
            let What::Sends(place) = event.what else {
                return false;
            };
            let message = &self.messages[place];
            let is_vote = message.kind == MessageType::MsgVote
                || message.kind == MessageType::MsgVoteResp && !message.rejects;
            // A candidate votes for itself, whomever it asks.
            let whom = match message.kind {
                MessageType::MsgVote => message.from,
                _ => message.to,
            };
            is_vote
                && message.term == term
                && members.contains(&message.from)
                && seen.insert((message.from, whom))
        });
        votes.map(|(moment, _)| moment).collect()
    }

    /// When members began to lead in a term.
    fn first_leads(&self, term: u64) -> Vec<Moment> {
        let mut seen = BTreeSet::new();
        let events = self.events.iter().enumerate();
        let leads = events.filter(|(_, event)| match event.what {
            What::Moves(position) => {
                position.leads && position.term == term && seen.insert(event.place)
            }
            _ => false,
        });
        leads.map(|(moment, _)| moment).collect()
    }

    /// When the last members began to lead.
    fn newest_leaders(&self, count: usize) -> Vec<Moment> {
        let terms: BTreeSet<_> = (self.events.iter())
            .filter_map(|event| match event.what {
                What::Moves(position) if position.leads => Some(position.term),
                _ => None,
            })
            .collect();
        let newest = terms.into_iter().rev().take(count);
        newest.flat_map(|term| self.first_leads(term)).collect()
    }

    /// The last end and the last beginning of each member's process since then, and whether it stood still.
    fn lives(&self, members: &[MemberId], since: Option<Moment>) -> Vec<Moment> {
        let since = since.unwrap_or(0);
        let mut found = Vec::new();
        for member in members {
            let of = |kinds: &[&str]| {
                self.last_where(1, |event| {
                    event.place == Place::Member(*member)
                        && matches!(event.what, What::Happens(kind, _) if kinds.contains(&kind))
                })
            };
            found.extend(of(&[
                "crashes",
                "loses power",
                "stops: its disk has failed",
            ]));
            found.extend(of(&["restarts"]));
            found.extend(of(&["is paused"]));
            found.extend(of(&["installs a snapshot"]));
        }
        found.retain(|moment| *moment >= since);
        found
    }

    /// The faults that are not over.
    fn going_on(&self) -> Vec<Moment> {
        let mut faults = BTreeMap::new();
        for (moment, event) in self.events.iter().enumerate() {
            match event.what {
                What::FaultBegins(number, kind) if LASTING.contains(&kind) => {
                    faults.insert(number, moment);
                }
                What::FaultEnds(number) => {
                    faults.remove(&number);
                }
                _ => {}
            }
        }
        faults.into_values().rev().take(2).collect()
    }

    /// What a member wants written and was not told of.
    fn unsynced(&self, member: MemberId) -> Vec<Moment> {
        let of = |event: &&Event| event.place == Place::Member(member);
        let written = self
            .events
            .iter()
            .rev()
            .filter(of)
            .find_map(|event| match event.what {
                What::Written(number) => Some(number),
                _ => None,
            });
        let written = written.unwrap_or(0);
        self.last_where(2, |event| {
            let waits = matches!(&event.what, What::Wants(write) if write.number > written);
            event.place == Place::Member(member) && waits
        })
    }

    /// The first write of an entry on each member, when it was first called committed, and the answer to its client.
    fn of_index(&self, index: u64) -> BTreeSet<Moment> {
        let mut story = BTreeSet::new();
        let mut written = BTreeSet::new();
        let mut committed = 0;
        for (moment, event) in self.events.iter().enumerate() {
            match &event.what {
                What::Wants(write) => {
                    let term = write.entries.term(index);
                    if term.is_some_and(|term| written.insert((event.place, term))) {
                        story.insert(moment);
                    }
                }
                What::Moves(position) if position.committed > committed => {
                    if committed < index && index <= position.committed {
                        story.insert(moment);
                    }
                    committed = position.committed;
                }
                _ => {}
            }
        }
        for term in self.terms_of(index) {
            let id = self.entries[&(index, term)].id;
            if let Some(place) = self.by_ticket(id) {
                let operation = &self.operations[place];
                story.insert(operation.began);
                story.extend(operation.answered);
            }
        }
        story
    }

    /// What a watcher heard last, and when it came to the member that told it.
    fn heard(&self, watcher: usize) -> Vec<Moment> {
        let place = Place::Watcher(watcher);
        let mut story = self.last_where(5, |event| event.place == place);
        let history = self.histories.watchers.get(&watcher).into_iter();
        let mut states = history
            .flat_map(|history| history.changes().rev())
            .peekable();
        while let Some((moment, state)) = states.next() {
            let before = states.peek().and_then(|(_, state)| *state);
            if state.map(|it| it.member) != before.map(|it| it.member) {
                story.push(moment);
                break;
            }
        }
        story
    }

    /// Whatever was asked about a lease.
    fn of_lease(&self, lease: u64) -> Vec<Moment> {
        let word = format!("lease {lease}");
        let speaks = |text: &str| {
            let after = text.split(&word).nth(1);
            after.is_some_and(|rest| !rest.starts_with(|letter: char| letter.is_ascii_digit()))
        };
        let mut story = self.last_where(5, |event| match &event.what {
            What::Begins(place) => speaks(&self.operations[*place].text),
            What::Answers(place) => speaks(&self.operations[*place].text),
            _ => false,
        });
        // The leader ends a lease by itself.
        let entries = self.entries.iter().filter(|(_, entry)| speaks(&entry.text));
        let ends = entries.filter(|(_, entry)| entry.text.starts_with("revoke"));
        story.extend(ends.filter_map(|((index, _), _)| self.beginning_of(*index)));
        story
    }

    /// What was asked last, from call to answer.
    fn last_operation(&self) -> Vec<Moment> {
        let last = self.last_where(1, |event| {
            matches!(event.what, What::Answers(_) | What::Asked(_))
        });
        let mut story = last.clone();
        for moment in last {
            if let What::Answers(place) | What::Asked(place) = self.events[moment].what {
                story.push(self.operations[place].began);
            }
        }
        story
    }

    /// When a key changed last, on each member.
    fn last_changes(&self, key: &[u8]) -> Vec<Moment> {
        let members = self.members.iter();
        let last = members.filter_map(|(id, _)| self.changes_of_key(*id, key).next_back());
        last.map(|(moment, _)| moment).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_names_what_it_is_about() {
        let named = Named::in_text(
            "MemberId(12) votes in term 7 for entry 31, request 1f stands there, lease 5, key \"cell-1\"",
        );
        assert_eq!(named.members, [MemberId(12)]);
        assert_eq!((named.terms, named.entries), (vec![7], vec![31]));
        assert_eq!((named.leases, named.requests), (vec![5], vec![0x1f]));
        assert_eq!(named.keys, [b"cell-1"]);
    }
}
