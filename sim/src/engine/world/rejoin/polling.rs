//! Carries a joiner's requests and their responses over the simulated links.

use quorate_core::internal::Input;
use quorate_core::repair::{PeerState, RejoinRequest};
use quorate_core::types::MemberId;

use super::RejoinEvent;
use crate::check::Violation;
use crate::engine::world::World;
use crate::engine::world::event::Event;

/// The shortest round. A response that takes longer than its round has timed out.
const ROUND_NS_MIN: u64 = 100_000_000;
/// A round also lasts for at least this many network delays. A request to the leader takes three.
const ROUND_DELAYS_MIN: u64 = 6;
/// The typical delay of a duplicated request, which can outlive the process that sent it.
const DUPLICATE_DELAY_NS: u64 = 500_000_000;

/// A joiner's request to one peer.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    from: MemberId,
    to: MemberId,
    /// The joiner's round, and the peer's position in it.
    round: u64,
    position: usize,
    request: RejoinRequest,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    Request,
    /// The leader has read the state at the request's peer URLs, with this result.
    Checked(bool),
    Response(Box<PeerState>),
}

impl World {
    pub(super) fn start_round(&mut self, member: MemberId) {
        let contacts = self.contacts(member);
        let joiner = self.machines[&member]
            .joiner
            .as_mut()
            .expect("the member is waiting");
        contacts.iter().for_each(|urls| joiner.on_contact(urls));
        let (request, peers) = (joiner.request(), joiner.peers());
        let (round, network) = (self.site(member).round.0 + 1, self.setup.options.network);
        self.site_mut(member).round = (round, vec![None; peers.len()]);
        for (position, urls) in peers.iter().enumerate() {
            let Some(to) = self.rejoins.member_at(urls) else {
                continue;
            };
            let query = Query {
                from: member,
                to,
                round,
                position,
                request: request.clone(),
                stage: Stage::Request,
            };
            if self.healing.is_injecting_faults() && self.rejoins.stream.chance(network.repeat_ppm)
            {
                let after_ns = self.rejoins.stream.with_tail(DUPLICATE_DELAY_NS);
                self.schedule_after(after_ns, Event::RejoinQuery(Box::new(query.clone())));
            }
            self.send_query(member, to, query);
        }
        let round_ns = ROUND_NS_MIN.max(ROUND_DELAYS_MIN * network.delay_ns);
        let at_ns = self.now_ns + self.rejoins.stream.between(round_ns, 2 * round_ns);
        self.schedule_at_site(at_ns, member, RejoinEvent::Poll);
    }

    /// Returns the peer URLs of the running members that try to open Raft streams to `member`.
    fn contacts(&self, member: MemberId) -> Vec<Vec<String>> {
        let dials = |peer: &MemberId| {
            let listed = self.machines.process(*peer).node.status().members;
            self.network.is_linked(*peer, member)
                && listed
                    .iter()
                    .any(|it| self.rejoins.member_at(&it.peer_urls) == Some(member))
        };
        let peers = self.machines.running().into_iter().filter(dials);
        peers
            .map(|peer| self.site(peer).own.peer_urls.clone())
            .collect()
    }

    fn send_query(&mut self, from: MemberId, to: MemberId, query: Query) {
        let link = self.network.link_status(from, to);
        if !link.is_cut && !self.rejoins.stream.chance(link.loss_ppm) {
            let after_ns = self.rejoins.stream.with_tail(link.delay_ns);
            self.schedule_after(after_ns, Event::RejoinQuery(Box::new(query)));
        }
    }

    pub(in crate::engine::world) fn on_rejoin_query(
        &mut self,
        mut query: Query,
    ) -> Result<(), Violation> {
        let [from, to] = [query.from, query.to].map(|it| self.site(it).own.id);
        let is_at_address = match query.stage {
            Stage::Response(state) => {
                let (round, responses) = &mut self.site_mut(from).round;
                if let Some(slot) = responses
                    .get_mut(query.position)
                    .filter(|_| *round == query.round)
                {
                    *slot = Some(*state);
                }
                return Ok(());
            }
            Stage::Request if self.node(to).is_some_and(|it| it.is_leader()) => {
                let owner = self.rejoins.member_at(&query.request.peer_urls);
                let owner = owner.filter(|it| self.network.is_linked(to, *it));
                let joiner = owner.and_then(|it| self.machines[&it].joiner.as_ref());
                query.stage = Stage::Checked(
                    joiner.is_some_and(|it| query.request.is_confirmed_by(&it.state())),
                );
                self.send_query(from, to, query);
                return Ok(());
            }
            Stage::Request => false,
            Stage::Checked(is_confirmed) => is_confirmed,
        };
        if let Some(state) = self.serve_joiner((from, to), &query.request, is_at_address)? {
            query.stage = Stage::Response(Box::new(state));
            self.send_query(to, from, query);
        }
        Ok(())
    }

    /// Returns the response of `to`, or `None` if it is down or paused.
    #[expect(
        deprecated,
        reason = "an input would delay the response until the next step"
    )]
    fn serve_joiner(
        &mut self,
        (from, to): (MemberId, MemberId),
        request: &RejoinRequest,
        is_at_address: bool,
    ) -> Result<Option<PeerState>, Violation> {
        if let Some(joiner) = &mut self.machines[&to].joiner {
            joiner.on_request(request);
            return Ok(Some(joiner.state()));
        }
        let Some(node) = self.node(to).filter(|_| !self.machines[&to].is_paused) else {
            return Ok(None);
        };
        let before = node.status();
        self.on_request_served(from, to, &before.members);
        if self.site(to).lacks_protocol {
            return Ok(Some(PeerState::unsupported(
                self.setup.cluster,
                &before.members,
            )));
        }
        let now = self.machines[&to].clock.read(self.now_ns);
        let node = &mut self.machines.process_mut(to).node;
        let state = node.on_rejoin_request(now, request, is_at_address);
        if node.is_leader() {
            let is_listed = |old: &u64| before.members.iter().any(|it| it.id == *old);
            let has_proposed = node.status().last != before.last;
            if let Some(old) = request.replaces.filter(|it| has_proposed && is_listed(it)) {
                self.check_replacement(to, MemberId(old))?;
            }
            self.checks.timeliness.on_rejoin_request(to, now);
            self.push_input(to, Input::Wake);
        }
        Ok(Some(state))
    }
}
