//! The Election service.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::stream;
use quorate_net::grpc::v3electionpb::election_server;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::{errors, etcdserverpb as pb, v3electionpb as epb};
use tonic::{Request, Response, Status, async_trait};

use super::{
    InternalWatch, QueueKeyGuard, delete, end_of, enqueue, if_created_at, operation, prefix_of,
    queue_head, session_lease, to_unknown_status, wait_until_first,
};
use crate::services::handlers::{Api, kv};
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::leader_watch::{OnOutage, ResponseStream};

#[async_trait]
impl election_server::Election for Api {
    async fn campaign(
        &self,
        request: Request<epb::CampaignRequest>,
    ) -> Result<Response<epb::CampaignResponse>, Status> {
        let caller = self.caller(&request);
        let result = campaign(&caller, request.into_inner()).await;
        result.map(Response::new).map_err(to_unknown_status)
    }

    async fn proclaim(
        &self,
        request: Request<epb::ProclaimRequest>,
    ) -> Result<Response<epb::ProclaimResponse>, Status> {
        let caller = self.caller(&request);
        let epb::ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(missing_leader_field)?;
        let header = proclaim(&caller, &leader, value)
            .await
            .map_err(to_unknown_status)?;
        Ok(Response::new(epb::ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<epb::LeaderRequest>,
    ) -> Result<Response<epb::LeaderResponse>, Status> {
        let caller = self.caller(&request);
        let prefix = prefix_of(&request.into_inner().name);
        let found = kv::range_as(&caller, queue_head(&prefix)).await;
        let found = found.map_err(to_unknown_status)?;
        let kv = found.kvs.into_iter().next();
        let kv = kv.ok_or_else(|| Status::unknown(errors::ELECTION_NO_LEADER))?;
        Ok(Response::new(epb::LeaderResponse {
            header: found.header,
            kv: Some(kv),
        }))
    }

    type ObserveStream = ResponseStream<epb::LeaderResponse>;

    async fn observe(
        &self,
        request: Request<epb::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let caller = self.caller(&request);
        let on_outage = OnOutage::RequireProgress.if_requested(request.metadata().as_ref());
        let observer = Observer {
            caller,
            prefix: prefix_of(&request.into_inner().name),
            state: ObserverState::NeedsRead,
            pending: VecDeque::new(),
        };
        let responses = stream::unfold(observer, |mut observer| async move {
            let response = observer.next().await?;
            Some((Ok(response), observer))
        });
        let responses = on_outage.wrap(self.state(), responses);
        Ok(Response::new(responses))
    }

    async fn resign(
        &self,
        request: Request<epb::ResignRequest>,
    ) -> Result<Response<epb::ResignResponse>, Status> {
        let caller = self.caller(&request);
        let epb::ResignRequest { leader } = request.into_inner();
        let leader = leader.ok_or_else(missing_leader_field)?;
        let delete_key = vec![delete(leader.key.clone())];
        let resign = if_created_at(&leader.key, leader.rev, delete_key, Vec::new());
        let resigned = kv::txn_as(&caller, resign).await;
        let header = resigned.map_err(to_unknown_status)?.header;
        Ok(Response::new(epb::ResignResponse { header }))
    }
}

fn missing_leader_field() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

async fn campaign(
    caller: &Caller,
    request: epb::CampaignRequest,
) -> Result<epb::CampaignResponse, Status> {
    let lease = session_lease(caller, request.lease).await?;
    let prefix = prefix_of(&request.name);
    let entry = enqueue(caller, &prefix, lease, request.value).await?;
    if !entry.is_first {
        let guard = QueueKeyGuard::new(caller, entry.key.clone(), entry.claim_revision).await?;
        let waited = wait_until_first(caller, &prefix, &entry).await;
        // Keep the candidate's key even if the wait failed, so that the candidate can retry without
        // losing its position in the election queue. `guard` deletes the key only if this call is
        // canceled.
        guard.keep();
        waited?.ok_or_else(|| Status::unknown("election: session is expired"))?;
    }
    let leader = epb::LeaderKey {
        name: request.name,
        key: entry.key,
        rev: entry.create_revision,
        lease,
    };
    Ok(epb::CampaignResponse {
        header: entry.header,
        leader: Some(leader),
    })
}

/// Updates the leader's value. Fails if the leader's key has been deleted or recreated.
async fn proclaim(
    caller: &Caller,
    leader: &epb::LeaderKey,
    value: Bytes,
) -> Result<Option<pb::ResponseHeader>, Status> {
    let put = pb::PutRequest {
        key: leader.key.clone(),
        value,
        lease: leader.lease,
        ..Default::default()
    };
    let put = operation(pb::request_op::Request::RequestPut(put));
    let txn = if_created_at(&leader.key, leader.rev, vec![put], Vec::new());
    let response = kv::txn_as(caller, txn).await?;
    if response.succeeded {
        Ok(response.header)
    } else {
        Err(Status::unknown(errors::ELECTION_NOT_LEADER))
    }
}

/// The state of an `Observe` call, which streams the values proclaimed by an election's successive
/// leaders.
struct Observer {
    caller: Caller,
    prefix: Bytes,
    state: ObserverState,
    /// Responses that have not been sent yet.
    pending: VecDeque<epb::LeaderResponse>,
}

enum ObserverState {
    /// The election's current leader is unknown, so the candidates' keys must be read.
    NeedsRead,
    /// The election has no candidates, and its key prefix is being watched for the first one.
    AwaitingCandidate(InternalWatch),
    /// The current leader's key is being watched.
    WatchingLeader(InternalWatch),
}

impl Observer {
    /// Waits for the next value that the election's leader proclaims. Returns `None` if the
    /// candidates' keys cannot be read. As in etcd, such a failure ends the stream.
    async fn next(&mut self) -> Option<epb::LeaderResponse> {
        loop {
            if let Some(response) = self.pending.pop_front() {
                return Some(response);
            }
            match &mut self.state {
                ObserverState::NeedsRead => self.read().await?,
                ObserverState::AwaitingCandidate(watch) => match watch.next_events().await {
                    Some(response) => self.on_queue_events(response),
                    None => self.state = ObserverState::NeedsRead,
                },
                ObserverState::WatchingLeader(watch) => match watch.next_events().await {
                    Some(response) => self.on_leader_events(response),
                    None => self.state = ObserverState::NeedsRead,
                },
            }
        }
    }

    async fn read(&mut self) -> Option<()> {
        let head = queue_head(&self.prefix);
        let found = kv::range_as(&self.caller, head).await.ok()?;
        let header = found.header?;
        match found.kvs.into_iter().next() {
            Some(kv) => self.on_leader(header, kv),
            None => {
                let (start, end) = (self.prefix.clone(), end_of(&self.prefix));
                let event_loop = self.caller.event_loop();
                let queue = InternalWatch::range(event_loop, start, end, header.revision);
                self.state = ObserverState::AwaitingCandidate(queue);
            }
        }
        Some(())
    }

    fn on_queue_events(&mut self, response: pb::WatchResponse) {
        let puts = |event: &Event| event.r#type() == EventType::Put;
        let first = response.events.into_iter().find(puts);
        if let (Some(kv), Some(header)) = (first.and_then(|event| event.kv), response.header) {
            let revision = kv.mod_revision;
            self.on_leader(pb::ResponseHeader { revision, ..header }, kv);
        }
    }

    /// Queues a response with the new leader's current value, and starts watching the leader's key
    /// for changes.
    fn on_leader(&mut self, header: pb::ResponseHeader, kv: KeyValue) {
        let event_loop = self.caller.event_loop();
        let watch = InternalWatch::key(event_loop, kv.key.clone(), header.revision + 1);
        self.state = ObserverState::WatchingLeader(watch);
        self.pending.push_back(epb::LeaderResponse {
            header: Some(header),
            kv: Some(kv),
        });
    }

    fn on_leader_events(&mut self, response: pb::WatchResponse) {
        for event in response.events {
            if event.r#type() == EventType::Delete {
                self.state = ObserverState::NeedsRead;
                return;
            }
            self.pending.push_back(epb::LeaderResponse {
                header: response.header,
                kv: event.kv,
            });
        }
    }
}
