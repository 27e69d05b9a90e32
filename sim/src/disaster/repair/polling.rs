//! Runs the joiners, and carries their requests over the simulated links.

use quorate_core::boundary::Input;
use quorate_core::rejoin::Journal;
use quorate_core::repair::{Cause, PeerState, RejoinRequest};

use super::faults::Moment;
use super::site::{Data, address};
use super::{Event, LocalEvent, MILLISECOND_NS, World};
use crate::disaster::journal::Checked;
use crate::machine::{Exit, JoinStep};

/// The bounds of a round's duration. A response that takes longer has timed out.
const ROUND_NS: (u64, u64) = (100 * MILLISECOND_NS, 200 * MILLISECOND_NS);
/// The typical delay of a duplicated request, which can outlive the process that sent it.
const DUPLICATE_DELAY_NS: u64 = 500 * MILLISECOND_NS;

/// A joiner's request to one peer.
#[derive(Clone)]
pub(super) struct Query {
    from: usize,
    to: usize,
    /// The joiner's round, and the peer's position in it.
    round: u64,
    position: usize,
    request: RejoinRequest,
    stage: Stage,
}

#[derive(Clone)]
enum Stage {
    Request,
    /// The leader has read the state at the request's peer URLs, with this result.
    Checked(bool),
    Response(Box<PeerState>),
}

impl World {
    pub(super) fn start_joiner(&mut self, index: usize, journal: Journal) -> Checked {
        let cause = journal.cause().clone();
        let name = match cause {
            _ if self.has_journal(index) => "resumes from a journal",
            Cause::Missing => "has no data",
            _ => "cannot start from damaged data",
        };
        self.note(index, name, &cause.to_string());
        self.on_data_abandoned(index, &cause)?;
        let site = &mut self.sites[index];
        let (own, listed) = (&self.setup.members[site.member], site.member);
        let listed = self.setup.listed_by(listed);
        site.machine.start_joiner(self.now_ns, journal, own, listed);
        site.obstacle.clear();
        self.start_round(index);
        Ok(())
    }

    pub(super) fn poll(&mut self, index: usize) -> Checked {
        let (config, site) = (self.config(index), &mut self.sites[index]);
        let responses = std::mem::take(&mut site.round.1);
        match site.machine.on_peer_states(self.now_ns, responses, config) {
            Err(error) => return self.on_disk_error(index, error),
            Ok(JoinStep::Wait(reason)) => {
                if std::mem::replace(&mut site.obstacle, reason.clone()) != reason {
                    self.note(index, obstacle_name(&reason), &reason);
                }
            }
            Ok(JoinStep::SetAside(reason)) => {
                self.note(index, "sets its files aside", &reason);
                self.check_set_aside(index)?;
                self.trigger_fault(index, Moment::Rejoin);
            }
            Ok(JoinStep::Bootstrap) => return self.bootstrap(index),
            Ok(JoinStep::Join(startup)) => {
                self.note(index, "joins", "");
                self.check_join(index)?;
                self.sites[index].data = Data::default();
                self.start_node(index, *startup)?;
                self.trigger_fault(index, Moment::Rejoin);
                return Ok(());
            }
            Ok(JoinStep::Stop(message)) => {
                self.note(index, "gives up", &message);
                self.follow_instructions(index, &message)?;
                self.restart(index, Exit::Crash);
                return Ok(());
            }
        }
        self.start_round(index);
        Ok(())
    }

    fn bootstrap(&mut self, index: usize) -> Checked {
        self.note(index, "bootstraps", "");
        self.sites[index].machine.id = self.setup.members[self.sites[index].member].id;
        self.check_bootstrap(index)?;
        if self.is_over {
            return Ok(());
        }
        let (config, machine) = (self.config(index), &mut self.sites[index].machine);
        machine.joiner = None;
        match machine.open(config, self.setup.initial_members()) {
            Ok(startup) => self.start_node(index, startup),
            Err(error) => self.on_disk_error(index, error),
        }
    }

    fn start_round(&mut self, index: usize) {
        let contacts = self.contacts(index);
        let site = &mut self.sites[index];
        let joiner = site.machine.joiner.as_mut().expect("the member is waiting");
        for member in contacts {
            joiner.on_contact(&self.setup.members[member].peer_urls);
        }
        let (request, peers) = (joiner.request(), joiner.peers());
        let round = site.round.0 + 1;
        site.round = (round, vec![None; peers.len()]);
        for (position, urls) in peers.iter().enumerate() {
            let query = Query {
                from: index,
                to: self.site_at(urls),
                round,
                position,
                request: request.clone(),
                stage: Stage::Request,
            };
            if self.recovery.is_none() && self.random.chance(self.setup.network.repeat_ppm) {
                let after_ns = self.random.with_tail(DUPLICATE_DELAY_NS);
                self.schedule(after_ns, Event::Query(Box::new(query.clone())));
            }
            self.send_query(query.from, query.to, query);
        }
        let after_ns = self.random.between(ROUND_NS.0, ROUND_NS.1);
        self.schedule_local(after_ns, index, LocalEvent::Poll);
    }

    /// Returns the running members that try to open Raft streams to the site.
    fn contacts(&self, index: usize) -> Vec<usize> {
        let dials = |peer: &usize| {
            let is_linked = self.network.is_linked(address(*peer), address(index));
            let node = self.sites[*peer].node().filter(|_| is_linked);
            let members = node.map(|it| it.status().members).unwrap_or_default();
            members
                .iter()
                .any(|it| self.site_at(&it.peer_urls) == index)
        };
        (0..self.sites.len()).filter(dials).collect()
    }

    /// Returns the site that `peer_urls` lead to.
    pub(super) fn site_at(&self, peer_urls: &[String]) -> usize {
        let mut members = self.setup.members.iter();
        let index = members.position(|it| it.peer_urls == peer_urls);
        index.expect("every peer URL belongs to a member")
    }

    fn send_query(&mut self, from: usize, to: usize, query: Query) {
        let link = self.network.link_status(address(from), address(to));
        if !link.is_cut && !self.random.chance(link.loss_ppm) {
            let after_ns = self.random.with_tail(link.delay_ns);
            self.schedule(after_ns, Event::Query(Box::new(query)));
        }
    }

    pub(super) fn on_query(&mut self, mut query: Query) {
        let (from, to) = (query.from, query.to);
        let is_at_address = match query.stage {
            Stage::Response(state) => {
                let (round, responses) = &mut self.sites[from].round;
                if let Some(slot) = responses.get_mut(query.position) {
                    *slot = (*round == query.round).then_some(*state).or(slot.take());
                }
                return;
            }
            Stage::Request if self.sites[to].node().is_some_and(|it| it.is_leader()) => {
                let owner = self.site_at(&query.request.peer_urls);
                let is_linked = self.network.is_linked(address(to), address(owner));
                let joiner = self.sites[owner].machine.joiner.as_ref();
                let state = joiner.filter(|_| is_linked).map(|it| it.state());
                let is_confirmed = state.is_some_and(|it| query.request.is_confirmed_by(&it));
                query.stage = Stage::Checked(is_confirmed);
                return self.send_query(from, to, query);
            }
            Stage::Request => false,
            Stage::Checked(is_confirmed) => is_confirmed,
        };
        if let Some(state) = self.serve(&query, is_at_address) {
            query.stage = Stage::Response(Box::new(state));
            self.send_query(to, from, query);
        }
    }

    /// Returns the peer's response, or `None` if it is down.
    fn serve(&mut self, query: &Query, is_at_address: bool) -> Option<PeerState> {
        if let Some(joiner) = &mut self.sites[query.to].machine.joiner {
            joiner.on_request(&query.request);
            return Some(joiner.state());
        }
        let members = self.sites[query.to].node()?.status().members;
        self.on_request_served(query.from, query.to, &members);
        if self.sites[query.to].lacks_protocol {
            let cluster = self.config(query.to).cluster;
            return Some(PeerState::unsupported(cluster, &members));
        }
        let machine = &mut self.sites[query.to].machine;
        let now = machine.clock.read(self.now_ns);
        let node = &mut machine.process_mut().node;
        let state = node.on_rejoin_request(now, &query.request, is_at_address);
        if node.is_leader() {
            self.push_input(query.to, Input::Wake);
        }
        Some(state)
    }
}

/// Returns the name under which an obstacle is counted.
fn obstacle_name(reason: &str) -> &'static str {
    let names = [
        ("one at a time", "waits for another rejoin"),
        ("does not reach this process", "is not at its peer URLs"),
        ("not a quorum", "finds no quorum"),
        ("move-leader", "finds no leader with the protocol"),
    ];
    let found = names.iter().find(|(text, _)| reason.contains(text));
    found.map_or("waits", |(_, name)| name)
}
