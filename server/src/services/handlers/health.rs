//! The standard `grpc.health.v1.Health` service. As in etcd, a client can query only the empty
//! service name.
//!
//! Liveness probes call `Check`, so it always reports `SERVING`, as in etcd: a restart cannot bring
//! back a quorum. Load balancers in gRPC clients call `Watch`, which reports `NOT_SERVING` while the
//! member cannot serve.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use quorate_net::grpc::health::HealthStatus;
use quorate_net::grpc::health::health_server;
use quorate_net::grpc::health::{HealthCheckRequest, HealthCheckResponse};
use quorate_proto::etcdserverpb as pb;
use tonic::body::Body;
use tonic::{Request, Response, Status, async_trait};

use super::{Api, HandlerFuture, serve_without_stub};
use crate::services::pipeline::leader_watch::ResponseStream;
use crate::state::ServerState;

/// The request of `List` has no fields, so any empty message type decodes it.
type HealthListRequest = pb::StatusRequest;

#[derive(prost::Message)]
struct HealthListResponse {
    /// The status of each service, by name.
    #[prost(btree_map = "string, message", tag = "1")]
    statuses: BTreeMap<String, HealthCheckResponse>,
}

#[async_trait]
impl health_server::Health for Api {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if request.into_inner().service.is_empty() {
            Ok(Response::new(response(true)))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    type WatchStream = ResponseStream<HealthCheckResponse>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if !request.into_inner().service.is_empty() {
            let status = HealthStatus::ServiceUnknown as i32;
            let first = stream::iter([Ok(HealthCheckResponse { status })]);
            return Ok(Response::new(Box::pin(first.chain(stream::pending()))));
        }
        let start = (Arc::clone(self.state()), None::<bool>);
        let changes = stream::unfold(start, |(state, reported)| async move {
            let can_serve = match reported {
                None => state.availability().can_serve(),
                Some(reported) => {
                    state.availability().wait_for_serving(!reported).await;
                    !reported
                }
            };
            Some((Ok(response(can_serve)), (state, Some(can_serve))))
        });
        Ok(Response::new(Box::pin(changes)))
    }
}

/// Serves `List`, which the stubs of `tonic-health` lack.
pub(crate) fn list(state: &ServerState, request: http::Request<Body>) -> HandlerFuture {
    serve_without_stub(state, request, move |_: Request<HealthListRequest>| {
        let statuses = BTreeMap::from([(String::new(), response(true))]);
        ready(Ok(Response::new(HealthListResponse { statuses })))
    })
}

fn response(can_serve: bool) -> HealthCheckResponse {
    let status = match can_serve {
        true => HealthStatus::Serving,
        false => HealthStatus::NotServing,
    };
    HealthCheckResponse {
        status: status as i32,
    }
}
