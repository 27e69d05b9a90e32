//! Simulates the transport's peer connectivity reports, on which the strict reconfiguration check
//! depends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::boundary::{Input, Request, Response};
use quorate_core::error::RequestError;
use quorate_core::node::Node;
use quorate_core::types::{MemberId, Time};

use super::machine::PendingRequest;
use super::workload::Call;
use super::{Event, World};
use crate::check::Violation;
use crate::check::strict::{self, Voter};

/// The interval between polls of the link states.
const POLL_NS: u64 = 100_000_000;
/// A peer counts as connected once its link has been up for longer than this (etcd's
/// `HealthInterval`).
const CONNECTED_AFTER: Duration = Duration::from_secs(5);

/// A member's active peer links, each with the local time at which the member learned that it was
/// up.
#[derive(Debug, Default)]
pub(super) struct PeerLinks {
    up: BTreeMap<MemberId, Time>,
}

impl PeerLinks {
    /// Updates the active links if `input` reports peer activity.
    pub(super) fn on_input(&mut self, input: &Input, now: Time) {
        if let Input::PeerActivity { member, is_active } = input {
            match is_active {
                true => drop(self.up.insert(*member, now)),
                false => drop(self.up.remove(member)),
            }
        }
    }
}

/// Returns the error with which the strict reconfiguration check must reject `request`, if too few
/// voters are connected or started.
pub(super) fn expected_rejection(
    member: MemberId,
    request: &Request,
    node: &Node,
    links: &PeerLinks,
    now: Time,
) -> Option<RequestError> {
    let Request::ChangeMembers(change) = request else {
        return None;
    };
    let status = node.status();
    let voters = status.members.iter().filter(|voter| !voter.is_learner);
    let voters = voters.map(|voter| {
        let id = MemberId(voter.id);
        let (is_self, since) = (id == member, links.up.get(&id));
        Voter {
            id,
            has_started: !voter.name.is_empty(),
            is_linked: is_self || since.is_some(),
            is_connected: is_self || since.is_some_and(|it| now.since(*it) > CONNECTED_AFTER),
        }
    });
    strict::expected_rejection(change, &voters.collect::<Vec<_>>())
}

impl World {
    /// Notifies each running member of the links that have gone up or down since the last poll.
    pub(super) fn poll_links(&mut self) {
        let is_running = |member: &MemberId| {
            let machine = &self.machines[member];
            machine.process.is_some() && !machine.is_paused
        };
        let running: Vec<_> = self.members().into_iter().filter(is_running).collect();
        let mut changes = Vec::new();
        for &observer in &running {
            let process = self.machines[&observer].process.as_ref();
            let process = process.expect("the member is running");
            let status = process.node.status();
            let listed = status.members.iter();
            let listed: BTreeSet<_> = listed.map(|member| MemberId(member.id)).collect();
            let is_up = |other: &MemberId| {
                let is_cut = |from, to| self.network.is_cut(from, to);
                let is_linked = !is_cut(observer, *other) && !is_cut(*other, observer);
                listed.contains(other) && running.contains(other) && is_linked
            };
            for &member in self.machines.keys().filter(|other| **other != observer) {
                let is_active = is_up(&member);
                if process.links.up.contains_key(&member) != is_active {
                    changes.push((observer, Input::PeerActivity { member, is_active }));
                }
            }
        }
        for (observer, change) in changes {
            self.push_input(observer, change);
        }
        self.schedule(self.now_ns + POLL_NS, Event::PollLinks);
    }

    /// Checks a response to a membership change against the expected result of the strict
    /// reconfiguration check.
    pub(super) fn check_member_change_response(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        if !self.strict_reconfig_check || !matches!(open.call, Call::ChangeMembers(_)) {
            return Ok(());
        }
        let (expected, actual) = (open.expected_rejection.as_ref(), result.as_ref().err());
        strict::check_response(&mut self.facts, member, expected, actual)
    }
}
