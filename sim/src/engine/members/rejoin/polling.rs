//! Carries a joiner's requests and their responses over the simulated links.

use quorate_core::primitives::repair::{PeerState, RejoinRequest};
use quorate_core::primitives::types::{MemberId, Ticket};
use quorate_core::protocol::interface::Input;

use super::{RejoinEvent, Rejoins, schedule_at_site};
use crate::engine::check::outcome::Checked;
use crate::engine::world::Context;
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
    /// Whether the peer lists the joiner's member as one that has run.
    shows_earlier_run: bool,
}

#[derive(Clone, Debug)]
enum Stage {
    Request,
    /// The leader has read the state at the request's peer URLs, with this result.
    Checked(bool),
    Response(Box<PeerState>),
}

impl Rejoins {
    pub(super) fn start_round(&mut self, cx: &mut Context, member: MemberId) {
        let contacts = self.contacts(cx, member);
        let joiner = cx.machines[&member]
            .joiner
            .as_mut()
            .expect("the member is waiting");
        contacts.iter().for_each(|urls| joiner.on_contact(urls));
        let (request, peers) = (joiner.request(), joiner.peers());
        let (round, network) = (self.site(cx, member).round.0 + 1, cx.setup.options.network);
        self.site_mut(cx, member).round = (round, vec![None; peers.len()]);
        for (position, urls) in peers.iter().enumerate() {
            let Some(to) = self.member_at(urls) else {
                continue;
            };
            let query = Query {
                from: member,
                to,
                round,
                position,
                request: request.clone(),
                stage: Stage::Request,
                shows_earlier_run: false,
            };
            if cx.is_injecting_faults && self.stream.chance(network.repeat_ppm) {
                let after_ns = self.stream.with_tail(DUPLICATE_DELAY_NS);
                cx.schedule_after(after_ns, Event::RejoinQuery(Box::new(query.clone())));
            }
            self.send_query(cx, member, to, query);
        }
        let round_ns = ROUND_NS_MIN.max(ROUND_DELAYS_MIN * network.delay_ns);
        let at_ns = cx.now_ns + self.stream.between(round_ns, 2 * round_ns);
        schedule_at_site(cx, at_ns, member, RejoinEvent::Poll);
    }

    /// Returns the peer URLs of the running members that try to open Raft streams to `member`.
    fn contacts(&self, cx: &Context, member: MemberId) -> Vec<Vec<String>> {
        let dials = |peer: &MemberId| {
            let listed = cx.machines.process(*peer).node.status().members;
            cx.network.is_linked(*peer, member)
                && listed
                    .iter()
                    .any(|it| self.member_at(&it.peer_urls) == Some(member))
        };
        let peers = cx.machines.running().into_iter().filter(dials);
        peers
            .map(|peer| self.site(cx, peer).own.peer_urls.clone())
            .collect()
    }

    fn send_query(&mut self, cx: &mut Context, from: MemberId, to: MemberId, query: Query) {
        let link = cx.network.link_status(from, to);
        if !link.is_cut && !self.stream.chance(link.loss_ppm) {
            let after_ns = self.stream.with_tail(link.delay_ns);
            cx.schedule_after(after_ns, Event::RejoinQuery(Box::new(query)));
        }
    }

    pub(crate) fn on_query(&mut self, cx: &mut Context, mut query: Query) -> Checked {
        let [from, to] = [query.from, query.to].map(|it| self.site(cx, it).own.id);
        let is_at_address = match query.stage {
            Stage::Response(state) => {
                let site = self.site_mut(cx, from);
                let (round, responses) = &mut site.round;
                if let Some(slot) = responses
                    .get_mut(query.position)
                    .filter(|_| *round == query.round)
                {
                    *slot = Some(*state);
                    site.attempt.knows_of_earlier_run |= query.shows_earlier_run;
                }
                return Ok(());
            }
            Stage::Request if cx.machines.node(to).is_some_and(|it| it.is_leader()) => {
                let owner = self.member_at(&query.request.peer_urls);
                let owner = owner.filter(|it| cx.network.is_linked(to, *it));
                let joiner = owner.and_then(|it| cx.machines[&it].joiner.as_ref());
                query.stage = Stage::Checked(
                    joiner.is_some_and(|it| query.request.is_confirmed_by(&it.state())),
                );
                self.send_query(cx, from, to, query);
                return Ok(());
            }
            Stage::Request => false,
            Stage::Checked(is_confirmed) => is_confirmed,
        };
        self.serve_joiner(cx, query, is_at_address)
    }

    /// Lets the query's receiver handle it, unless that is down or paused.
    fn serve_joiner(&mut self, cx: &mut Context, mut query: Query, is_at_address: bool) -> Checked {
        let [from, to] = [query.from, query.to].map(|it| self.site(cx, it).own.id);
        if let Some(joiner) = &mut cx.machines[&to].joiner {
            joiner.on_request(&query.request);
            let state = Box::new(joiner.state());
            self.respond(cx, query, state);
            return Ok(());
        }
        let Some(node) = cx.machines.node(to).filter(|_| !cx.machines[&to].is_paused) else {
            return Ok(());
        };
        let before = node.status();
        self.on_request_served(cx, from, to, &before.members);
        query.shows_earlier_run = before
            .members
            .iter()
            .any(|it| self.member_at(&it.peer_urls) == Some(from) && !it.client_urls.is_empty());
        if self.site(cx, to).lacks_protocol {
            let state = PeerState::unsupported(cx.setup.cluster, &before.members);
            self.respond(cx, query, Box::new(state));
            return Ok(());
        }
        let (replaces, request) = (query.request.replaces, Box::new(query.request.clone()));
        let ticket = self
            .served
            .last_key_value()
            .map_or(Ticket(0), |(it, _)| Ticket(it.0 + 1));
        self.served.insert(ticket, query);
        // The input skips the inbox, so that the checks below see only its effects.
        let now = cx.read_clock(to);
        let node = &mut cx.machines.process_mut(to).node;
        node.handle(
            now,
            Input::RejoinRequest {
                ticket,
                request,
                is_at_address,
            },
        );
        if node.is_leader() {
            let is_listed = |old: &u64| before.members.iter().any(|it| it.id == *old);
            let has_proposed = node.status().last != before.last;
            if let Some(old) = replaces.filter(|it| has_proposed && is_listed(it)) {
                self.check_replacement(cx, to, MemberId(old))?;
            }
            cx.checks.timeliness.on_rejoin_request(to, now);
        }
        cx.wake(to);
        Ok(())
    }

    /// Sends a node's reply to the joiner.
    pub(crate) fn on_reply(&mut self, cx: &mut Context, ticket: Ticket, state: Box<PeerState>) {
        let query = self.served.remove(&ticket).expect("a node replies once");
        self.respond(cx, query, state);
    }

    fn respond(&mut self, cx: &mut Context, query: Query, state: Box<PeerState>) {
        let [from, to] = [query.from, query.to].map(|it| self.site(cx, it).own.id);
        let stage = Stage::Response(state);
        self.send_query(cx, to, from, Query { stage, ..query });
    }
}
