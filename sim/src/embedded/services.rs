//! Serves the gRPC calls of `quorate-client` from simulated members: the KV, Watch and Lease
//! services, and `MemberList`. The server's own handlers are tested in the server tier.

use std::cell::Ref;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _};
use quorate_client::{Code, Status, transport};
use quorate_core::machine::node::Node;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_core::store::request;
use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc::UnboundedSender;

use super::channel::{Channel, Shared, next_number};
use super::client::end_request;
use crate::engine::clients::application::{Call, Message, call};

/// The defaults of `--max-txn-ops` and `--max-request-bytes`.
const TXN_OPERATIONS_MAX: usize = 128;
const REQUEST_BYTES_MAX: usize = 1536 << 10;
/// How often a call checks for a leader, or for the end of its member's pause.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a member waits for the leader's response before it forwards a request again.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a watch stream that requires a leader checks for one.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Generated lease IDs start here, far from those that a test would choose.
const FIRST_LEASE: i64 = 1_000_000;

const TYPES_MATCH: &str = "the engine has checked the type of the response";

type Requests = BoxStream<'static, Bytes>;
type Responses = UnboundedSender<Result<Bytes, Status>>;

/// A call from a client to a member.
pub(super) struct Incoming {
    pub(super) client: usize,
    pub(super) member: MemberId,
    pub(super) call: transport::Call,
    pub(super) responses: Responses,
}

struct Handler {
    shared: Rc<Shared>,
    client: usize,
    member: MemberId,
    responses: Responses,
}

/// Serves a call until it ends or the client cancels it. A request that a fault has held up is
/// still sent if its client has given up meanwhile, like a delayed packet.
pub(super) async fn serve(shared: Rc<Shared>, incoming: Incoming) {
    let Incoming {
        client,
        member,
        call,
        responses,
    } = incoming;
    let handler = Handler {
        shared,
        client,
        member,
        responses,
    };
    let result = tokio::select! {
        biased;
        result = handler.handle(call) => result,
        () = handler.responses.closed() => return,
    };
    if let Err(status) = result {
        // A failure takes time too, so that a retry loop cannot stop the clock.
        handler.shared.timer(Duration::from_millis(1)).next().await;
        let _ = handler.responses.send(Err(status));
    }
}

impl Handler {
    async fn handle(&self, mut call: transport::Call) -> Result<(), Status> {
        if self.node().is_err() {
            return Err(refused());
        }
        self.check_leader(call.require_leader)?;
        let method = call.path.trim_start_matches("/etcdserverpb.");
        if method == "Watch/Watch" {
            return self.watch(call.requests, call.require_leader).await;
        }
        while let Some(request) = call.requests.next().await {
            match method {
                "Lease/LeaseKeepAlive" => self.renew(decode(request)?).await?,
                "Lease/LeaseTimeToLive" => self.time_to_live(decode(request)?).await?,
                "Cluster/MemberList" => self.member_list(decode(request)?).await?,
                _ => self.execute(self.parse(method, request)?).await?,
            }
        }
        Ok(())
    }

    /// Decodes and validates a request, as the server does.
    fn parse(&self, method: &str, bytes: Bytes) -> Result<Call, Status> {
        if bytes.len() > REQUEST_BYTES_MAX {
            return Err(status(RequestError::RequestTooLarge));
        }
        Ok(match method {
            "KV/Range" => match validated(bytes, request::check_range)? {
                range if range.serializable => Call::SerializableRead(range),
                range => Call::Read(range),
            },
            "KV/Put" => call::put(validated(bytes, request::check_put)?),
            "KV/DeleteRange" => call::delete(validated(bytes, request::check_delete_range)?),
            "KV/Txn" => match validated(bytes, |it| request::check_txn(it, TXN_OPERATIONS_MAX))? {
                txn if request::is_read_only(&txn) => Call::ReadTxn(txn),
                txn => call::txn(txn),
            },
            "KV/Compact" => {
                let pb::CompactionRequest { revision, physical } = decode(bytes)?;
                call::compact(revision, physical)
            }
            "Lease/LeaseGrant" => {
                let pb::LeaseGrantRequest { mut id, ttl } = decode(bytes)?;
                if id == 0 {
                    // Channel numbers are never reused.
                    id = FIRST_LEASE + self.shared.open(self.client).id as i64;
                }
                call::grant_lease(id, ttl)
            }
            "Lease/LeaseRevoke" => call::revoke_lease(decode::<pb::LeaseRevokeRequest>(bytes)?.id),
            "Lease/LeaseLeases" => Call::Leases,
            _ => {
                return Err(Status::unimplemented(format!(
                    "the simulated cluster does not serve {method}"
                )));
            }
        })
    }

    async fn execute(&self, call: Call) -> Result<(), Status> {
        if call.is_serializable_read() {
            self.wait_while_paused().await;
        }
        let message = self
            .request(self.shared.open(self.client), self.member, call)
            .await;
        match into_result(message)? {
            Message::Range(it) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::Put(it)) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::DeleteRange(it)) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::Txn(it)) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::Compact(it)) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::LeaseGrant(it)) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::LeaseRevoke(it)) => self.respond(it, |it| &mut it.header),
            Message::Response(Response::LeaseLeases(it)) => self.respond(it, |it| &mut it.header),
            _ => unreachable!("{TYPES_MATCH}"),
        }
    }

    async fn renew(
        &self,
        pb::LeaseKeepAliveRequest { id }: pb::LeaseKeepAliveRequest,
    ) -> Result<(), Status> {
        let Response::LeaseRenewed { ttl } = self.forward(Call::Renew(id)).await? else {
            unreachable!("{TYPES_MATCH}")
        };
        let header = None;
        self.respond(pb::LeaseKeepAliveResponse { header, id, ttl }, |it| {
            &mut it.header
        })
    }

    async fn time_to_live(&self, request: pb::LeaseTimeToLiveRequest) -> Result<(), Status> {
        let Response::LeaseTimeToLive(mut response) =
            self.forward(Call::TimeToLive(request.id)).await?
        else {
            unreachable!("{TYPES_MATCH}")
        };
        response.keys.retain(|_| request.keys);
        self.respond(response, |it| &mut it.header)
    }

    async fn member_list(&self, request: pb::MemberListRequest) -> Result<(), Status> {
        self.wait_while_paused().await;
        let key = call::get_key("(member list)".into());
        let read = if request.linearizable {
            Call::Read(key)
        } else {
            Call::SerializableRead(key)
        };
        into_result(
            self.request(self.shared.open(self.client), self.member, read)
                .await,
        )?;
        let (header, members) = (None, self.node()?.status().members.to_vec());
        self.respond(pb::MemberListResponse { header, members }, |it| {
            &mut it.header
        })
    }

    async fn watch(&self, requests: Requests, requires_leader: bool) -> Result<(), Status> {
        self.wait_while_paused().await;
        self.node()?;
        let (world, mut requests) = (&self.shared.world, requests.fuse());
        let mut channel = self
            .shared
            .open(next_number(&self.shared.watches))
            .with_timeout(LEADER_CHECK_INTERVAL);
        world
            .borrow_mut()
            .open_watch_stream(channel.id, self.member);
        loop {
            let message = tokio::select! {
                biased;
                Some(request) = requests.next() => {
                    self.wait_while_paused().await;
                    world.borrow_mut().send_watch_request(channel.id, decode(request)?);
                    continue;
                }
                message = channel.next() => message,
            };
            match message {
                Message::Watch(it) => self.respond(it, |it| &mut it.header)?,
                Message::TimerExpired => {
                    self.check_leader(requires_leader)?;
                    channel = channel.with_timeout(LEADER_CHECK_INTERVAL);
                }
                _ => return Err(reset()),
            }
        }
    }

    /// Sends a request that only the leader serves to the leader that the member can reach.
    async fn forward(&self, call: Call) -> Result<Response, Status> {
        let deadline = self.shared.now() + self.shared.call_timeout;
        while self.shared.now() < deadline {
            self.wait_while_paused().await;
            self.node()?;
            let leader = self.shared.world.borrow().forward_to_leader(self.member);
            if let Some(leader) = leader {
                let channel = self.shared.open(self.client).with_timeout(FORWARD_TIMEOUT);
                if let Message::Response(response) =
                    self.request(channel, leader, call.clone()).await
                {
                    return Ok(response);
                }
            }
            self.shared.timer(POLL_INTERVAL).next().await;
        }
        Err(status(RequestError::Timeout))
    }

    async fn request(&self, channel: Channel, member: MemberId, call: Call) -> Message {
        self.shared
            .world
            .borrow_mut()
            .send_request(channel.id, member, call);
        let message = tokio::select! {
            biased;
            () = self.responses.closed() => Message::Reset,
            message = channel.next() => message,
        };
        end_request(&self.shared, &channel, &message);
        message
    }

    /// Completes the header of a response, and sends it.
    fn respond<R: prost::Message>(
        &self,
        mut response: R,
        header: fn(&mut R) -> &mut Option<pb::ResponseHeader>,
    ) -> Result<(), Status> {
        let (node, header) = (self.node()?, header(&mut response).get_or_insert_default());
        header.member_id = self.member.0;
        header.raft_term = node.term().0;
        header.cluster_id = self.shared.world.borrow().cluster_id().0;
        if header.revision == 0 {
            header.revision = node.view().revision().0;
        }
        self.responses
            .send(Ok(response.encode_to_vec().into()))
            .map_err(|_| reset())
    }

    fn check_leader(&self, is_required: bool) -> Result<(), Status> {
        match is_required && !self.is_paused() && self.node()?.status().leader.is_none() {
            true => Err(status(RequestError::NoLeader)),
            false => Ok(()),
        }
    }

    async fn wait_while_paused(&self) {
        while self.is_paused() {
            self.shared.timer(POLL_INTERVAL).next().await;
        }
    }

    fn is_paused(&self) -> bool {
        self.shared.world.borrow().machine(self.member).is_paused
    }

    fn node(&self) -> Result<Ref<'_, Node>, Status> {
        Ref::filter_map(self.shared.world.borrow(), |it| it.node(self.member)).map_err(|_| reset())
    }
}

fn into_result(message: Message) -> Result<Message, Status> {
    match message {
        Message::Error(error) => Err(status(error)),
        Message::Refused => Err(refused()),
        Message::Reset => Err(reset()),
        message => Ok(message),
    }
}

fn decode<R: prost::Message + Default>(bytes: Bytes) -> Result<R, Status> {
    R::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

fn validated<R: prost::Message + Default>(
    bytes: Bytes,
    check: fn(&R) -> Result<(), RequestError>,
) -> Result<R, Status> {
    let request = decode(bytes)?;
    check(&request).map_err(status)?;
    Ok(request)
}

fn status(error: RequestError) -> Status {
    Status::new(Code::from(error.code() as i32), error.message())
}

fn refused() -> Status {
    transport::not_sent("connection refused")
}

fn reset() -> Status {
    Status::unavailable("connection reset")
}
