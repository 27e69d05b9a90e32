//! Decides which faults start at which message. The decisions depend only on the order of the
//! messages within each class, and not on time or on the member that handles them.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_sim::scenario::chaos::{Fault, Kind, Traffic, Trigger};

use crate::trace::{Keys, Request, Time};

/// A message that can trigger faults.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Message<'a> {
    /// A request that has not been forwarded yet.
    Request(&'a Request),
    /// The response to a read that succeeded, or to a write that committed.
    Success(&'a Request),
    /// A watch response with events.
    Events(&'a pb::WatchResponse),
}

/// A fault that waits for its trigger.
#[derive(Clone, Debug)]
pub(crate) struct Armed {
    pub(crate) fault: Fault,
    /// The fault's index in the run's plan, or `None` if the HTTP API added it.
    pub(crate) planned: Option<usize>,
    /// The number of matching messages since the fault was armed.
    seen: u64,
}

/// The faults that have not started yet.
#[derive(Debug, Default)]
pub(crate) struct Schedule(Vec<Armed>);

/// Delays the lease grants before and after a lease expiry. Each delay is a period in which the
/// client cannot hold a lock, which reveals the writes that do not depend on one.
#[derive(Debug, Default)]
pub(crate) struct SlowGrants {
    is_armed: bool,
    until: Time,
}

impl SlowGrants {
    pub(crate) const DELAY: Duration = Duration::from_millis(600);

    /// Makes the next grant start a delay.
    pub(crate) fn arm(&mut self) {
        self.is_armed = true;
    }

    /// Returns how long to hold a grant that arrives at `now`.
    pub(crate) fn delay(&mut self, now: Time) -> Duration {
        if std::mem::take(&mut self.is_armed) {
            self.until = now + Self::DELAY;
        }
        self.until.saturating_sub(now)
    }
}

impl Armed {
    pub(crate) fn new(fault: Fault, planned: Option<usize>) -> Self {
        Self {
            fault,
            planned,
            seen: 0,
        }
    }
}

impl Schedule {
    pub(crate) fn arm(&mut self, fault: Fault, planned: Option<usize>) {
        self.0.push(Armed::new(fault, planned));
    }

    pub(crate) fn arm_plan(&mut self, faults: &[Fault]) {
        for (index, fault) in faults.iter().enumerate() {
            self.arm(fault.clone(), Some(index));
        }
    }

    pub(crate) fn discard_planned(&mut self) {
        self.0.retain(|armed| armed.planned.is_none());
    }

    pub(crate) fn armed(&self) -> &[Armed] {
        &self.0
    }

    /// Counts `message`, and removes and returns the faults that it triggers.
    pub(crate) fn on_message(&mut self, message: Message<'_>) -> Vec<Armed> {
        let is_due = |armed: &mut Armed| {
            let Trigger::After {
                traffic,
                prefix,
                occurrence,
            } = &armed.fault.trigger
            else {
                return false;
            };
            let is_match = can_trigger(message, armed.fault.kind)
                && is_in_class(message, *traffic)
                && has_prefix(message, prefix.as_bytes());
            armed.seen += u64::from(is_match);
            armed.seen >= *occurrence
        };
        self.0.extract_if(.., is_due).collect()
    }

    /// Removes and returns the planned faults that wait for a time, each with that time.
    pub(crate) fn take_timed(&mut self) -> Vec<(Duration, Armed)> {
        let time = |armed: &Armed| match armed.fault.trigger {
            Trigger::At(time) => Some(time),
            _ => Some(armed.fault.since).filter(|it| !it.is_zero() && armed.planned.is_some()),
        };
        let timed = self.0.extract_if(.., |armed| time(armed).is_some());
        timed.filter_map(|it| Some((time(&it)?, it))).collect()
    }
}

fn can_trigger(message: Message<'_>, kind: Kind) -> bool {
    match message {
        Message::Success(_) => kind == Kind::LostResponse,
        Message::Request(_) => kind != Kind::LostResponse,
        Message::Events(_) => !matches!(kind, Kind::LostResponse | Kind::LostRequest),
    }
}

fn is_in_class(message: Message<'_>, traffic: Traffic) -> bool {
    let (Message::Request(request) | Message::Success(request)) = message else {
        return matches!(traffic, Traffic::Any | Traffic::WatchEvent);
    };
    match (traffic, request) {
        (Traffic::Write, _) => !request.writes().is_empty(),
        (Traffic::Read, Request::Txn(_)) => request.writes().is_empty(),
        (Traffic::Any, _)
        | (Traffic::Read, Request::Range(_))
        | (Traffic::Put, Request::Put(_))
        | (Traffic::Delete, Request::Delete(_))
        | (Traffic::Txn, Request::Txn(_))
        | (Traffic::Watch, Request::Watch(_))
        | (Traffic::LeaseGrant, Request::LeaseGrant)
        | (Traffic::KeepAlive, Request::KeepAlive(_))
        | (Traffic::Lock, Request::Lock(..)) => true,
        _ => false,
    }
}

fn has_prefix(message: Message<'_>, prefix: &[u8]) -> bool {
    if prefix.is_empty() {
        return true;
    }
    let keys = match message {
        Message::Request(request) | Message::Success(request) => request.keys(),
        Message::Events(response) => {
            let pairs = response.events.iter().filter_map(|it| it.kv.as_ref());
            pairs.map(|pair| Keys(&pair.key, &[])).collect()
        }
    };
    keys.iter().any(|keys| keys.touches_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::chaos::Script;

    use super::*;
    use crate::trace::fixture::{cas, list, ms, put};

    /// Returns the positions of the messages at which the fault fires.
    fn fires_at(fault: &str, messages: &[Message<'_>]) -> Vec<usize> {
        let mut schedule = Schedule::default();
        for fault in Script::parse_fault(fault).unwrap().faults(0) {
            schedule.arm(fault, None);
        }
        let fires = |position: &usize| !schedule.on_message(messages[*position]).is_empty();
        (0..messages.len()).filter(fires).collect()
    }

    #[test]
    fn only_messages_of_the_class_and_prefix_count() {
        let (inside, outside) = (cas("/jobs/1", 1, "v"), cas("/other", 1, "v"));
        let requests = [&inside, &put("/jobs/2", "v"), &outside, &inside, &inside];
        let fault = "do = 'crash'\nfrom = { after = 'txn', occurrence = 2, prefix = '/jobs/' }";
        assert_eq!(fires_at(fault, &requests.map(Message::Request)), [3]);
    }

    #[test]
    fn concurrent_grants_share_one_delay() {
        let mut grants = SlowGrants::default();
        assert_eq!(grants.delay(ms(0)), ms(0));
        grants.arm();
        let delays = [1000, 1100, 2000].map(|now| grants.delay(ms(now)));
        assert_eq!(delays, [ms(600), ms(500), ms(0)]);
    }

    #[test]
    fn a_range_matches_every_prefix_inside_it() {
        let requests = [&list("/a/"), &list("/")];
        let fault = "do = 'delay'\nfrom = { after = 'read', prefix = '/jobs/' }";
        assert_eq!(fires_at(fault, &requests.map(Message::Request)), [1]);
    }

    #[test]
    fn a_lost_response_counts_only_writes_that_committed() {
        let (write, read) = (put("a", "v"), list("a"));
        let messages = [
            Message::Request(&write),
            Message::Success(&read),
            Message::Success(&write),
        ];
        assert_eq!(fires_at("do = 'lost-response'", &messages), [2]);
        assert_eq!(fires_at("do = 'lost-request'", &messages), [0]);
    }
}
