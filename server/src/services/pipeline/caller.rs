//! Authenticates the caller of an RPC and checks its permissions.
//!
//! A write is authorized when it is applied, using the user and auth revision that its Raft entry
//! carries. A read is authorized here, optimistically: check the permissions, read, then verify
//! that the auth revision is unchanged. A client therefore never sees data that was written after
//! its permission was revoked.

use std::sync::Arc;

use http::{Extensions, HeaderMap, HeaderValue};
use quorate_core::decisions::clients::Library;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{Index, LeaseId};
use quorate_core::protocol::interface::{Request as NodeRequest, Response as NodeResponse};
use quorate_core::state::auth::{Identity, Rules};
use quorate_net::grpc::metadata;
use tonic::Status;

use super::divert::library;
use super::{OrStatus as _, mismatch_error, request_stats, status};
use crate::admission::accounting;
use crate::auth::TokenLookup;
use crate::event_loop::EventLoop;
use crate::rpc::{Access, Rpc};
use crate::state::ServerState;

/// The gRPC metadata keys that may carry an auth token, in order of precedence. etcd's clients send
/// `token`, and the JSON gateway sends `authorization`.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// An optional prefix of an auth token, which is stripped before the token is validated.
const BEARER: &str = "Bearer ";

/// The metadata key that marks a call as forwarded by a JSON gateway. For such a call, the
/// connection's client certificate is not used to identify the user.
pub(crate) const GATEWAY_KEY: &str = "grpcgateway-accept";

/// A request extension that holds the common name of the client's certificate, which is used as the
/// user name.
#[derive(Clone, Debug)]
pub(crate) struct CertificateName(pub(crate) Arc<str>);

/// The credentials of an RPC's caller.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The event loop that received the call. Requests on the caller's behalf are sent through it.
    event_loop: EventLoop,
    token: Option<HeaderValue>,
    /// The common name of the client's certificate.
    certificate: Option<Arc<str>>,
    pub(super) is_etcd_go: bool,
}

/// Proof that a read was authorized. `revision` is the auth revision at the time of that check, or
/// 0 if auth was disabled.
#[derive(Clone, Copy, Debug)]
#[must_use = "the permit must be revalidated after the read"]
pub(crate) struct ReadPermit {
    revision: u64,
}

impl Caller {
    /// Extracts the caller's credentials from the headers and extensions of a request.
    pub(crate) fn from_parts(
        event_loop: &EventLoop,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Self {
        let token = TOKEN_KEYS
            .iter()
            .find_map(|key| metadata::find(headers, key));
        Self {
            event_loop: event_loop.clone(),
            token: token.cloned(),
            certificate: certificate_name(headers, extensions),
            is_etcd_go: library(headers) == Some(Library::EtcdGo),
        }
    }

    /// Creates a `Caller` for a request that another member forwarded. `token` is the auth token
    /// that came with the request.
    pub(crate) fn with_token(event_loop: &EventLoop, token: Option<HeaderValue>) -> Self {
        Self {
            token,
            ..Self::internal(event_loop)
        }
    }

    /// Returns the caller's token, for forwarding a request to another member.
    pub(crate) fn token(&self) -> Option<HeaderValue> {
        self.token.clone()
    }

    /// Creates a caller without credentials, for requests that this member makes itself.
    pub(crate) fn internal(event_loop: &EventLoop) -> Self {
        Self {
            event_loop: event_loop.clone(),
            token: None,
            certificate: None,
            is_etcd_go: false,
        }
    }

    /// Returns the event loop that is handling this call.
    pub(crate) fn event_loop(&self) -> &EventLoop {
        &self.event_loop
    }

    /// Returns the shared server state.
    pub(crate) fn state(&self) -> &Arc<ServerState> {
        self.event_loop.state()
    }

    /// Returns the authenticated user, or `None` if auth is disabled or the caller has no
    /// credentials.
    pub(crate) async fn identity(&self) -> Result<Option<Identity>, RequestError> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(None);
        }
        let resolved = self.resolve_identity().await?;
        if let Some(identity) = &resolved {
            accounting::set_user(&identity.user);
            request_stats::note_user();
        }
        Ok(resolved)
    }

    /// Returns whether the caller's token comes from a login that this member has yet to apply.
    pub(crate) fn awaits_login(&self) -> bool {
        let (state, token) = (
            self.state(),
            self.token.as_ref().and_then(|it| it.to_str().ok()),
        );
        let found = token.map(|it| state.guard.look_up(it.strip_prefix(BEARER).unwrap_or(it)));
        state.guard.rules.is_enabled()
            && matches!(found, Some(TokenLookup::PendingLogin(it)) if state.status().applied < it.next())
    }

    /// Returns the user that the caller's token belongs to. Without a token, the user is the common
    /// name of the client certificate, if any. Assumes that auth is enabled.
    async fn resolve_identity(&self) -> Result<Option<Identity>, RequestError> {
        let state = self.state();
        let Some(token) = &self.token else {
            let revision = state.guard.rules.rules().revision();
            let to_identity = |user: &Arc<str>| Identity {
                user: user.as_ref().into(),
                revision,
            };
            return Ok(self.certificate.as_ref().map(to_identity));
        };
        let token = token.to_str().map_err(|_| RequestError::InvalidAuthToken)?;
        let token = token.strip_prefix(BEARER).unwrap_or(token);
        match state.guard.look_up(token) {
            TokenLookup::User(identity) => Ok(Some(identity)),
            TokenLookup::Invalid => Err(RequestError::InvalidAuthToken),
            // Box this future, because it is rarely needed and contains a timer that would
            // otherwise enlarge the future of every call.
            TokenLookup::PendingLogin(index) => Box::pin(look_up_after_apply(state, token, index))
                .await
                .map(Some),
        }
    }

    /// Checks that the caller may invoke the method at all. Permissions on individual keys are
    /// checked later, when the request is served or applied.
    pub(crate) async fn authorize(&self, rpc: Rpc) -> Result<(), Status> {
        match rpc.access() {
            Access::Anyone | Access::ByRules => Ok(()),
            Access::Users => self.require_user().await,
            Access::Admins => self.require_admin().await,
        }
    }

    /// Requires an authenticated user if auth is enabled.
    pub(crate) async fn require_user(&self) -> Result<(), Status> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(());
        }
        match self.identity().await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(status(&RequestError::UserEmpty)),
            Err(error) => Err(status(&error)),
        }
    }

    /// Requires an administrator if auth is enabled.
    pub(crate) async fn require_admin(&self) -> Result<(), Status> {
        self.permit(Rules::permit_admin).await.map(drop)
    }

    /// Authorizes a read by running `check` against the current permissions. After the read, call
    /// [`ReadPermit::revalidate`] on the result to detect a concurrent permission change.
    pub(crate) async fn permit(
        &self,
        check: impl Fn(&Rules, &Identity) -> Result<(), RequestError>,
    ) -> Result<ReadPermit, Status> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(ReadPermit { revision: 0 });
        }
        let identity = self.identity().await.or_status()?;
        let identity = identity.unwrap_or_default();
        let rules = self.state().guard.rules.rules();
        check(&rules, &identity).or_status()?;
        Ok(ReadPermit {
            revision: identity.revision,
        })
    }

    /// Checks that the caller may access the keys attached to lease `id`. If `id` is `None`, checks
    /// the keys of all leases. The caller needs write permission if `writes` is set, and read
    /// permission otherwise.
    ///
    /// The check runs in the Raft state machine, which tracks the keys of each lease.
    pub(crate) async fn permit_lease(
        &self,
        id: Option<LeaseId>,
        writes: bool,
    ) -> Result<ReadPermit, Status> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(ReadPermit { revision: 0 });
        }
        let identity = self.identity().await.or_status()?;
        let who = identity.ok_or(RequestError::UserEmpty).or_status()?;
        let revision = self.state().guard.rules.rules().revision();
        let check = NodeRequest::PermitLease { who, id, writes };
        match self.event_loop.request(check).await.or_status()? {
            NodeResponse::Permitted => Ok(ReadPermit { revision }),
            _ => Err(status(&mismatch_error())),
        }
    }
}

impl ReadPermit {
    /// Fails if the auth revision has changed since the read was authorized. Always succeeds if
    /// auth was disabled at that time, which the permit records as revision 0.
    pub(crate) fn revalidate(self, state: &ServerState) -> Result<(), Status> {
        let is_same = || state.guard.rules.rules().revision() == self.revision;
        if self.revision == 0 || is_same() {
            Ok(())
        } else {
            Err(status(&RequestError::AuthOldRevision))
        }
    }
}

fn certificate_name(headers: &HeaderMap, extensions: &Extensions) -> Option<Arc<str>> {
    let CertificateName(name) = extensions.get()?;
    let is_direct = metadata::find(headers, GATEWAY_KEY).is_none();
    is_direct.then(|| Arc::clone(name))
}

/// Waits until this member has applied the login that created `token`, then looks the token up
/// again. The wait is needed if the member that issued the token is ahead of this member in
/// applying the Raft log.
///
/// `index` is the Raft index embedded in the token. The login's Raft entry is at `index + 1`.
async fn look_up_after_apply(
    state: &ServerState,
    token: &str,
    index: Index,
) -> Result<Identity, RequestError> {
    let login = index.next();
    if state.status().applied < login {
        let mut status = state.watch_status();
        let applied = status.wait_for(|status| status.applied >= login);
        // A forged token can name an index that is never reached, so limit the wait to the request
        // timeout.
        let waited = tokio::time::timeout(state.limits.request_timeout, applied).await;
        if waited.is_err() {
            return Err(RequestError::InvalidAuthToken);
        }
    }
    match state.guard.look_up(token) {
        TokenLookup::User(identity) => Ok(identity),
        TokenLookup::PendingLogin(_) | TokenLookup::Invalid => Err(RequestError::InvalidAuthToken),
    }
}
