//! Clients for the services that issue temporary S3 credentials: the AWS Security Token Service
//! (STS), the EC2 instance metadata service and the EKS Pod Identity agent.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, Method, header};
use jiff::Timestamp;
use rusty_s3::Credentials;
use tokio::time::timeout;
use url::{Url, form_urlencoded};

use crate::storage::http::{Failure, HttpClient, Request, xml_text};

/// The timeout for a request to the instance metadata service, which responds within milliseconds.
/// If its hop limit is too low for a container, the connection succeeds but no response arrives.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

const METADATA_TOKEN: HeaderName = HeaderName::from_static("x-aws-ec2-metadata-token");
const METADATA_TOKEN_TTL: HeaderName =
    HeaderName::from_static("x-aws-ec2-metadata-token-ttl-seconds");
const METADATA_ROLES: &str = "/latest/meta-data/iam/security-credentials/";

#[derive(Debug)]
pub(super) struct Issuer {
    pub(super) http: HttpClient,
    pub(super) endpoint: Url,
    pub(super) protocol: Protocol,
}

#[derive(Debug)]
pub(super) enum Protocol {
    /// `AssumeRoleWithWebIdentity` of STS.
    WebIdentity {
        token: TokenFile,
        role_arn: String,
        session_name: String,
    },
    /// Version 2 of the instance metadata service (IMDSv2). There is no fallback to version 1.
    InstanceProfile,
    PodIdentity(TokenFile),
}

/// A file with a bearer token, and the environment variable that names the file.
#[derive(Debug)]
pub(super) struct TokenFile {
    pub(super) variable: &'static str,
    pub(super) path: String,
}

/// Temporary credentials and their expiration time.
type Issued = (Credentials, Timestamp);

impl Issuer {
    /// Makes one attempt to obtain new credentials.
    pub(super) async fn issue(&self) -> Result<Issued, Failure> {
        let (result, goal) = match &self.protocol {
            Protocol::WebIdentity {
                token,
                role_arn,
                session_name,
            } => (
                self.assume_role(token, role_arn, session_name).await,
                format!("assume role {role_arn}"),
            ),
            Protocol::InstanceProfile => (
                self.read_instance_profile().await,
                "get the credentials of the instance profile".to_owned(),
            ),
            Protocol::PodIdentity(token) => (
                self.read_pod_identity(token).await,
                "get credentials from the Pod Identity agent".to_owned(),
            ),
        };
        result.map_err(|failure| failure.context(format!("cannot {goal}")))
    }

    async fn assume_role(
        &self,
        token: &TokenFile,
        role_arn: &str,
        session_name: &str,
    ) -> Result<Issued, Failure> {
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("Action", "AssumeRoleWithWebIdentity")
            .append_pair("Version", "2011-06-15")
            .append_pair("RoleArn", role_arn)
            .append_pair("RoleSessionName", session_name)
            .append_pair("WebIdentityToken", &token.read()?)
            .finish();
        let content_type = "application/x-www-form-urlencoded".to_owned();
        let request = Request {
            body: form.into(),
            ..self.request(Method::POST, (header::CONTENT_TYPE, content_type))
        };
        let (_, response) = self.http.call(request).await?;
        parse(|name| xml_text(&response, name), "SessionToken")
            .ok_or_else(|| Failure::from_invalid_document(&response, "STS returned no credentials"))
    }

    async fn read_instance_profile(&self) -> Result<Issued, Failure> {
        let ttl = (METADATA_TOKEN_TTL, "60".to_owned());
        let token = self.call_metadata(Method::PUT, "/latest/api/token", ttl);
        let token = (METADATA_TOKEN, token.await?);
        let role = self.call_metadata(Method::GET, METADATA_ROLES, token.clone());
        let role = role.await;
        let role = role.map_err(|failure| failure.context("cannot find an attached IAM role"))?;
        let path = format!("{METADATA_ROLES}{role}");
        parse_json(&self.call_metadata(Method::GET, &path, token).await?)
    }

    async fn call_metadata(
        &self,
        method: Method,
        path: &str,
        header: (HeaderName, String),
    ) -> Result<String, Failure> {
        let mut request = self.request(method, header);
        request.url.set_path(path);
        let Ok(response) = timeout(METADATA_TIMEOUT, self.http.call(request)).await else {
            return Err(Failure::transient(format!(
                "{} did not respond; for a container, the instance needs a metadata hop limit of 2",
                self.endpoint.origin().ascii_serialization()
            )));
        };
        Ok(response?.1.trim().to_owned())
    }

    async fn read_pod_identity(&self, token: &TokenFile) -> Result<Issued, Failure> {
        let request = self.request(Method::GET, (header::AUTHORIZATION, token.read()?));
        let (_, response) = self.http.call(request).await?;
        parse_json(&response)
    }

    fn request(&self, method: Method, header: (HeaderName, String)) -> Request {
        Request {
            method,
            url: self.endpoint.clone(),
            headers: vec![header],
            body: Bytes::new(),
        }
    }
}

impl TokenFile {
    /// Reads the token. It is never cached, because the kubelet rotates it.
    fn read(&self) -> Result<String, Failure> {
        let file = format!("{} {}", self.variable, self.path);
        let token = std::fs::read_to_string(&self.path);
        let token = token.map_err(|error| Failure::permanent(error).context(&file))?;
        match token.trim() {
            // The file may be empty because it is being rewritten.
            "" => Err(Failure::transient(format!("{file} is empty"))),
            token => Ok(token.to_owned()),
        }
    }
}

/// Parses the response of a metadata service. An error quotes only the `Message` field, because the
/// other fields may hold secrets.
fn parse_json(response: &str) -> Result<Issued, Failure> {
    let document: serde_json::Value = serde_json::from_str(response).unwrap_or_default();
    let field = |name: &str| Some(document.get(name)?.as_str()?.to_owned());
    parse(field, "Token").ok_or_else(|| match field("Message") {
        Some(message) => Failure::permanent(message),
        None => Failure::transient("the response has no credentials"),
    })
}

fn parse(field: impl Fn(&str) -> Option<String>, token_field: &str) -> Option<Issued> {
    let field = |name| field(name).filter(|text| !text.is_empty());
    let credentials = Credentials::new_with_token(
        field("AccessKeyId")?,
        field("SecretAccessKey")?,
        field(token_field)?,
    );
    Some((credentials, field("Expiration")?.parse().ok()?))
}
