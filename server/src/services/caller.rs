//! The caller of an RPC and its rights: the checks that are made before anything runs.
//!
//! A write is checked when it is applied; its entry carries the user and the auth revision of this place. A read is
//! checked here: first the rules, then the read, then once more that the rules are the same, so that nothing is shown
//! that a change had forbidden before it was written.

use std::sync::Arc;

use http::{Extensions, HeaderMap, HeaderValue};
use quorate_core::auth::{Identity, Rules};
use quorate_core::boundary::{Request as NodeRequest, Response as Answer};
use quorate_core::error::RequestError;
use quorate_core::types::{Index, LeaseId};
use quorate_net::grpc::metadata;
use tonic::{Request, Status};

use super::{mismatch, status};
use crate::accounting;
use crate::auth::TokenLookup;
use crate::event_loop::EventLoop;
use crate::rpc::{Access, Rpc};
use crate::state::ServerState;

/// The metadata that may carry a token, in this order: etcd's clients send the first, the JSON gateway the second.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// May stand before a token.
const BEARER: &str = "Bearer ";

/// Says that a call came through a JSON gateway, whose certificate is not its caller's.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// Goes with a request whose client has shown a certificate that names a user.
#[derive(Clone, Debug)]
pub(crate) struct CertificateName(pub(crate) Arc<str>);

/// What a call shows of its maker.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    /// Where the call came in, and what is asked in its name is asked.
    event_loop: EventLoop,
    token: Option<HeaderValue>,
    /// The common name of the client's certificate.
    certificate: Option<Arc<str>>,
}

/// A read that was allowed at this auth revision; 0 if auth was off.
#[derive(Clone, Copy, Debug)]
#[must_use = "a read is over when the rules are still those that allowed it"]
pub(super) struct ReadPermit {
    revision: u64,
}

impl Caller {
    /// The one that made this call.
    pub(super) fn from_request<T>(event_loop: &EventLoop, request: &Request<T>) -> Self {
        Self::from_parts(
            event_loop,
            request.metadata().as_ref(),
            request.extensions(),
        )
    }

    /// The same, of a call that the stubs have not read.
    pub(super) fn from_parts(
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
        }
    }

    /// The one that showed this token to another member.
    pub(super) fn with_token(event_loop: &EventLoop, token: Option<HeaderValue>) -> Self {
        Self {
            token,
            ..Self::internal(event_loop)
        }
    }

    /// The token, for another member.
    pub(super) fn token(&self) -> Option<HeaderValue> {
        self.token.clone()
    }

    /// This member itself.
    pub(super) fn internal(event_loop: &EventLoop) -> Self {
        Self {
            event_loop: event_loop.clone(),
            token: None,
            certificate: None,
        }
    }

    /// Where the node is asked in the caller's name.
    pub(super) fn event_loop(&self) -> &EventLoop {
        &self.event_loop
    }

    /// What services look at.
    pub(super) fn state(&self) -> &Arc<ServerState> {
        self.event_loop.state()
    }

    /// The user; none while auth is off, and none without credentials.
    pub(super) async fn identity(&self) -> Result<Option<Identity>, RequestError> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(None);
        }
        let resolved = self.resolve_identity().await?;
        if let Some(identity) = &resolved {
            accounting::set_user(&identity.user);
        }
        Ok(resolved)
    }

    /// The same while auth is on.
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
            // In a box: it is rare, and the future of every call would have room for its timer.
            TokenLookup::PendingLogin(index) => Box::pin(look_up_after_apply(state, token, index))
                .await
                .map(Some),
        }
    }

    /// Whether a call may be made at all. What it asks for is looked at when it is served or applied.
    pub(super) async fn authorize(&self, call: Rpc) -> Result<(), Status> {
        match call.access() {
            Access::Anyone | Access::ByRules => Ok(()),
            Access::Users => self.require_user().await,
            Access::Admins => self.require_admin().await,
        }
    }

    /// Any user will do.
    pub(super) async fn require_user(&self) -> Result<(), Status> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(());
        }
        match self.identity().await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(status(&RequestError::UserEmpty)),
            Err(error) => Err(status(&error)),
        }
    }

    /// Refuses callers that are no administrators.
    pub(super) async fn require_admin(&self) -> Result<(), Status> {
        self.permit(Rules::permit_admin).await.map(drop)
    }

    /// Asks the rules; with what they allow goes the duty to ask again when the read is over.
    pub(super) async fn permit(
        &self,
        check: impl Fn(&Rules, &Identity) -> Result<(), RequestError>,
    ) -> Result<ReadPermit, Status> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(ReadPermit { revision: 0 });
        }
        let identity = self.identity().await.map_err(|error| status(&error))?;
        let identity = identity.unwrap_or_default();
        let rules = self.state().guard.rules.rules();
        check(&rules, &identity).map_err(|error| status(&error))?;
        Ok(ReadPermit {
            revision: identity.revision,
        })
    }

    /// Whether the keys of a lease, or of all, may be written or read. The node knows which they are.
    pub(super) async fn permit_lease(
        &self,
        id: Option<LeaseId>,
        writes: bool,
    ) -> Result<ReadPermit, RequestError> {
        if !self.state().guard.rules.is_enabled() {
            return Ok(ReadPermit { revision: 0 });
        }
        let identity = self.identity().await?.ok_or(RequestError::UserEmpty)?;
        let revision = self.state().guard.rules.rules().revision();
        match self
            .event_loop
            .request(NodeRequest::PermitLease {
                who: identity,
                id,
                writes,
            })
            .await?
        {
            Answer::Permitted => Ok(ReadPermit { revision }),
            _ => Err(RequestError::Other(mismatch().message().to_owned().into())),
        }
    }
}

impl ReadPermit {
    /// Whether the rules are still the same.
    pub(super) fn revalidate(self, state: &ServerState) -> Result<(), Status> {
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

/// A token that another member knows already: this one has yet to apply its login. The token names the entry before.
async fn look_up_after_apply(
    state: &ServerState,
    token: &str,
    index: Index,
) -> Result<Identity, RequestError> {
    let login = index.next();
    if state.status().applied < login {
        let mut status = state.watch_status();
        let applied = status.wait_for(|status| status.applied >= login);
        // Also an invented token waits; no longer than any request.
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
