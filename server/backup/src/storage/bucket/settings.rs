//! Reads the S3 client's configuration from the environment. See `docs/reference/s3.md`.

use quorate_net::forward_proxy::{ForwardProxy, is_loopback};
use quorate_net::tls::{ClientTls, TlsInfo};
use rusty_s3::{Bucket as Address, Credentials, UrlStyle};
use url::Url;

use super::credentials::Provider;
use super::issuer::{Issuer, Protocol, TokenFile};
use super::retry::RetryPolicy;
use crate::storage::http::HttpClient;

const INSTANCE_METADATA_ENDPOINT: &str = "http://169.254.169.254";

/// The node-local addresses of the EKS Pod Identity agent.
const POD_IDENTITY_HOSTS: [&str; 2] = ["169.254.170.23", "[fd00:ec2::23]"];

/// Looks up environment variables.
pub(super) struct Environment<'a>(pub(super) &'a dyn Fn(&str) -> Option<String>);

impl Environment<'_> {
    /// Returns the endpoint, region and addressing style for `bucket`.
    pub(super) fn address(&self, bucket: &str) -> Result<Address, String> {
        let custom = self.endpoint("AWS_ENDPOINT_URL_S3")?;
        // Default to path-style URLs for a custom endpoint, because servers other than AWS rarely
        // have a host name for each bucket. Do the same for a bucket name with dots, because AWS's
        // wildcard certificate does not cover such names.
        let is_virtual_by_default = custom.is_none() && !bucket.contains('.');
        let endpoint = custom.map_or_else(|| self.aws_endpoint("s3"), Ok)?;
        let is_virtual = match self.first(&["AWS_S3_ADDRESSING_STYLE"]).as_deref() {
            None | Some("auto") => is_virtual_by_default,
            Some("virtual") => true,
            Some("path") => false,
            Some(other) => {
                return Err(format!(
                    "AWS_S3_ADDRESSING_STYLE must be auto, path or virtual, not {other:?}"
                ));
            }
        };
        let style = if is_virtual {
            UrlStyle::VirtualHost
        } else {
            UrlStyle::Path
        };
        // A region is optional with a custom endpoint, because such servers usually accept any
        // region.
        let region = self.region().unwrap_or_else(|| "us-east-1".to_owned());
        let host = endpoint.host_str().unwrap_or_default().to_owned();
        Address::new(endpoint, style, bucket.to_owned(), region).map_err(|_| {
            format!("{bucket}.{host} is not a valid host name: set AWS_S3_ADDRESSING_STYLE=path")
        })
    }

    /// Returns the source of S3 credentials, in the AWS SDKs' order of precedence. Unlike in the
    /// SDKs, a metadata service is selected only if `AWS_CREDENTIAL_SOURCE` names one.
    pub(super) fn credentials(&self) -> Result<Provider, String> {
        if let Some(key) = self.first(&["AWS_ACCESS_KEY_ID"]) {
            let secret = self.required("AWS_SECRET_ACCESS_KEY")?;
            return Ok(Provider::Static(match self.first(&["AWS_SESSION_TOKEN"]) {
                Some(token) => Credentials::new_with_token(key, secret, token),
                None => Credentials::new(key, secret),
            }));
        }
        if let Ok(token) = self.token_file("AWS_WEB_IDENTITY_TOKEN_FILE") {
            return self.web_identity(token).map(Provider::temporary);
        }
        let (endpoint, protocol) = match self.first(&["AWS_CREDENTIAL_SOURCE"]).as_deref() {
            Some("instance-profile") => self.instance_profile(),
            Some("pod-identity") => self.pod_identity(),
            Some(other) => Err(format!(
                "AWS_CREDENTIAL_SOURCE must be instance-profile or pod-identity, not {other:?}"
            )),
            None => Err(
                "no S3 credentials: neither AWS_ACCESS_KEY_ID nor AWS_WEB_IDENTITY_TOKEN_FILE is \
                 set; to use a metadata service, set AWS_CREDENTIAL_SOURCE to instance-profile or \
                 pod-identity"
                    .to_owned(),
            ),
        }?;
        Ok(Provider::temporary(Issuer {
            // A proxy would see the credentials, or return those of its own host.
            http: HttpClient::new(self.tls()?, None),
            endpoint,
            protocol,
        }))
    }

    fn web_identity(&self, token: TokenFile) -> Result<Issuer, String> {
        let custom = self.endpoint("AWS_ENDPOINT_URL_STS")?;
        let endpoint = custom.map_or_else(|| self.aws_endpoint("sts"), Ok)?;
        let session_name = self.first(&["AWS_ROLE_SESSION_NAME"]);
        Ok(Issuer {
            http: self.http(&endpoint)?,
            endpoint,
            protocol: Protocol::WebIdentity {
                token,
                role_arn: self.required("AWS_ROLE_ARN")?,
                session_name: session_name.unwrap_or_else(|| "quorate".to_owned()),
            },
        })
    }

    fn instance_profile(&self) -> Result<(Url, Protocol), String> {
        let disabled = self.first(&["AWS_EC2_METADATA_DISABLED"]);
        if disabled.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            return Err(
                "AWS_CREDENTIAL_SOURCE is instance-profile, but AWS_EC2_METADATA_DISABLED is true; \
                 unset one of them"
                    .to_owned(),
            );
        }
        let custom = self.first(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"]);
        let endpoint = parse_endpoint(custom.as_deref().unwrap_or(INSTANCE_METADATA_ENDPOINT))?;
        Ok((endpoint, Protocol::InstanceProfile))
    }

    fn pod_identity(&self) -> Result<(Url, Protocol), String> {
        const VARIABLE: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
        let endpoint = parse_endpoint(&self.required(VARIABLE)?)?;
        let host = endpoint.host_str().unwrap_or_default();
        let is_local = is_loopback(&endpoint) || POD_IDENTITY_HOSTS.contains(&host);
        if endpoint.scheme() == "http" && !is_local {
            return Err(format!(
                "{VARIABLE} would send the token to {host} unencrypted; use https, a loopback \
                 address or the address of the Pod Identity agent"
            ));
        }
        let token = self.token_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
        Ok((endpoint, Protocol::PodIdentity(token)))
    }

    fn token_file(&self, variable: &'static str) -> Result<TokenFile, String> {
        let path = self.required(variable)?;
        Ok(TokenFile { variable, path })
    }

    /// Returns the headers that request server-side encryption of a new object.
    pub(super) fn encryption_headers(&self) -> Result<Vec<(&'static str, String)>, String> {
        let method = self.first(&["AWS_SERVER_SIDE_ENCRYPTION"]);
        let key = self.first(&["AWS_SSE_KMS_KEY_ID"]);
        let uses_kms = match method.as_deref() {
            None | Some("AES256") => false,
            Some("aws:kms" | "aws:kms:dsse") => true,
            Some(other) => {
                return Err(format!(
                    "AWS_SERVER_SIDE_ENCRYPTION must be AES256, aws:kms or aws:kms:dsse, not \
                     {other:?}"
                ));
            }
        };
        if let Some(key) = &key {
            if !uses_kms {
                return Err(
                    "AWS_SSE_KMS_KEY_ID needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms".to_owned(),
                );
            }
            if !key.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("AWS_SSE_KMS_KEY_ID {key:?} is not a key ID or ARN"));
            }
        }
        let method = method.map(|it| ("x-amz-server-side-encryption", it));
        let key = key.map(|it| ("x-amz-server-side-encryption-aws-kms-key-id", it));
        Ok(method.into_iter().chain(key).collect())
    }

    pub(super) fn http(&self, endpoint: &Url) -> Result<HttpClient, String> {
        let tls = self.tls()?;
        let proxy = ForwardProxy::for_endpoint(endpoint, |names| self.first(names))?;
        Ok(HttpClient::new(tls, proxy))
    }

    fn tls(&self) -> Result<ClientTls, String> {
        let tls = ClientTls::new(&TlsInfo {
            trusted_ca_file: self.first(&["AWS_CA_BUNDLE"]).unwrap_or_default(),
            ..TlsInfo::default()
        });
        tls.map_err(|error| format!("AWS_CA_BUNDLE: {error}"))
    }

    pub(super) fn retry_policy(&self) -> Result<RetryPolicy, String> {
        let mut policy = RetryPolicy::default();
        if let Some(text) = self.first(&["AWS_MAX_ATTEMPTS"]) {
            let attempts = text.parse().ok().filter(|attempts| *attempts > 0);
            policy.attempts_max = attempts.ok_or_else(|| {
                format!("AWS_MAX_ATTEMPTS must be a positive integer, not {text:?}")
            })?;
        }
        Ok(policy)
    }

    /// Returns the custom endpoint in `service_variable`, falling back to `AWS_ENDPOINT_URL`.
    fn endpoint(&self, service_variable: &str) -> Result<Option<Url>, String> {
        let text = self.first(&[service_variable, "AWS_ENDPOINT_URL"]);
        text.map(|text| parse_endpoint(&text)).transpose()
    }

    fn aws_endpoint(&self, service: &str) -> Result<Url, String> {
        let region = self.region().ok_or_else(|| {
            format!("no endpoint for {service}: neither AWS_REGION nor AWS_ENDPOINT_URL is set")
        })?;
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        parse_endpoint(&format!("https://{service}.{region}.amazonaws.com{suffix}"))
    }

    fn region(&self) -> Option<String> {
        self.first(&["AWS_REGION", "AWS_DEFAULT_REGION"])
    }

    fn required(&self, name: &str) -> Result<String, String> {
        let value = self.first(&[name]);
        value.ok_or_else(|| format!("the environment variable {name} is not set"))
    }

    /// Returns the value of the first variable in `names` that is set and not blank.
    fn first(&self, names: &[&str]) -> Option<String> {
        let values = names.iter().filter_map(|name| (self.0)(name));
        values
            .map(|value| value.trim().to_owned())
            .find(|value| !value.is_empty())
    }
}

fn parse_endpoint(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("{text}: {error}"))?;
    match url.scheme() {
        "http" | "https" => Ok(url),
        _ => Err(format!(
            "{text}: the endpoint must start with http:// or https://"
        )),
    }
}
