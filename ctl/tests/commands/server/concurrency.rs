//! The mock lock and election services. Every lock is granted immediately.

use quorate_net::grpc::v3electionpb::election_server::Election;
use quorate_net::grpc::v3lockpb::lock_server::Lock;
use quorate_proto::v3electionpb as epb;
use quorate_proto::v3lockpb as lpb;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{MockServer, Reply, header, key_value};

fn lock_key(name: &[u8], lease: i64) -> Vec<u8> {
    [name, format!("/{lease:x}").as_bytes()].concat()
}

#[tonic::async_trait]
impl Lock for MockServer {
    async fn lock(&self, request: Request<lpb::LockRequest>) -> Reply<lpb::LockResponse> {
        self.record(&request);
        let request = request.into_inner();
        Ok(Response::new(lpb::LockResponse {
            header: header(12),
            key: lock_key(&request.name, request.lease).into(),
        }))
    }

    async fn unlock(&self, request: Request<lpb::UnlockRequest>) -> Reply<lpb::UnlockResponse> {
        self.record(&request);
        let header = header(13);
        Ok(Response::new(lpb::UnlockResponse { header }))
    }
}

#[tonic::async_trait]
impl Election for MockServer {
    type ObserveStream = ReceiverStream<Result<epb::LeaderResponse, Status>>;

    async fn campaign(&self, _: Request<epb::CampaignRequest>) -> Reply<epb::CampaignResponse> {
        Err(Status::unimplemented("not needed here"))
    }

    async fn proclaim(&self, _: Request<epb::ProclaimRequest>) -> Reply<epb::ProclaimResponse> {
        Err(Status::unimplemented("not needed here"))
    }

    async fn leader(&self, _: Request<epb::LeaderRequest>) -> Reply<epb::LeaderResponse> {
        Err(Status::unimplemented("not needed here"))
    }

    /// Reports two successive leaders, then ends the stream.
    async fn observe(&self, _: Request<epb::LeaderRequest>) -> Reply<Self::ObserveStream> {
        let (sender, receiver) = tokio::sync::mpsc::channel(2);
        for (revision, value) in [(3, "first"), (5, "second")] {
            let leader = epb::LeaderResponse {
                header: header(revision),
                kv: Some(key_value(revision, revision, 1, value)),
            };
            sender.try_send(Ok(leader)).unwrap();
        }
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn resign(&self, _: Request<epb::ResignRequest>) -> Reply<epb::ResignResponse> {
        Err(Status::unimplemented("not needed here"))
    }
}
