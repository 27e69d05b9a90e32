//! Reads the S3 client's configuration from the environment. See `docs/reference/s3.md`.

use quorate_net::tls::{ClientTls, TlsInfo};
use rusty_s3::{Bucket as Address, Credentials, UrlStyle};
use url::Url;

use super::credentials::{Provider, WebIdentity};
use super::retry::RetryPolicy;
use crate::storage::http::{HttpClient, Proxy};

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

    /// Returns the source of S3 credentials. Static access keys take precedence over a web identity
    /// token, as in the AWS SDKs.
    pub(super) fn credentials(&self) -> Result<Provider, String> {
        let token_file = self.first(&["AWS_WEB_IDENTITY_TOKEN_FILE"]);
        match (self.first(&["AWS_ACCESS_KEY_ID"]), token_file) {
            (Some(key), _) => {
                let secret = self.required("AWS_SECRET_ACCESS_KEY")?;
                Ok(Provider::Static(match self.first(&["AWS_SESSION_TOKEN"]) {
                    Some(token) => Credentials::new_with_token(key, secret, token),
                    None => Credentials::new(key, secret),
                }))
            }
            (None, Some(token_file)) => {
                let custom = self.endpoint("AWS_ENDPOINT_URL_STS")?;
                let endpoint = custom.map_or_else(|| self.aws_endpoint("sts"), Ok)?;
                let session_name = self.first(&["AWS_ROLE_SESSION_NAME"]);
                Ok(Provider::WebIdentity(Box::new(WebIdentity {
                    http: self.http(&endpoint)?,
                    endpoint,
                    token_file: token_file.into(),
                    role_arn: self.required("AWS_ROLE_ARN")?,
                    session_name: session_name.unwrap_or_else(|| "quorate".to_owned()),
                    session: Default::default(),
                })))
            }
            (None, None) => Err(
                "no S3 credentials: neither AWS_ACCESS_KEY_ID nor AWS_WEB_IDENTITY_TOKEN_FILE is \
                 set"
                .to_owned(),
            ),
        }
    }

    pub(super) fn http(&self, endpoint: &Url) -> Result<HttpClient, String> {
        let tls = ClientTls::new(&TlsInfo {
            trusted_ca_file: self.first(&["AWS_CA_BUNDLE"]).unwrap_or_default(),
            ..TlsInfo::default()
        });
        let tls = tls.map_err(|error| format!("AWS_CA_BUNDLE: {error}"))?;
        let proxy = Proxy::for_endpoint(endpoint, |names| self.first(names))?;
        Ok(HttpClient::new(tls, proxy))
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
