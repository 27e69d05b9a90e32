//! Defines and validates the flags of `quorate grpc-proxy start`.

use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};

use crate::proxy::discovery;

pub(crate) const FLAGS: &[Flag] = &[
    Flag::new(
        "advertise-client-url",
        Kind::Text,
        "127.0.0.1:23790",
        "advertise address to register (must be reachable by client)",
    ),
    Flag::switch("auto-tls", "proxy TLS using generated certificates"),
    Flag::text(
        "cacert",
        "verify certificates of TLS-enabled secure etcd servers using this CA bundle",
    ),
    Flag::text(
        "cert",
        "identify secure connections with etcd servers using this TLS certificate file",
    ),
    Flag::text(
        "cert-file",
        "identify secure connections to the proxy using this TLS certificate file",
    ),
    Flag::text(
        "client-crl-file",
        "proxy client certificate revocation list file.",
    ),
    Flag::new(
        "data-dir",
        Kind::Text,
        "default.proxy",
        "Data directory for persistent data",
    ),
    Flag::switch("debug", "Enable debug-level logging for grpc-proxy."),
    Flag::new(
        "dial-keepalive-time",
        Kind::Duration,
        "0s",
        "keepalive time for client(grpc-proxy) connections (default 0, disable).",
    ),
    Flag::new(
        "dial-keepalive-timeout",
        Kind::Duration,
        "20s",
        "keepalive timeout for client(grpc-proxy) connections (default 20s).",
    ),
    Flag::text(
        "discovery-srv",
        "domain name to query for SRV records describing cluster endpoints",
    ),
    discovery::SERVICE_NAME,
    Flag::switch(
        "enable-pprof",
        "Enable runtime profiling data via HTTP server. Address is at client URL + \"/debug/pprof/\"",
    ),
    discovery::ENDPOINTS,
    Flag::new(
        "endpoints-auto-sync-interval",
        Kind::Duration,
        "0s",
        "etcd endpoints auto sync interval (disabled by default)",
    ),
    Flag::switch(
        "experimental-enable-grpc-logging",
        "logging all grpc requests and responses",
    ),
    Flag::text(
        "experimental-leasing-prefix",
        "leasing metadata prefix for disconnected linearized reads.",
    ),
    Flag::switch(
        "experimental-serializable-ordering",
        "Ensure serializable reads have monotonically increasing store revisions across endpoints.",
    ),
    Flag::new(
        "grpc-keepalive-interval",
        Kind::Duration,
        "2h0m0s",
        "Frequency duration of server-to-client ping to check if a connection is alive (0 to disable).",
    ),
    Flag::new(
        "grpc-keepalive-min-time",
        Kind::Duration,
        "5s",
        "Minimum interval duration that a client should wait before pinging proxy.",
    ),
    Flag::new(
        "grpc-keepalive-timeout",
        Kind::Duration,
        "20s",
        "Additional duration of wait before closing a non-responsive connection (0 to disable).",
    ),
    discovery::INSECURE,
    Flag::switch(
        "insecure-skip-tls-verify",
        "skip authentication of etcd server TLS certificates (CAUTION: this option should be enabled only for testing \
         purposes)",
    ),
    Flag::text(
        "key",
        "identify secure connections with etcd servers using this TLS key file",
    ),
    Flag::text(
        "key-file",
        "identify secure connections to the proxy using this TLS key file",
    ),
    Flag::new(
        "listen-addr",
        Kind::Text,
        "127.0.0.1:23790",
        "listen address",
    ),
    Flag::new(
        "listen-cipher-suites",
        Kind::List,
        "",
        "Comma-separated list of supported TLS cipher suites between client/proxy (empty will be auto-populated by Go).",
    ),
    Flag::new(
        "max-concurrent-streams",
        Kind::Uint32,
        "4294967295",
        "Maximum concurrent streams that each client can open at a time.",
    ),
    Flag::new(
        "max-recv-bytes",
        Kind::Int,
        "2147483647",
        "message receive limits in bytes (default value is math.MaxInt32)",
    ),
    Flag::new(
        "max-send-bytes",
        Kind::Int,
        "1572864",
        "message send limits in bytes (default value is 1.5 MiB)",
    ),
    Flag::text(
        "metrics-addr",
        "listen for endpoint /metrics requests on an additional interface",
    ),
    Flag::text(
        "namespace",
        "string to prefix to all keys for namespacing requests",
    ),
    Flag::switch(
        "permit-without-stream",
        "Enable client(grpc-proxy) to send keepalive pings even with no active RPCs.",
    ),
    Flag::text(
        "resolver-prefix",
        "prefix to use for registering proxy (must be shared with other grpc-proxy members)",
    ),
    Flag::new(
        "resolver-ttl",
        Kind::Int,
        "0",
        "specify TTL, in seconds, when registering proxy endpoints",
    ),
    Flag::new(
        "self-signed-cert-validity",
        Kind::Uint,
        "1",
        "The validity period of the proxy certificates, unit is year",
    ),
    Flag::text(
        "tls-max-version",
        "Maximum TLS version supported by grpc proxy. Possible values: TLS1.2, TLS1.3 (empty defers to Go).",
    ),
    Flag::new(
        "tls-min-version",
        Kind::Text,
        "TLS1.2",
        "Minimum TLS version supported by grpc proxy. Possible values: TLS1.2, TLS1.3.",
    ),
    Flag::text(
        "trusted-ca-file",
        "verify certificates of TLS-enabled secure proxy using this CA bundle",
    ),
];

/// Rejects unsupported flags, and the flag combinations that etcd rejects.
pub(super) fn check(values: &Arguments) -> Result<(), String> {
    if !values.text("experimental-leasing-prefix").is_empty() {
        return Err("--experimental-leasing-prefix is not supported yet".to_owned());
    }
    let (prefix, ttl) = (values.text("resolver-prefix"), values.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return Err(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && values.text("advertise-client-url").is_empty() {
        return Err("invalid advertise-client-url \"\"".to_owned());
    }
    if values.is_set("auto-tls") && values.uint("self-signed-cert-validity") == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_etcd_cli::cobra::{self, Parsed};

    use super::*;

    fn validation_error(line: &str) -> Option<String> {
        let words = line.split_whitespace().map(Into::into).collect();
        match cobra::parse(cobra::command_with_flags("start", "", FLAGS), words) {
            Parsed::Run { matches, .. } => check(&Arguments::new(matches)).err(),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn invalid_flag_combinations_are_rejected_with_etcd_messages() {
        assert_eq!(validation_error(""), None);
        assert_eq!(
            validation_error("--resolver-prefix p --resolver-ttl 60"),
            None
        );
        assert_eq!(validation_error("--experimental-enable-grpc-logging"), None);
        for (line, expected) in [
            ("--resolver-prefix p", "invalid resolver-ttl 0"),
            ("--resolver-ttl 1", "invalid resolver-prefix \"\""),
            (
                "--resolver-prefix p --resolver-ttl 1 --advertise-client-url=",
                "invalid advertise-client-url \"\"",
            ),
            (
                "--auto-tls --self-signed-cert-validity 0",
                "selfSignedCertValidity is invalid,it should be greater than 0",
            ),
            (
                "--experimental-leasing-prefix p",
                "--experimental-leasing-prefix is not supported yet",
            ),
        ] {
            assert_eq!(validation_error(line).as_deref(), Some(expected), "{line}");
        }
    }
}
