//! Builds the timeouts and TLS configuration of peer connections.
//!
//! Certificate verification is implemented in the `net` crate.

use std::net::IpAddr;

use quorate_core::decisions::timeouts;
use quorate_net::peer::{PeerTls, TransportConfig};
use quorate_net::tls::TlsError;
use tracing::{info, warn};

use super::certificates;
use super::descriptors::Budget;
use super::start_error::StartError;
use crate::config::{Config, texts};

/// Returns the settings of peer connections: timeouts, local address and TLS.
pub(crate) fn transport_config(config: &Config) -> Result<TransportConfig, StartError> {
    Ok(TransportConfig {
        dial_timeout: timeouts::peer_dial(config.election_timeout()),
        read_timeout: config.raft_read_timeout,
        write_timeout: config.raft_write_timeout,
        local_address: local_address(config),
        tls: Some(tls(config).map_err(StartError::PeerSecurity)?),
        renewal_descriptors: Budget::of_process().renewals,
    })
}

/// Returns the source address for outgoing peer connections, if the `SetMemberLocalAddr` feature
/// gate is enabled.
fn local_address(config: &Config) -> Option<IpAddr> {
    if !config.gates.enabled("SetMemberLocalAddr") {
        return None;
    }
    let urls = texts(&config.initial_advertise_peer_urls);
    let address = config.member_local_address();
    match address {
        Some(address) => info!("LocalAddr" = %address, "setting member local address"),
        None => warn!(
            "advertise-peer-urls" = ?urls,
            "unable to set a member local address due to lack of suitable local addresses"
        ),
    }
    address
}

fn tls(config: &Config) -> Result<PeerTls, TlsError> {
    let (security, directory) = (&config.peer_security, &config.data_dir);
    let settings =
        certificates::settings("peer", security, directory, config.listen_peer_urls.iter())?;
    for url in config
        .listen_peer_urls
        .iter()
        .filter(|url| !url.scheme.is_tls())
    {
        if !settings.is_empty() {
            warn!(
                "peer-url" = %url,
                "scheme is HTTP while key and cert files are present; ignoring key and cert files"
            );
        }
        if settings.client_cert_auth {
            warn!(
                "peer-url" = %url,
                "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
    let tls = PeerTls::new(settings)?;
    let secure = config
        .listen_peer_urls
        .iter()
        .find(|url| url.scheme.is_tls());
    if let Some(url) = secure
        && !tls.can_listen()
    {
        return Err(TlsError::Settings(format!(
            "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
            url.address()
        )));
    }
    Ok(tls)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_long_election_timeout_does_not_delay_replacing_a_silent_stream() {
        let config = crate::config::testing::config("--election-timeout=5000");
        let read_timeout = transport_config(&config).unwrap().read_timeout;
        assert_eq!(read_timeout, Duration::from_secs(5));
    }
}
