//! The members' side of the keep-alive streams. A member forwards each renewal to the leader until
//! that responds, and ends the stream when its policies say so.

use std::collections::VecDeque;

use quorate_core::decisions::clients::{KeepAliveStream, LeaderWatch, awaits_leader};
use quorate_core::decisions::timeouts::FORWARD_RETRY;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;

use super::events::{ServerEvent, ToClient};
use super::serving::Submission;
use super::{Context, OpenLoop, Server, nanos};
use crate::engine::clients::workload::call::Reply;
use crate::engine::clients::workload::client::OperationId;
use crate::runtime::network::Host;
use crate::runtime::random::Stream;

/// One keep-alive stream on its member.
pub(super) struct KeepAlive {
    client: usize,
    connection: u64,
    member: MemberId,
    kind: KeepAliveStream,
    watch: LeaderWatch,
    /// The member responds in this order.
    renewals: VecDeque<Renewal>,
    /// Whether a [`ServerEvent::PollRenewals`] is scheduled.
    is_polled: bool,
}

struct Renewal {
    number: u64,
    deadline_ns: u64,
    may_move: bool,
    /// When the renewal moves the stream, unless the member can serve again by then.
    moves_ns: Option<u64>,
    /// How often TCP has had to retransmit the request to the current leader, or its response.
    timeouts: u32,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The next attempt starts at this time, if there is a leader then.
    Waiting(u64),
    /// The request or its response was lost if there is a time at which to send it again.
    Sent {
        leader: Server,
        resend_ns: Option<u64>,
    },
    Renewed(i64),
    /// The renewal ends the stream.
    Failed,
}

impl OpenLoop {
    pub(super) fn accept_stream(&mut self, cx: &mut Context, connection: u64, number: u64) {
        let open = &self.connections[&connection];
        let (client, member) = (open.client, open.server.member);
        let (process, election) = (cx.machines.process(member), cx.setup.options.election());
        let has_leader = process.node.leader().is_some();
        if !has_leader && !awaits_leader(&process.availability, true, election) {
            return self.send_to_client(cx, connection, ToClient::StreamEnds(number));
        }
        let stream = KeepAlive {
            client,
            connection,
            member,
            kind: KeepAliveStream::new(true, has_leader),
            watch: LeaderWatch::new(election, process.availability.early_elections),
            renewals: VecDeque::new(),
            is_polled: false,
        };
        self.streams.insert(number, stream);
        ServerEvent::CheckLeader(number).schedule(cx, cx.now_ns + nanos(election), member);
    }

    pub(super) fn check_leader(&mut self, cx: &mut Context, member: MemberId, number: u64) {
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        let process = cx.machines.process(member);
        let has_leader = process.node.leader().is_some();
        match stream
            .watch
            .check(has_leader, process.availability.early_elections)
        {
            Some(delay) => {
                ServerEvent::CheckLeader(number).schedule(cx, cx.now_ns + nanos(delay), member)
            }
            None => self.end_stream(cx, number),
        }
    }

    pub(super) fn accept_renewal(&mut self, cx: &mut Context, number: u64, renewal: u64) {
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        let is_leader = cx.machines.process(stream.member).node.is_leader();
        stream.renewals.push_back(Renewal {
            number: renewal,
            deadline_ns: cx.now_ns + cx.setup.request_timeout_ns(),
            may_move: stream.kind.may_move(is_leader),
            moves_ns: None,
            timeouts: 0,
            stage: Stage::Waiting(cx.now_ns),
        });
        self.renewals.insert(renewal, number);
        self.advance(cx, number);
    }

    pub(super) fn poll_renewals(&mut self, cx: &mut Context, number: u64) {
        if let Some(stream) = self.streams.get_mut(&number) {
            stream.is_polled = false;
            self.advance(cx, number);
        }
    }

    /// Returns the request with which the leader renews the lease, if a member still waits for it.
    pub(super) fn renew_at_leader(&self, renewal: u64) -> Option<Submission> {
        let client = self.streams[self.renewals.get(&renewal)?].client;
        Some((self.operation_id(client, renewal), Self::renewal(client)))
    }

    /// Returns whether `id` is a renewal that another member has forwarded to `leader`.
    pub(crate) fn is_forwarded(&self, id: OperationId, leader: MemberId) -> bool {
        let stream = self.renewals.get(&id.number).map(|it| &self.streams[it]);
        stream.is_some_and(|it| it.member != leader && self.first_number + it.client == id.client)
    }

    /// Sends the reply of `leader` to the member that has forwarded the renewal.
    pub(super) fn return_renewal(
        &mut self,
        cx: &mut Context,
        renewal: u64,
        leader: MemberId,
        reply: &Reply,
    ) {
        let Some(stream) = self
            .renewals
            .get(&renewal)
            .and_then(|it| self.streams.get_mut(it))
        else {
            return;
        };
        let member = stream.member;
        let waiting = stream.renewals.iter_mut().find(|it| it.number == renewal);
        let timeouts = &mut waiting.expect("its stream has it").timeouts;
        let random = &mut self.clients[stream.client].network;
        match travel(cx, (leader, member), timeouts, random) {
            Ok(at_ns) => {
                let reply = reply.clone();
                let event = ServerEvent::Renewed {
                    renewal,
                    leader,
                    reply,
                };
                event.schedule(cx, at_ns, member);
            }
            Err(at_ns) => {
                if let Some(Stage::Sent { resend_ns, .. }) = stream.stage_at(renewal, leader) {
                    *resend_ns = Some(at_ns);
                }
            }
        }
    }

    pub(super) fn on_leader_reply(
        &mut self,
        cx: &mut Context,
        renewal: u64,
        leader: MemberId,
        reply: &Reply,
    ) {
        let Some(&number) = self.renewals.get(&renewal) else {
            return;
        };
        let stream = self.streams.get_mut(&number).expect("it has a renewal");
        if let Some(stage) = stream.stage_at(renewal, leader) {
            *stage = match reply {
                Ok(Response::LeaseRenewed { ttl }) => Stage::Renewed(*ttl),
                Err(RequestError::LeaseNotFound) => Stage::Renewed(0),
                _ => Stage::Waiting(cx.now_ns + nanos(FORWARD_RETRY)),
            };
        }
        self.advance(cx, number);
    }

    /// Takes the next step of each renewal, and responds to the oldest ones that have finished.
    fn advance(&mut self, cx: &mut Context, number: u64) {
        let stream = self.streams.get_mut(&number).expect("it is open");
        let random = &mut self.clients[stream.client].network;
        for renewal in &mut stream.renewals {
            renewal.advance(cx, stream.member, stream.kind, random);
        }
        loop {
            let stream = self.streams.get_mut(&number).expect("it is open");
            let Some(oldest) = stream.renewals.front() else {
                return;
            };
            let (renewal, connection) = (oldest.number, stream.connection);
            let ttl = match oldest.stage {
                Stage::Renewed(ttl) => ttl,
                Stage::Failed => return self.end_stream(cx, number),
                Stage::Waiting(_) | Stage::Sent { .. } => return stream.poll_later(cx, number),
            };
            stream.renewals.pop_front();
            self.renewals.remove(&renewal);
            let stream = number;
            let frame = ToClient::Renewed {
                stream,
                renewal,
                ttl,
            };
            self.send_to_client(cx, connection, frame);
        }
    }

    fn end_stream(&mut self, cx: &mut Context, number: u64) {
        let connection = self.streams[&number].connection;
        self.drop_stream(number);
        self.send_to_client(cx, connection, ToClient::StreamEnds(number));
    }

    pub(super) fn drop_stream(&mut self, number: u64) {
        for renewal in self
            .streams
            .remove(&number)
            .into_iter()
            .flat_map(|it| it.renewals)
        {
            self.renewals.remove(&renewal.number);
        }
    }
}

impl KeepAlive {
    /// Returns the stage of a renewal that waits for the member `at`.
    fn stage_at(&mut self, renewal: u64, at: MemberId) -> Option<&mut Stage> {
        let stage = &mut self
            .renewals
            .iter_mut()
            .find(|it| it.number == renewal)?
            .stage;
        matches!(stage, Stage::Sent { leader, .. } if leader.member == at).then_some(stage)
    }

    fn poll_later(&mut self, cx: &mut Context, number: u64) {
        if !std::mem::replace(&mut self.is_polled, true) {
            let at_ns = cx.now_ns + nanos(FORWARD_RETRY);
            ServerEvent::PollRenewals(number).schedule(cx, at_ns, self.member);
        }
    }
}

impl Renewal {
    fn advance(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        kind: KeepAliveStream,
        random: &mut Stream,
    ) {
        let (process, now_ns) = (cx.machines.process(member), cx.now_ns);
        let known_leader = process.node.leader();
        if !self.may_move || process.availability.condition.can_serve() {
            self.moves_ns = None;
        } else if self.moves_ns.is_none() {
            let delay = kind.move_delay(known_leader.is_some(), cx.setup.options.election());
            self.moves_ns = Some(now_ns + nanos(delay));
        }
        let is_over = self.moves_ns.is_some_and(|it| it <= now_ns) || self.deadline_ns <= now_ns;
        self.stage = match self.stage {
            Stage::Renewed(_) | Stage::Failed => return,
            _ if is_over => Stage::Failed,
            Stage::Waiting(until_ns) => match known_leader.filter(|_| until_ns <= now_ns) {
                Some(leader) => {
                    self.timeouts = 0;
                    self.forward(cx, member, leader, random)
                }
                None => return,
            },
            // The member's own node responds in any case.
            Stage::Sent { leader, .. } if leader.member == member => return,
            Stage::Sent { leader, resend_ns } => {
                let is_replaced = known_leader.is_some_and(|it| it != leader.member);
                let is_reset = !leader.is_alive(cx) && cx.network.host(leader.member) != Host::Off;
                if is_replaced || is_reset {
                    Stage::Waiting(now_ns + nanos(FORWARD_RETRY))
                } else if resend_ns.is_some_and(|it| it <= now_ns) {
                    self.forward(cx, member, leader.member, random)
                } else {
                    return;
                }
            }
        };
    }

    fn forward(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        to: MemberId,
        random: &mut Stream,
    ) -> Stage {
        // A machine that has rejoined no longer has its former ID.
        if cx.machines.get(&to).is_none() {
            return Stage::Waiting(cx.now_ns + nanos(FORWARD_RETRY));
        }
        let arrival = travel(cx, (member, to), &mut self.timeouts, random);
        if let Ok(at_ns) = arrival {
            ServerEvent::Renews(self.number).schedule(cx, at_ns, to);
        }
        Stage::Sent {
            leader: Server::of(cx, to),
            resend_ns: arrival.err(),
        }
    }
}

/// Returns when a forwarded request or its response arrives, or else when it is sent again.
/// `timeouts` counts the renewal's lost packets.
fn travel(
    cx: &Context,
    (from, to): (MemberId, MemberId),
    timeouts: &mut u32,
    random: &mut Stream,
) -> Result<u64, u64> {
    if from == to {
        return Ok(cx.now_ns);
    }
    let path = cx.network.path(from, to);
    if path.passes(random) {
        return Ok(cx.now_ns + path.latency_ns(random));
    }
    *timeouts += 1;
    Err(cx.now_ns + path.rto_ns(*timeouts - 1))
}
