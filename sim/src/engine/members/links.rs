//! Simulates the notifications through which the peer transport tells a member which peers are
//! connected. etcd's `--strict-reconfig-check` needs this information.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::machine::node::Node;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{Input, MembersChange};

use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::strict::{self, Voter};
use crate::engine::world::Context;
use crate::engine::world::machine::Machines;
use crate::runtime::network::Network;

/// How often the simulator checks which links between members are up.
pub(crate) const LINK_POLL_NS: u64 = 100_000_000;
/// A peer counts as connected once its link has been up for longer than this (etcd's
/// `HealthInterval`).
const CONNECTED_AFTER: Duration = Duration::from_secs(5);

/// The peers to which a member has a working link, each with the time on the member's clock at
/// which it learned that the link was up.
#[derive(Debug, Default)]
pub(crate) struct PeerLinks {
    up: BTreeMap<MemberId, Time>,
}

impl PeerLinks {
    /// If `input` reports that the link to a peer has gone up or down, adds that peer to `up` or
    /// removes it.
    pub(crate) fn on_input(&mut self, input: &Input, now: Time) {
        if let Input::PeerActivity { member, is_active } = input {
            match is_active {
                true => _ = self.up.entry(*member).or_insert(now),
                false => drop(self.up.remove(member)),
            }
        }
    }

    /// Predicts the result of `--strict-reconfig-check` for `change`. Returns the error that
    /// `member` must respond with if too few voters have started, or if too few voters are
    /// connected to `member`. Otherwise returns `None`.
    pub(crate) fn expected_rejection(
        &self,
        member: MemberId,
        change: &MembersChange,
        node: &Node,
        now: Time,
    ) -> Option<RequestError> {
        let status = node.status();
        let voters = status.members.iter().filter(|voter| !voter.is_learner);
        let voters = voters.map(|voter| {
            let id = MemberId(voter.id);
            let (is_self, since) = (id == member, self.up.get(&id));
            Voter {
                id,
                has_started: !voter.name.is_empty(),
                is_linked: is_self || since.is_some(),
                is_connected: is_self || since.is_some_and(|it| now.since(*it) > CONNECTED_AFTER),
            }
        });
        strict::expected_rejection(change, &voters.collect::<Vec<_>>())
    }
}

/// Runs the timers of the peer streams, and delivers the messages that have waited in them.
pub(crate) fn poll_streams(cx: &mut Context) {
    hold_interruptions(cx);
    let deliveries = cx.network.poll_streams(cx.now_ns);
    for delivery in &deliveries {
        let delay_ns = delivery.at_ns - delivery.sent_ns;
        cx.checks.timeliness.on_delay(delivery.at_ns, delay_ns);
    }
    cx.schedule_deliveries(deliveries);
}

/// Tells the checkers about each link on which TCP has not recovered from a fault.
pub(crate) fn hold_interruptions(cx: &mut Context) {
    for (one, other) in cx.network.interrupted_links() {
        cx.hold(Condition::MessageLoss, Scope::Link(one.0, other.0));
        cx.disturb();
    }
}

/// Finds the peers that have become reachable or unreachable for each running member, since that
/// member was last notified. For each change, returns the ID of the member to notify and the
/// `PeerActivity` input to give it.
pub(crate) fn link_changes(machines: &Machines, network: &Network) -> Vec<(MemberId, Input)> {
    let running = machines.members_where(|_, it| it.process.is_some() && !it.is_paused);
    let mut changes = Vec::new();
    for &observer in &running {
        let process = machines.process(observer);
        let status = process.node.status();
        let listed = status.members.iter();
        let listed: BTreeSet<_> = listed.map(|member| MemberId(member.id)).collect();
        let is_up = |other: &MemberId| {
            // Streams notice a silent peer only after their timeout.
            let is_linked = || running.contains(other) && network.is_linked(observer, *other);
            let is_connected = network.is_connected(observer, *other);
            listed.contains(other) && is_connected.unwrap_or_else(is_linked)
        };
        for &member in machines.keys().filter(|other| **other != observer) {
            let is_active = is_up(&member);
            if process.links.up.contains_key(&member) != is_active {
                changes.push((observer, Input::PeerActivity { member, is_active }));
            }
        }
    }
    changes
}
