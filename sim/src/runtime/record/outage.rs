//! Divides an outage into its phases, and selects the events that mark them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use quorate_proto::raftpb::MessageType;

use super::{Event, EventIndex, EventKind, Record};

/// The most elections whose events are listed. The first and the last ones tell the story.
const ELECTION_EVENTS_MAX: usize = 16;

/// The period on which the report of a missed bound centers.
#[derive(Clone, Debug)]
pub(crate) struct Focus {
    pub(crate) name: &'static str,
    pub(crate) times_ns: Range<u64>,
    /// Whether nothing succeeded in the period, so that it can be divided into phases.
    pub(crate) is_outage: bool,
}

/// The analysis of a [`Focus`].
pub(crate) struct Outage {
    name: &'static str,
    has_phases: bool,
    /// The members that left requests without a result, with their counts.
    unserved: String,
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
        let Focus {
            name,
            times_ns,
            is_outage,
        } = self.focus.clone()?;
        let (from_ns, to_ns) = (times_ns.start, times_ns.end);
        let (start, end) = (self.at_time(from_ns), self.at_time(to_ns));
        let mut outage = Outage {
            name,
            has_phases: is_outage,
            unserved: self.unserved_requests(start..=end),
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

    /// Lists the members that received requests during `events` and did not serve them, as in
    /// "m2 (40), m1 (3)".
    fn unserved_requests(&self, events: RangeInclusive<EventIndex>) -> String {
        let mut counts = BTreeMap::<String, u64>::new();
        for operation in &self.operations {
            if events.contains(&operation.began) && operation.answer.is_none() {
                *counts.entry(self.name(operation.member)).or_default() += 1;
            }
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let parts = counts
            .iter()
            .map(|(name, count)| format!("{name} ({count})"));
        Vec::from_iter(parts).join(", ")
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

    /// Describes the period in one line: its elections, and the members that failed requests.
    pub(crate) fn summary(&self) -> String {
        let (from, to) = (seconds(self.from_ns), seconds(self.to_ns));
        let text = format!("{} from {from} to {to}: {}", self.name, self.phases());
        match &*self.unserved {
            "" => text,
            members => format!("{text}. Requests without a result went to {members}"),
        }
    }

    fn phases(&self) -> String {
        let Some(campaign_ns) = self.campaign_ns else {
            return "no member campaigned".to_owned();
        };
        let rounds = match (self.contested.len(), self.won.len()) {
            (0, _) => "no pre-vote reached a quorum".to_owned(),
            (1, 1) => "1 term".to_owned(),
            (1, _) => "1 term, without a winner".to_owned(),
            (terms, won) => format!("{terms} terms, {} without a winner", terms - won),
        };
        // An isolated member also campaigns while the others keep their leader.
        let Some(victory_ns) = self.victory_ns else {
            return format!("no new leader ({rounds})");
        };
        if !self.has_phases {
            return format!("a new leader at {} ({rounds})", seconds(victory_ns));
        }
        let length = |from_ns: u64, to_ns: u64| seconds(to_ns.saturating_sub(from_ns));
        format!(
            "detection {}, elections {} ({rounds}), catch-up {}",
            length(self.from_ns, campaign_ns),
            length(campaign_ns, victory_ns),
            length(victory_ns, self.to_ns)
        )
    }
}

fn seconds(nanos: u64) -> String {
    format!("{:.3} s", nanos as f64 / 1e9)
}
