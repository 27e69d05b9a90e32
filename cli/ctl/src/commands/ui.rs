//! The `ui` command, which serves the web console for browsing keys and managing the cluster.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use quorate_net::tls::{ServerTls, TlsInfo};
use tokio::net::TcpListener;

use super::lease_session::ShutdownSignal;
use crate::console::{About, Console, ListenOptions};
use crate::failure::Failure;
use crate::globals::Context;

/// Flags of `ui`.
#[derive(Debug, Args)]
pub(crate) struct Ui {
    /// IP address and port to listen on; port 0 picks a free port
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: String,
    /// TLS certificate file for the console; required unless --listen is a loopback address
    #[arg(long, default_value = "")]
    listen_cert: String,
    /// TLS key file for --listen-cert
    #[arg(long, default_value = "")]
    listen_key: String,
    /// Host names that browsers may use to reach the console, in addition to its IP address
    #[arg(long, value_delimiter = ',')]
    listen_name: Vec<String>,
    /// Reject all changes to keys, leases and the cluster
    #[arg(long)]
    read_only: bool,
    /// Separator that splits keys into folders
    #[arg(long, default_value = "/")]
    separator: String,
}

impl Ui {
    /// Prints the console's URL and serves it until SIGINT or SIGTERM.
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.separator.is_empty() {
            return Err(Failure::arguments("--separator must not be empty"));
        }
        let address: SocketAddr = self.listen.parse().map_err(|_| {
            Failure::arguments(format!(
                "--listen must be an IP address and a port, such as 127.0.0.1:8080, not {:?}",
                self.listen
            ))
        })?;
        let tls = self.tls(address.ip())?;
        let mut shutdown = ShutdownSignal::new()?;
        let (client, certificates) = context.open_without_quorum().await?;
        let about = About {
            version: env!("CARGO_PKG_VERSION"),
            endpoints: client.endpoints().iter().map(ToString::to_string).collect(),
            user: context.user_name(),
            is_read_only: self.read_only,
            separator: self.separator,
        };
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| Failure::general(format!("cannot listen on {address}: {error}")))?;
        let address = listener.local_addr()?;
        let options = ListenOptions {
            tls,
            is_loopback: address.ip().is_loopback(),
            names: self.listen_name,
        };
        let console = Console::new(client, certificates, about, &options);
        let scheme = if options.tls.is_some() {
            "https"
        } else {
            "http"
        };
        let url = format!("{scheme}://{address}/{}/", console.token());
        crate::output::write(format!("{url}\n"))?;
        crate::failure::print_stderr(
            "Open this URL in a browser. Anyone who has the URL can use the console. Press Ctrl-C \
             to stop.",
        );
        tokio::select! {
            () = console.serve(listener, options.tls) => {}
            () = shutdown.recv() => {}
        }
        Ok(())
    }

    /// Loads the listener's TLS configuration. TLS is required unless `address` is a loopback
    /// address.
    fn tls(&self, address: IpAddr) -> Result<Option<ServerTls>, Failure> {
        if self.listen_cert.is_empty() && self.listen_key.is_empty() {
            if address.is_loopback() {
                return Ok(None);
            }
            let message =
                "listening on a non-loopback address requires --listen-cert and --listen-key";
            return Err(Failure::arguments(message));
        }
        let info = TlsInfo {
            cert_file: self.listen_cert.clone(),
            key_file: self.listen_key.clone(),
            ..TlsInfo::default()
        };
        let tls = ServerTls::new(&info).map_err(Failure::arguments)?;
        Ok(Some(tls.with_alpn_protocols(&["http/1.1"])))
    }
}
