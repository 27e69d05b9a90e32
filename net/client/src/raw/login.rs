//! Password authentication: exchanges a user name and password for a token that every call carries.
//!
//! A token becomes invalid when it expires, when the member that issued it exits, or when users or
//! roles change. A call with a rejected token was not executed, so the client logs in again and
//! retries it, even if it is a write.

use std::fmt;

use quorate_proto::{errors, etcdserverpb as pb};
use tokio::time::Instant;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use super::policy::{CallKind, Fault};
use super::rpc::{Rpc as _, decode, encode, with_timeout_header};
use super::{Client, MemberChannel, with_deadline};
use crate::error::{Error, Result};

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
    pub async fn log_in(&self) -> Result<()> {
        let deadline = Instant::now() + self.pool.config.dial_timeout;
        self.log_in_until(Some(deadline)).await
    }

    /// Replaces a rejected token. Concurrent calls share one login, because each costs the member a
    /// password hash.
    pub(super) async fn log_in_if_needed(&self, deadline: Option<Instant>) -> Result<()> {
        while self.pool.needs_login() {
            let client = self.clone();
            let login = Box::pin(async move { client.log_in_until(deadline).await });
            let (login, is_own) = self.pool.login.join(login);
            if is_own {
                return login.await;
            }
            match with_deadline(deadline, login).await.ok_or(Error::Timeout)? {
                // The other call may have had an earlier deadline.
                Err(error) if error.is_transient() => {}
                result => return result,
            }
        }
        Ok(())
    }

    pub(crate) async fn log_in_until(&self, deadline: Option<Instant>) -> Result<()> {
        let Some(User { name, password }) = self.pool.config.user.clone() else {
            return Ok(());
        };
        let request = encode(&pb::AuthenticateRequest { name, password });
        let authenticate = |channel: MemberChannel| {
            let request = with_timeout_header(Request::new(request.clone()), deadline);
            channel.unary(pb::AuthenticateRequest::PATH, request)
        };
        let mut policy = self.policy(CallKind::Idempotent, deadline);
        let token = match self.execute(&mut policy, deadline, authenticate).await {
            Ok(response) => Some(decode::<pb::AuthenticateResponse>(response)?.token),
            Err((error, _)) if error.to_string() == errors::AUTH_NOT_ENABLED => None,
            Err((error, _)) => return Err(error),
        };
        self.set_token(token.as_deref())
    }

    /// Replaces the auth token.
    pub fn set_token(&self, token: Option<&str>) -> Result<()> {
        let invalid = |_| Error::InvalidArgs("the token is not printable ASCII".to_owned());
        let token = token.map(str::parse::<AsciiMetadataValue>).transpose();
        self.pool.set_token(token.map_err(invalid)?);
        Ok(())
    }
}

/// Classifies the message of an error that logging in again may fix. Returns `None` for others.
pub(super) fn token_fault(message: &str) -> Option<Fault> {
    // When the server cancels a watch, it prefixes the message with the gRPC status code.
    let is = |error| message.ends_with(error);
    if is(errors::AUTH_OLD_REVISION) {
        return Some(Fault::OutdatedToken);
    }
    // etcd returns "user name is empty" for a call without a token.
    (is(errors::INVALID_AUTH_TOKEN) || is(errors::USER_EMPTY)).then_some(Fault::Token)
}
