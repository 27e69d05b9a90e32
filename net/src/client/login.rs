//! Password authentication: exchanges a user name and password for a token that every call carries.
//!
//! A token becomes invalid when it expires, when the member that issued it exits, or when users or
//! roles change. A call with a rejected token was not executed, so the client logs in again and
//! retries it, even if it is a write.

use std::fmt;
use std::sync::PoisonError;

use quorate_proto::etcdserverpb as pb;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};

use super::{Client, ClientError, RetryPolicy};
use crate::grpc::etcdserverpb::auth_client::AuthClient;

/// etcd's error message when authentication is disabled.
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// The etcd errors that logging in again for a new token may fix. etcd returns "user name is empty"
/// for a call without a token.
const TOKEN_ERRORS: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// Credentials for a cluster with authentication enabled.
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
    /// Obtains a token for the configured user, within the dial timeout. Does nothing if no user is
    /// configured or authentication is disabled.
    ///
    /// Calling this method is optional, because the client logs in automatically when a request
    /// needs it. An explicit call only reports login errors earlier.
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

    /// Returns whether a call that failed with this error message may succeed after logging in.
    pub(super) fn needs_login(&self, error: &str) -> bool {
        // Compare only the end of the message. When the server cancels a watch, it prefixes the
        // error message with the gRPC status code.
        let is_token_error = |message: &&str| error.ends_with(*message);
        self.config.user.is_some() && TOKEN_ERRORS.iter().any(is_token_error)
    }
}
