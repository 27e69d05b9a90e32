//! Diverts unary calls before they are routed. `pipeline::divert` explains how.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request};
use quorate_core::decisions::clients::{Fingerprint, GO_CLIENT_RETRY, Library, Retries};
use quorate_core::store::request::{is_read_only, is_serializable};
use quorate_net::grpc::{deadline, metadata};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::read::decode;
use tonic::Status;
use tonic::body::Body;

use super::Services;
use super::pipeline::admission::requires_leader;
use super::pipeline::caller::Caller;
use super::pipeline::divert::library;
use super::pipeline::txn_decoding::{self, DecodedTxn};
use super::unary::{self, Reply, RequestBody};
use crate::host::clock::stopwatch;
use crate::rpc::{MethodType, Rpc};
use crate::state::ServerState;

/// Decides which calls of one connection to divert.
#[derive(Clone, Debug, Default)]
pub(crate) struct Diverter(Arc<Mutex<Retries>>);

impl Diverter {
    /// Returns the client's library if this call must go through [`Self::serve`].
    pub(crate) fn candidate(state: &ServerState, rpc: Rpc, headers: &HeaderMap) -> Option<Library> {
        if !state.availability().diverts_calls() || rpc.method_type() != MethodType::Unary {
            return None;
        }
        library(headers)
    }

    /// Rejects a call, or serves it if it needs no quorum or its client has no alternative.
    pub(crate) async fn serve(
        self,
        services: Arc<Services>,
        rpc: Rpc,
        library: Library,
        mut request: Box<Request<impl RequestBody>>,
    ) -> Reply {
        let state = services.event_loop().state();
        let timeout = metadata::find(request.headers(), deadline::HEADER);
        let timeout = timeout.and_then(|it| deadline::parse(it.to_str().ok()?));
        let deadline = timeout.map_or(Duration::ZERO, |it| stopwatch().saturating_add(it));
        let caller = Caller::from_parts(
            services.event_loop(),
            request.headers(),
            request.extensions(),
        );
        let lacks_leader = requires_leader(request.headers()) && state.leader().is_none();
        let is_blocked = lacks_leader || caller.awaits_login();
        let reject = |message: Bytes| {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((rpc.name(), &message));
            let mut retries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let call = Fingerprint { hash, deadline };
            let needs_quorum = needs_quorum(state, rpc, message, is_blocked);
            (needs_quorum && retries.rejects(stopwatch(), library, call)).then_some(())
        };
        let bytes_max = state.limits.receive_bytes_max();
        if let Err(consumed) = unary::read_with(request.body_mut(), bytes_max, reject).await {
            let Ok(response) = services
                .call(request.map(|rest| consumed.prepend_to(rest)))
                .await;
            return Reply::Http(response);
        }
        state.availability().count_diverted();
        match library {
            Library::EtcdGo => {
                Reply::Http(Status::unavailable(GO_CLIENT_RETRY).into_http::<Body>())
            }
            Library::GrpcJava => Reply::Refused,
        }
    }
}

/// Returns whether a unary call needs a quorum, and can be served by any member. Even a local read
/// `is_blocked` if the member lacks a leader that the call requires, or the caller's login.
fn needs_quorum(state: &ServerState, rpc: Rpc, message: Bytes, is_blocked: bool) -> bool {
    match rpc {
        Rpc::Range | Rpc::Txn | Rpc::MemberList | Rpc::LeaseLeases if is_blocked => true,
        Rpc::Range => decode(message).is_ok_and(|it: pb::RangeRequest| !it.serializable),
        Rpc::Txn => match txn_decoding::decode(message, state.limits.txn_operations_max) {
            Ok(DecodedTxn::Tree(txn)) => !(is_read_only(&txn) && is_serializable(&txn)),
            Ok(DecodedTxn::Invalid { .. }) | Err(_) => false,
        },
        Rpc::MemberList => decode(message).is_ok_and(|it: pb::MemberListRequest| it.linearizable),
        Rpc::Status
        | Rpc::Defragment
        | Rpc::Hash
        | Rpc::HashKv
        | Rpc::MoveLeader
        | Rpc::LeaseLeases
        | Rpc::PrefixLoad
        | Rpc::PrefixSpace
        | Rpc::HealthCheck
        | Rpc::HealthList => false,
        _ => true,
    }
}
