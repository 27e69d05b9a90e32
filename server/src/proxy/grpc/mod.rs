//! `quorate grpc-proxy start`: a layer 7 proxy for the etcd API, with read caching and watch
//! coalescing.
//!
//! The proxy implements these services itself, and forwards most other RPCs to a member unchanged:
//!
//! - The KV service caches range responses.
//! - The Watch service lets watchers of the same key range share one watch on a member.
//! - The Lease service coalesces keep-alives for the same lease.
//! - The Lock and Election services keep their keys inside the namespace.
//!
//! This module builds the services from the flags and starts the listeners. The proxy holds no data
//! that the members do not also have.

mod cache;
mod cluster;
mod command_line;
mod concurrency;
mod http_endpoints;
mod hub;
mod kv;
mod lease;
mod logging;
mod metrics;
mod monotonic_reads;
mod multiplexer;
mod namespace;
mod pool;
mod preface;
mod router;
mod txn;
mod upstream;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use quorate_daemon::log::{self, LogLevel};
use quorate_daemon::notify;
use quorate_etcd_cli::cobra::Arguments;
use quorate_net::client::{Client, Config, Endpoint, Security};
use quorate_net::grpc::etcdserverpb::kv_server::KvServer;
use quorate_net::grpc::etcdserverpb::lease_server::LeaseServer;
use quorate_net::grpc::etcdserverpb::watch_server::WatchServer;
use quorate_net::grpc::v3electionpb::election_server::ElectionServer;
use quorate_net::grpc::v3lockpb::lock_server::LockServer;
use quorate_net::rt::ConnectionLimit;
use quorate_net::tls::{ClientTls, PeerCertificate, ServerTls, TlsInfo, TlsVersion, self_signed};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::sync::Semaphore;
use tonic::codec::CompressionEncoding::Gzip;
use tracing::{error, info, warn};

use self::cache::Cache;
use self::cluster::ProxyRegistry;
pub(super) use self::command_line::FLAGS;
use self::concurrency::ConcurrencyProxy;
use self::http_endpoints::HttpEndpoints;
use self::hub::Hub;
use self::kv::KvProxy;
use self::lease::{KeepAliveCoalescer, LeaseProxy};
use self::logging::MessageLogger;
use self::metrics::Metrics;
use self::monotonic_reads::MonotonicReads;
use self::namespace::Namespace;
use self::router::ProxyServices;
use self::upstream::Upstream;
use self::watch::WatchProxy;
use crate::proxy::{discovery, listener};

/// The timeout for connecting to a member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a client's request message. This is gRPC-Go's default.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// A timeout long enough never to expire, used when the keepalive timeout is disabled.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Runs the gRPC proxy until the process is terminated.
pub(super) fn run(values: &Arguments, arguments: &[String]) -> Result<(), String> {
    command_line::check(values)?;
    let level = if values.is_set("debug") {
        LogLevel::Debug
    } else {
        LogLevel::Info
    };
    log::to_stderr(level, arguments)?;
    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    runtime.block_on(serve(values, arguments))
}

pub(super) async fn serve(values: &Arguments, arguments: &[String]) -> Result<(), String> {
    let listen = values.text("listen-addr");
    let failed = |address: &str, error: std::io::Error| format!("listen tcp {address}: {error}");
    let tls = server_tls(values)?;
    let listener = listener::bind(listen)
        .await
        .map_err(|error| failed(listen, error))?;
    info!(address = listen, "listening for gRPC proxy client requests");
    let endpoints = discovery::endpoints(values).await?;
    let services = Arc::new(build_services(values, &endpoints, arguments)?);
    if let Some(monotonic) = &services.monotonic {
        monotonic.initialize().await;
    }
    let interval = values.duration("endpoints-auto-sync-interval");
    if !interval.is_zero() {
        tokio::spawn(services.upstream.clone().auto_sync(interval));
    }
    // Reserve descriptors for the metrics listener, so that clients cannot lock out health probes.
    let descriptors = listener::client_descriptors();
    let metrics_max = descriptors / 32;
    let metrics = values.text("metrics-addr");
    if !metrics.is_empty() {
        let address = metrics.split_once("://").map_or(metrics, |(_, rest)| rest);
        let listener = listener::bind(address)
            .await
            .map_err(|error| failed(address, error))?;
        let is_plain = metrics.starts_with("http://");
        if metrics.starts_with("https://") && tls.is_none() {
            return Err(format!(
                "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
            ));
        }
        let tls = tls.clone().filter(|_| !is_plain);
        info!("gRPC proxy server metrics URL serving");
        let limit = ConnectionLimit::new("metrics", metrics_max);
        let services = Arc::clone(&services);
        tokio::spawn(router::serve(services, listener, limit, tls, false));
    }
    if !services.members.prefix.is_empty() {
        let ttl = values.int("resolver-ttl");
        tokio::spawn(services.members.clone().register(ttl));
    }
    info!(address = listen, "started gRPC proxy");
    notify::ready();
    let limit = ConnectionLimit::new("client", descriptors - metrics_max);
    router::serve(services, listener, limit, tls, true).await;
    Ok(())
}

/// Returns the byte limit in the flag `name`, or `default` if the flag is zero or negative.
fn bytes_max(values: &Arguments, name: &str, default: usize) -> usize {
    let bytes = usize::try_from(values.int(name)).unwrap_or(0);
    if bytes == 0 { default } else { bytes }
}

/// Builds the proxy's gRPC services and HTTP endpoints, and the upstream client that they share.
fn build_services(
    values: &Arguments,
    endpoints: &[String],
    arguments: &[String],
) -> Result<ProxyServices, String> {
    let info = client_tls(values);
    let defaults = Config::default();
    let send_bytes_max = bytes_max(values, "max-send-bytes", defaults.request_bytes_max);
    let receive_bytes_max = bytes_max(values, "max-recv-bytes", defaults.response_bytes_max);
    let parsed: Result<Vec<Endpoint>, _> =
        endpoints.iter().map(|endpoint| endpoint.parse()).collect();
    let mut config = Config {
        endpoints: parsed.map_err(|error| error.to_string())?,
        dial_timeout: DIAL_TIMEOUT,
        request_bytes_max: send_bytes_max,
        response_bytes_max: receive_bytes_max,
        ..defaults
    };
    let interval = values.duration("dial-keepalive-time");
    if !interval.is_zero() {
        config.keep_alive = Some((interval, values.duration("dial-keepalive-timeout")));
    }
    let mut metrics_tls = None;
    if let Some(info) = &info {
        check_no_common_name(&info.cert_file)?;
        config.security = Security::tls(info).map_err(|error| error.to_string())?;
        let tls = ClientTls::new(info).map_err(|error| error.to_string())?;
        metrics_tls = Some(tls.with_alpn_protocols(&["http/1.1"]));
        info!("tls-info" = %info, "gRPC proxy client TLS");
    }
    let client = |config: &Config| Client::new(config.clone()).map_err(|error| error.to_string());
    let upstream = Upstream::new(client(&config)?, send_bytes_max, receive_bytes_max);
    let (cache, metrics) = (Arc::new(Cache::default()), Arc::new(Metrics::default()));
    let namespace = Namespace::new(values.text("namespace"));
    let is_ordered = values.is_set("experimental-serializable-ordering");
    let monotonic = is_ordered.then(|| Arc::new(MonotonicReads::new(upstream.clone())));
    let hub = Hub::new(upstream.clone(), Arc::clone(&metrics));
    let kv = KvProxy {
        upstream: upstream.clone(),
        namespace: namespace.clone(),
        cache: Arc::clone(&cache),
        metrics: Arc::clone(&metrics),
        monotonic: monotonic.clone(),
    };
    let watch = WatchProxy {
        hub: hub.clone(),
        namespace: namespace.clone(),
    };
    let concurrency = ConcurrencyProxy {
        upstream: upstream.clone(),
        namespace: namespace.clone(),
        cache: Arc::clone(&cache),
    };
    let lease = LeaseProxy {
        upstream: upstream.clone(),
        namespace,
        cache: Arc::clone(&cache),
        renewals: KeepAliveCoalescer::new(upstream.clone()),
    };
    Ok(ProxyServices {
        txn: Arc::new(kv.clone()),
        kv: KvServer::new(kv)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .accept_compressed(Gzip)
            .send_compressed(Gzip),
        watch: WatchServer::new(watch)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .accept_compressed(Gzip)
            .send_compressed(Gzip),
        lease: LeaseServer::new(lease)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .accept_compressed(Gzip)
            .send_compressed(Gzip),
        lock: LockServer::new(concurrency.clone())
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .accept_compressed(Gzip)
            .send_compressed(Gzip),
        election: ElectionServer::new(concurrency)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .accept_compressed(Gzip)
            .send_compressed(Gzip),
        members: ProxyRegistry {
            own_address: values.text("advertise-client-url").to_owned(),
            // As in etcd's proxy, the keys under which proxies register themselves also get the
            // `--namespace` prefix.
            prefix: match values.text("resolver-prefix") {
                "" => String::new(),
                prefix => format!("{}{prefix}", values.text("namespace")),
            },
            name: host_name(),
            client: Arc::new(client(&config)?),
        },
        upstream: upstream.clone(),
        monotonic,
        logging: values
            .is_set("experimental-enable-grpc-logging")
            .then(MessageLogger::new),
        http: HttpEndpoints {
            upstream,
            hub,
            cache,
            metrics,
            pprof_arguments: values.is_set("enable-pprof").then(|| arguments.to_vec()),
            tls: metrics_tls,
            next_member: AtomicUsize::new(0),
            fetches: Semaphore::new(http_endpoints::FETCHES_MAX),
        },
        streams_max: u32::try_from(values.uint("max-concurrent-streams"))
            .ok()
            .and_then(quorate_net::http2::streams_max),
        keepalive_interval: Some(values.duration("grpc-keepalive-interval"))
            .filter(|interval| !interval.is_zero()),
        keepalive_timeout: match values.duration("grpc-keepalive-timeout") {
            Duration::ZERO => FOREVER,
            timeout => timeout,
        },
    })
}

/// Fails if the proxy's client certificate has a common name. Members treat a common name as a user
/// name, so every client of the proxy would be authenticated as that user.
fn check_no_common_name(cert_file: &str) -> Result<(), String> {
    if cert_file.is_empty() {
        return Ok(());
    }
    let certificates = CertificateDer::pem_file_iter(cert_file)
        .map_err(|error| format!("open {cert_file}: {error}"))?;
    // Only the first certificate is the proxy's own. The rest are its chain.
    if let Some(certificate) = certificates.flatten().next() {
        let name = PeerCertificate::parse(&certificate).map(|parsed| parsed.common_name);
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            return Err(format!(
                "cert has non empty Common Name ({name}): {cert_file}"
            ));
        }
    }
    Ok(())
}

/// Returns the TLS settings for connections to members, or `None` for plaintext if no TLS flag is
/// set.
fn client_tls(values: &Arguments) -> Option<TlsInfo> {
    let info = TlsInfo {
        trusted_ca_file: values.text("cacert").to_owned(),
        cert_file: values.text("cert").to_owned(),
        key_file: values.text("key").to_owned(),
        insecure_skip_verify: values.is_set("insecure-skip-tls-verify"),
        ..TlsInfo::default()
    };
    if info.insecure_skip_verify {
        warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS \
             certificates. This option should be enabled only for testing purposes."
        );
    }
    let is_configured =
        !info.is_empty() || !info.trusted_ca_file.is_empty() || info.insecure_skip_verify;
    is_configured.then_some(info)
}

/// Returns the TLS configuration for the proxy's listener, or `None` for plaintext if no TLS flag
/// is set.
fn server_tls(values: &Arguments) -> Result<Option<ServerTls>, String> {
    let mut info = TlsInfo {
        trusted_ca_file: values.text("trusted-ca-file").to_owned(),
        cert_file: values.text("cert-file").to_owned(),
        key_file: values.text("key-file").to_owned(),
        ..TlsInfo::default()
    };
    // etcd's proxy starts with this combination, so this one must too.
    if info.trusted_ca_file.is_empty() && !values.text("client-crl-file").is_empty() {
        error!("--client-crl-file is not enforced; set --trusted-ca-file to require certificates");
    }
    if info.is_empty() && info.trusted_ca_file.is_empty() {
        if !values.is_set("auto-tls") {
            return Ok(None);
        }
        let directory = PathBuf::from(values.text("data-dir")).join("fixtures/proxy");
        let listen = values.text("listen-addr");
        let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
        let years = values.uint("self-signed-cert-validity");
        let generated = self_signed::certificate(&directory, &[host.to_owned()], years);
        info = generated.map_err(|error| error.to_string())?;
    }
    info.crl_file = values.text("client-crl-file").to_owned();
    info.cipher_suites = values.list("listen-cipher-suites");
    let version = |name| TlsVersion::parse(values.text(name)).map_err(|error| error.to_string());
    info.min_version = version("tls-min-version")?;
    info.max_version = version("tls-max-version")?;
    info!("tls-info" = %info, "gRPC proxy server TLS");
    let tls = ServerTls::new(&info).map_err(|error| error.to_string())?;
    Ok(Some(tls))
}

/// Returns this machine's host name, or `localhost` if it cannot be read.
fn host_name() -> String {
    let read = std::fs::read_to_string("/proc/sys/kernel/hostname");
    read.map_or_else(|_| "localhost".to_owned(), |name| name.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_certificate_with_a_common_name_is_rejected() {
        let directory = tempfile::TempDir::new().unwrap();
        let write = |name: Option<&str>| {
            let mut parameters = rcgen::CertificateParams::default();
            parameters.distinguished_name = rcgen::DistinguishedName::new();
            if let Some(name) = name {
                let subject = &mut parameters.distinguished_name;
                subject.push(rcgen::DnType::CommonName, name);
            }
            let key = rcgen::KeyPair::generate().unwrap();
            let certificate = parameters.self_signed(&key).unwrap();
            let path = directory.path().join("cert.pem");
            std::fs::write(&path, certificate.pem()).unwrap();
            path.to_str().unwrap().to_owned()
        };
        assert_eq!(check_no_common_name(&write(None)), Ok(()));
        let error = check_no_common_name(&write(Some("alice"))).unwrap_err();
        assert!(error.starts_with("cert has non empty Common Name (alice): "));
    }
}
