//! Discovers the proxies' upstream members from DNS SRV records (`--discovery-srv`).
//!
//! ```text
//!   SRV record                            Resulting endpoint
//!   _etcd-client-ssl[-NAME]._tcp.DOMAIN   https://HOST:PORT
//!   _etcd-client[-NAME]._tcp.DOMAIN       http://HOST:PORT, with --insecure-discovery only
//! ```

use std::time::Duration;

use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_net::rt::dial;
use quorate_net::srv::{SrvResolver, service_name};
use tracing::{info, warn};

/// The `--endpoints` flag, shared by the gateway and the gRPC proxy. `--discovery-srv` is not
/// shared, because its help text differs between the two.
pub(super) const ENDPOINTS: Flag = Flag::new(
    "endpoints",
    Kind::List,
    "127.0.0.1:2379",
    "comma separated etcd cluster endpoints",
);
pub(super) const SERVICE_NAME: Flag = Flag::text(
    "discovery-srv-name",
    "service name to query when using DNS discovery",
);
pub(super) const INSECURE: Flag = Flag::switch("insecure-discovery", "accept insecure SRV records");

/// The timeout for the test connection to a discovered endpoint.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the members' URLs: the usable endpoints from SRV discovery, or `--endpoints` if
/// discovery is disabled or finds no usable endpoint.
pub(super) async fn endpoints(values: &Arguments) -> Result<Vec<String>, String> {
    let domain = values.text("discovery-srv");
    if domain.is_empty() {
        return Ok(values.list("endpoints"));
    }
    let name = values.text("discovery-srv-name");
    let discovered = lookup_srv(&SrvResolver::system(), domain, name).await?;
    info!("srv-server" = domain, endpoints = ?discovered, "discovered cluster from SRV");
    let usable = if values.is_set("insecure-discovery") {
        discovered
    } else {
        validate_endpoints(domain, discovered).await
    };
    if usable.is_empty() {
        return Ok(values.list("endpoints"));
    }
    Ok(usable)
}

/// Returns the URLs from the domain's TLS and plaintext SRV records. Fails only if both lookups
/// fail.
async fn lookup_srv(
    resolver: &SrvResolver,
    domain: &str,
    name: &str,
) -> Result<Vec<String>, String> {
    let (mut endpoints, mut errors) = (Vec::new(), Vec::new());
    for (is_tls, scheme) in [(true, "https"), (false, "http")] {
        let service = service_name("etcd-client", is_tls, name);
        match resolver.lookup(&service, domain).await {
            Ok(records) => endpoints.extend(records.into_iter().map(|record| {
                let host = record.host.strip_suffix('.').unwrap_or(&record.host);
                format!("{scheme}://{host}:{}", record.port)
            })),
            Err(error) => errors.push(error.to_string()),
        }
    }
    match &errors[..] {
        [secure, plain] => Err(format!("zone lookup errors: {secure} and {plain}")),
        _ => Ok(endpoints),
    }
}

/// Returns the `https` endpoints that accept a TCP connection. Their certificates are verified
/// later, when the endpoints are used.
async fn validate_endpoints(domain: &str, endpoints: Vec<String>) -> Vec<String> {
    let (mut usable, mut errors) = (Vec::new(), Vec::new());
    for endpoint in &endpoints {
        let Some(address) = endpoint.strip_prefix("https://") else {
            errors.push(format!("{endpoint:?} is insecure"));
            continue;
        };
        let timed_out = std::io::ErrorKind::TimedOut.into();
        let dialed = tokio::time::timeout(DIAL_TIMEOUT, dial(address)).await;
        match dialed.unwrap_or(Err(timed_out)) {
            Ok(_) => usable.push(endpoint.clone()),
            Err(error) => errors.push(format!("{endpoint:?} failed to dial ({error})")),
        }
    }
    let server = domain;
    if errors.is_empty() {
        info!("srv-server" = server, endpoints = ?usable, "using validated discovered SRV endpoints");
    } else {
        let error = errors.join(",");
        warn!(
            "srv-server" = server,
            endpoints = ?usable,
            error,
            "failed to validate discovered endpoints"
        );
    }
    usable
}

#[cfg(test)]
mod tests {
    use quorate_testkit::DnsServer;

    use super::*;

    fn strings(endpoints: &[&str]) -> Vec<String> {
        endpoints.iter().map(|text| (*text).to_owned()).collect()
    }

    #[tokio::test]
    async fn lookup_returns_tls_and_plaintext_records() {
        let zone = DnsServer::default()
            .service("_etcd-client-ssl._tcp.plain.test.", 0, "a.test.", 1)
            .service("_etcd-client._tcp.plain.test.", 0, "b.test.", 2)
            .service("_etcd-client-blue._tcp.plain.test.", 0, "c.test.", 3);
        let server = zone.serve("127.0.0.1:0");
        let resolver = SrvResolver::at(server);
        assert_eq!(
            lookup_srv(&resolver, "plain.test", "").await,
            Ok(strings(&["https://a.test:1", "http://b.test:2"]))
        );
        assert_eq!(
            lookup_srv(&resolver, "plain.test", "blue").await,
            Ok(strings(&["http://c.test:3"]))
        );
        let error = lookup_srv(&resolver, "nowhere.test", "").await.unwrap_err();
        let message = format!(
            "zone lookup errors: lookup _etcd-client-ssl._tcp.nowhere.test on {server}: no such host and lookup \
             _etcd-client._tcp.nowhere.test on {server}: no such host"
        );
        assert_eq!(error, message);
    }

    #[tokio::test]
    async fn insecure_and_unreachable_endpoints_are_excluded() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let reachable = listener.local_addr().unwrap();
        let unreachable = {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            listener.local_addr().unwrap()
        };
        let secure = format!("https://{reachable}");
        let endpoints = [
            &secure,
            &format!("http://{reachable}"),
            &format!("https://{unreachable}"),
        ];
        let usable = validate_endpoints("plain.test", endpoints.map(Clone::clone).to_vec()).await;
        assert_eq!(usable, [secure]);
    }
}
