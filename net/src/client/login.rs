//! Users: a name and a password are traded for a token, which all calls carry.
//!
//! Tokens end: with time, with the member that gave them, and when users or roles change. A call whose token is refused
//! has done nothing, so the client logs in again and repeats it, even a write.

use std::fmt;
use std::sync::PoisonError;

use quorate_proto::etcdserverpb as pb;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};

use super::{Client, ClientError, RetryPolicy};
use crate::grpc::etcdserverpb::auth_client::AuthClient;

/// etcd's words for members that know no users.
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// Those for calls that another token may help; the last one is for calls without any.
const TOKEN_ERRORS: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// The user that a client is to members with auth.
#[derive(Clone)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The password, which is never printed.
    pub password: String,
}

impl fmt::Debug for User {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "User({:?})", self.name)
    }
}

impl Client {
    /// Gets a token for the user of the configuration within the time for a connection. Does nothing if there is none,
    /// or if members have no auth. Calls do this by themselves when they must; an explicit call shows
    /// errors early.
    pub async fn log_in(&self) -> Result<(), ClientError> {
        let Some(User { name, password }) = self.config.user.clone() else {
            return Ok(());
        };
        let request = pb::AuthenticateRequest { name, password };
        let deadline = Instant::now() + self.config.dial_timeout;
        let authenticate = |channel| {
            let request = request.clone();
            async move { AuthClient::new(channel).authenticate(request).await }
        };
        let response = self
            .call_with_failover(Some(deadline), RetryPolicy::Idempotent, &authenticate)
            .await;
        let token = match response {
            Ok(response) => Some(response.token.parse().map_err(|_| ClientError::Token)?),
            Err(error) if error.to_string() == AUTH_NOT_ENABLED => None,
            Err(error) => return Err(error),
        };
        self.set_token(token);
        Ok(())
    }

    pub(super) fn set_token(&self, token: Option<MetadataValue<Ascii>>) {
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = token;
    }

    pub(super) fn token(&self) -> Option<MetadataValue<Ascii>> {
        let token = self.token.read().unwrap_or_else(PoisonError::into_inner);
        token.clone()
    }

    /// Whether what was refused with these words may succeed after a login.
    pub(super) fn needs_login(&self, error: &str) -> bool {
        // Of a watch there is the code, too.
        let is_token_error = |message: &&str| error.ends_with(*message);
        self.config.user.is_some() && TOKEN_ERRORS.iter().any(is_token_error)
    }
}
