//! Builds the TLS configuration of the client and metrics listeners.
//!
//! Certificate verification is implemented in the `net` crate.

use quorate_net::tls::{ServerTls, TlsError, TlsInfo};
use tracing::warn;

use super::certificates;
use crate::config::{Config, Url};
use crate::io::Traffic;
use crate::io::handshakes::ListenerTls;

/// The TLS configuration of the client and metrics listeners.
#[derive(Debug)]
pub(crate) struct ClientTls {
    clients: ServerTls,
    /// The TLS configuration of the metrics listeners. It is the same as `clients`, except that it
    /// also checks a client's certificate against the client's address, as etcd does.
    metrics: ServerTls,
    common_name_is_user: bool,
}

impl ClientTls {
    /// Returns the TLS settings for one listener. `is_mixed` means that the listener accepts
    /// plaintext as well as TLS.
    pub(crate) fn listener_tls(&self, traffic: Traffic, is_mixed: bool) -> ListenerTls {
        let tls = match traffic {
            Traffic::Metrics => &self.metrics,
            Traffic::GrpcAndHttp | Traffic::Grpc | Traffic::Http => &self.clients,
        };
        ListenerTls {
            tls: tls.clone(),
            is_mixed,
            names_users: self.common_name_is_user,
        }
    }
}

/// Loads the certificate files. Returns `None` if no client or metrics URL uses TLS.
pub(crate) fn open(config: &Config) -> Result<Option<ClientTls>, TlsError> {
    let clients = config.listen_client_urls.iter();
    let clients = clients.chain(&config.listen_client_http_urls);
    let (security, directory) = (&config.client_security, &config.data_dir);
    let settings = certificates::settings("client", security, directory, clients.clone())?;
    clients
        .clone()
        .filter(|url| !url.scheme.is_tls())
        .for_each(|url| warn_about_plaintext(url, &settings));
    let mut all = clients.chain(&config.listen_metrics_urls);
    if !all.any(|url| url.scheme.is_tls()) {
        return Ok(None);
    }
    let tls = ServerTls::new(&settings)?;
    Ok(Some(ClientTls {
        metrics: tls.clone().with_client_address_check(&settings),
        clients: tls,
        common_name_is_user: settings.client_cert_auth,
    }))
}

fn warn_about_plaintext(url: &Url, settings: &TlsInfo) {
    if !settings.is_empty() {
        warn!(
            "client-url" = %url,
            "scheme is http or unix while key and cert files are present; ignoring key and cert files"
        );
    }
    if settings.client_cert_auth {
        warn!(
            "client-url" = %url,
            "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL"
        );
    }
}
