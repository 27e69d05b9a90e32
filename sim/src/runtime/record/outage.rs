//! Divides an outage into its phases, and selects the events that mark them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_proto::raftpb::MessageType;

use super::{Event, EventIndex, EventKind, Record};

/// The most elections whose events are listed. The first and the last ones tell the story.
const ELECTION_EVENTS_MAX: usize = 16;

/// The outage that best explains why a run has missed a bound.
pub(crate) struct Outage {
    name: &'static str,
    from_ns: u64,
    to_ns: u64,
    /// The event at which the outage ended.
    pub(crate) end: EventIndex,
    /// The faults that were active during the outage, or began just before it.
    pub(crate) faults: Vec<EventIndex>,
    /// The first pre-vote or vote request of each candidate in each term, and each victory.
    elections: Vec<EventIndex>,
    /// The time of the first campaign, and of the last victory.
    campaign_ns: Option<u64>,
    victory_ns: Option<u64>,
    /// The terms in which a member asked for votes, and those in which one was elected.
    contested: BTreeSet<u64>,
    won: BTreeSet<u64>,
}

impl Record {
    /// Analyzes the outage on which a report should center, if there is one.
    pub(crate) fn outage(&self) -> Option<Outage> {
        let (name, times_ns) = self.focus.clone()?;
        let (from_ns, to_ns) = (times_ns.start, times_ns.end);
        let (start, end) = (self.at_time(from_ns), self.at_time(to_ns));
        let mut outage = Outage {
            name,
            from_ns,
            to_ns,
            end,
            faults: self.faults_during(start..=end),
            elections: Vec::new(),
            campaign_ns: None,
            victory_ns: None,
            contested: BTreeSet::new(),
            won: BTreeSet::new(),
        };
        let mut campaigns = BTreeSet::new();
        for index in start..=end {
            let Event { at_ns, what, .. } = &self.events[index];
            match what {
                EventKind::Sends(message) => {
                    let message = &self.messages[*message];
                    let is_vote = message.kind == MessageType::MsgVote;
                    if !is_vote && message.kind != MessageType::MsgPreVote {
                        continue;
                    }
                    outage.campaign_ns.get_or_insert(*at_ns);
                    if is_vote {
                        outage.contested.insert(message.term);
                    }
                    if campaigns.insert((message.from, message.term, is_vote)) {
                        outage.elections.push(index);
                    }
                }
                EventKind::Moves(it) if it.leads && outage.contested.contains(&it.term) => {
                    let is_new_victory = outage.won.insert(it.term);
                    if is_new_victory {
                        outage.victory_ns = Some(*at_ns);
                        outage.elections.push(index);
                    }
                }
                _ => {}
            }
        }
        Some(outage)
    }

    /// Returns the start of each fault that had not ended before `events`.
    fn faults_during(&self, events: RangeInclusive<EventIndex>) -> Vec<EventIndex> {
        let mut faults = Vec::new();
        for (index, event) in self.events[..=*events.end()].iter().enumerate() {
            match event.what {
                EventKind::FaultBegins(number, _) => faults.push((number, index)),
                EventKind::FaultEnds(ended) if index < *events.start() => {
                    faults.retain(|(number, _)| *number != ended);
                }
                _ => {}
            }
        }
        faults.into_iter().map(|(_, index)| index).collect()
    }
}

impl Outage {
    /// Returns the events that mark the phases, in order.
    pub(crate) fn events(&self) -> Vec<EventIndex> {
        let half = ELECTION_EVENTS_MAX / 2;
        let mut events = BTreeSet::from([self.end]);
        events.extend(self.faults.iter().rev().take(half));
        events.extend(self.elections.iter().take(half));
        events.extend(self.elections.iter().rev().take(half));
        events.into_iter().collect()
    }

    /// Names the phases and their lengths, in one line.
    pub(crate) fn phases(&self) -> String {
        let length = |from_ns: u64, to_ns: u64| seconds(to_ns.saturating_sub(from_ns));
        let (from, to) = (seconds(self.from_ns), seconds(self.to_ns));
        let start = format!("{} from {from} to {to}", self.name);
        let Some(campaign_ns) = self.campaign_ns else {
            return format!("{start}, in which no member campaigned");
        };
        let detection = length(self.from_ns, campaign_ns);
        let rounds = match (self.contested.len(), self.won.len()) {
            (0, _) => "no pre-vote reached a quorum".to_owned(),
            (1, 1) => "1 term".to_owned(),
            (1, _) => "1 term, without a winner".to_owned(),
            (terms, won) => format!("{terms} terms, {} without a winner", terms - won),
        };
        let elections = length(campaign_ns, self.victory_ns.unwrap_or(self.to_ns));
        let text = format!("{start}: detection {detection}, elections {elections} ({rounds})");
        match self.victory_ns {
            Some(victory_ns) => format!("{text}, catch-up {}", length(victory_ns, self.to_ns)),
            None => text,
        }
    }
}

fn seconds(nanos: u64) -> String {
    format!("{:.3} s", nanos as f64 / 1e9)
}
