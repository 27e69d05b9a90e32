//! Credentials for S3: static keys, or temporary ones that STS issues for a web identity token.

use std::path::PathBuf;
use std::time::Duration;

use http::{Method, header};
use jiff::{SignedDuration, Timestamp};
use rusty_s3::Credentials;
use tokio::sync::Mutex;
use tokio::time::timeout;
use url::{Url, form_urlencoded};

use crate::storage::http::{Failure, HttpClient, Request, xml_text};

/// Credentials are refreshed this long before they expire. Short-lived credentials are an
/// exception: they are not refreshed until half of their lifetime has passed.
const REFRESH_MARGIN: SignedDuration = SignedDuration::from_mins(5);

/// The timeout for refreshing credentials that are still valid. It limits how long the refresh can
/// delay a request.
const EARLY_REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before retrying a failed refresh, if the current credentials are still valid.
const EARLY_REFRESH_PAUSE: SignedDuration = SignedDuration::from_secs(30);

#[derive(Debug)]
pub(super) enum Provider {
    Static(Credentials),
    WebIdentity(Box<WebIdentity>),
}

/// A client for the `AssumeRoleWithWebIdentity` action of the AWS Security Token Service (STS). The
/// client caches the temporary credentials that it obtains.
#[derive(Debug)]
pub(super) struct WebIdentity {
    pub(super) http: HttpClient,
    pub(super) endpoint: Url,
    pub(super) token_file: PathBuf,
    pub(super) role_arn: String,
    pub(super) session_name: String,
    /// The cached credentials. The lock is held during a refresh, so concurrent requests share one
    /// STS call.
    pub(super) session: Mutex<Option<Session>>,
}

#[derive(Debug)]
pub(super) struct Session {
    credentials: Credentials,
    refresh_at: Timestamp,
    expires_at: Timestamp,
}

impl Provider {
    /// Returns credentials that are valid at `now`, refreshing them if necessary.
    pub(super) async fn get(&self, now: Timestamp) -> Result<Credentials, Failure> {
        match self {
            Self::Static(credentials) => Ok(credentials.clone()),
            Self::WebIdentity(identity) => identity.get(now).await,
        }
    }

    /// If S3 rejected temporary credentials as expired, discards them and marks `failure` as
    /// transient, so that the retry obtains new credentials. Does nothing for static keys.
    pub(super) async fn on_failure(&self, failure: &mut Failure) {
        if let Self::WebIdentity(identity) = self
            && matches!(&*failure.code, "ExpiredToken" | "TokenRefreshRequired")
        {
            *identity.session.lock().await = None;
            failure.is_transient = true;
        }
    }
}

impl WebIdentity {
    async fn get(&self, now: Timestamp) -> Result<Credentials, Failure> {
        let mut cached = self.session.lock().await;
        let Some(session) = cached.as_mut().filter(|session| now < session.expires_at) else {
            let session = self.assume_role(now).await.map_err(|failure| {
                failure.context(format!("cannot assume role {}", self.role_arn))
            })?;
            return Ok(cached.insert(session).credentials.clone());
        };
        if now >= session.refresh_at {
            // Try to refresh the credentials before they expire. If the refresh fails, keep using
            // the current credentials, which are still valid, so that an AWS STS outage does not
            // stop backups.
            match timeout(EARLY_REFRESH_TIMEOUT, self.assume_role(now)).await {
                Ok(Ok(fresh)) => *session = fresh,
                _ => session.refresh_at = now + EARLY_REFRESH_PAUSE,
            }
        }
        Ok(session.credentials.clone())
    }

    async fn assume_role(&self, now: Timestamp) -> Result<Session, Failure> {
        // Read the token file on every call, because the kubelet rotates the token.
        let file = format!("AWS_WEB_IDENTITY_TOKEN_FILE {}", self.token_file.display());
        let token = std::fs::read_to_string(&self.token_file);
        let token = token.map_err(|error| Failure::permanent(error).context(&file))?;
        if token.trim().is_empty() {
            // The token file may be empty because it is being rewritten.
            return Err(Failure::transient(format!("{file} is empty")));
        }
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("Action", "AssumeRoleWithWebIdentity")
            .append_pair("Version", "2011-06-15")
            .append_pair("RoleArn", &self.role_arn)
            .append_pair("RoleSessionName", &self.session_name)
            .append_pair("WebIdentityToken", token.trim())
            .finish();
        let content_type = "application/x-www-form-urlencoded".to_owned();
        let request = Request {
            method: Method::POST,
            url: self.endpoint.clone(),
            headers: vec![(header::CONTENT_TYPE, content_type)],
            body: form.into(),
        };
        let (_, response) = self.http.call(request).await?;
        Session::parse(&response, now)
            .ok_or_else(|| Failure::from_invalid_document(&response, "STS returned no credentials"))
    }
}

impl Session {
    fn parse(response: &str, now: Timestamp) -> Option<Self> {
        let field = |name| xml_text(response, name).filter(|text| !text.is_empty());
        let expires_at: Timestamp = field("Expiration")?.parse().ok()?;
        let margin = REFRESH_MARGIN.min(expires_at.duration_since(now) / 2);
        Some(Self {
            credentials: Credentials::new_with_token(
                field("AccessKeyId")?,
                field("SecretAccessKey")?,
                field("SessionToken")?,
            ),
            refresh_at: expires_at - margin,
            expires_at,
        })
    }
}
