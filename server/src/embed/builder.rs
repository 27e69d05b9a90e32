//! The configuration of an embedded member.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::PathBuf;

use super::{Error, ErrorKind, Member};
use crate::config::{self, Config, NotRunnable};
use crate::lifecycle::start_error::StartError;

/// The URL that a member without a listener advertises. The member list requires a URL, and port 0
/// can never lead to another server.
const NO_LISTENER: &str = "http://127.0.0.1:0";

/// Each listen flag, with the flag that advertises it.
const CLIENT_FLAGS: [&str; 2] = ["listen-client-urls", "advertise-client-urls"];
const PEER_FLAGS: [&str; 2] = ["listen-peer-urls", "initial-advertise-peer-urls"];

/// Configures and starts a [`Member`].
///
/// The default is a single-member cluster that opens no port. All other defaults are those of the
/// `quorate` binary. `ETCD_*` and `QUORATE_*` environment variables are ignored.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    data_dir: PathBuf,
    flags: BTreeMap<String, String>,
    root_password: Option<String>,
}

impl Builder {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        let builder = Self {
            data_dir,
            flags: BTreeMap::new(),
            root_password: None,
        };
        builder.name("embedded")
    }

    /// Sets the member's name, which must be unique in its cluster. The default is `embedded`.
    pub fn name(self, name: impl Display) -> Self {
        self.flag("name", name)
    }

    /// Listens for clients in other processes on `url`, and advertises it. With port 0, the member
    /// uses a free port, which [`Member::client_urls`] returns.
    pub fn client_url(self, url: impl Display) -> Self {
        self.flag(CLIENT_FLAGS[0], &url).flag(CLIENT_FLAGS[1], url)
    }

    /// Listens for other members on `url`, and advertises it. The cluster stores this URL at the
    /// first start, so set it then if the cluster may grow. Such a cluster needs a fixed port,
    /// because port 0 is stored unchanged.
    pub fn peer_url(self, url: impl Display) -> Self {
        self.flag(PEER_FLAGS[0], &url).flag(PEER_FLAGS[1], url)
    }

    /// Sets the name and peer URL of every initial member, including this one.
    pub fn initial_cluster(
        self,
        members: impl IntoIterator<Item = (impl Display, impl Display)>,
    ) -> Self {
        let entry = |(name, url)| format!("{name}={url}");
        let entries: Vec<_> = members.into_iter().map(entry).collect();
        self.flag("initial-cluster", entries.join(","))
    }

    /// Lets a member whose data is damaged or missing replace it with a copy from its peers. The
    /// member restarts inside the process, and its handle and clients stay valid.
    pub fn auto_rejoin(self, enabled: bool) -> Self {
        self.flag("auto-rejoin", enabled)
    }

    /// Enables authentication with this password for `root`, before any client is served. Has no
    /// effect if authentication is already enabled.
    pub fn root_password(mut self, password: impl Into<String>) -> Self {
        self.root_password = Some(password.into());
        self
    }

    /// Sets a flag of the `quorate` binary, as in `flag("quota-backend-bytes", 1 << 30)`. A later
    /// call replaces an earlier value. The host's `tracing` subscriber controls logging, whatever
    /// the `log-*` flags say.
    pub fn flag(mut self, name: &str, value: impl Display) -> Self {
        let name = name.trim_start_matches('-').to_owned();
        self.flags.insert(name, value.to_string());
        self
    }

    /// Validates the configuration, and starts the member in the background.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Config`] for an invalid setting. [`Member::ready`] reports the errors
    /// that depend on ports, files or peers.
    pub fn start(self) -> Result<Member, Error> {
        let validated = self.validate();
        let (config, arguments) = validated.map_err(|it| Error::new(ErrorKind::Config, it))?;
        Member::spawn(config, arguments)
            .map_err(|error| Error::new(ErrorKind::Other, StartError::System(error)))
    }

    /// Returns the configuration, and the equivalent command line.
    fn validate(mut self) -> Result<(Config, Vec<String>), String> {
        if self.flags.contains_key("config-file") {
            return Err("config-file would replace all other settings; use flags instead".into());
        }
        if self.flags.contains_key("initial-root-password") {
            return Err("flags are logged; set initial-root-password with `root_password`".into());
        }
        if self.root_password.as_deref() == Some("") {
            return Err("the root password must not be empty".into());
        }
        let Some(data_dir) = self.data_dir.to_str().filter(|it| !it.is_empty()) else {
            let path = &self.data_dir;
            return Err(format!("data directory {path:?} is empty or not UTF-8"));
        };
        let mut arguments = vec![format!("--data-dir={data_dir}")];
        let [has_clients, has_peers] = [CLIENT_FLAGS, PEER_FLAGS].map(|[listen, advertise]| {
            let listens = self.flags.contains_key(listen);
            if !listens {
                let advertised = self.flags.entry(advertise.to_owned());
                advertised.or_insert_with(|| NO_LISTENER.to_owned());
            }
            listens
        });
        arguments.extend(self.flags.iter().map(|(name, it)| format!("--{name}={it}")));
        // The arguments are logged, so the password goes in a variable.
        let variable = |password| ("QUORATE_INITIAL_ROOT_PASSWORD".to_owned(), password);
        let environment = self.root_password.map(variable);
        let mut config = config::load(&arguments, environment.as_slice()).map_err(describe)?;
        if !has_clients {
            config.listen_client_urls.clear();
        }
        if !has_peers {
            config.listen_peer_urls.clear();
            let is_alone = config.initial_cluster == config.initial_cluster_entry();
            if !is_alone || config.discovery.is_some() || config.by_dns.is_some() {
                return Err("a member with peers needs a peer URL; call `peer_url`".into());
            }
        }
        Ok((config, arguments))
    }
}

/// Omits the values, which can be secrets.
impl fmt::Debug for Builder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Builder")
            .field("data_dir", &self.data_dir)
            .field("flags", &self.flags.keys())
            .finish_non_exhaustive()
    }
}

fn describe(reason: NotRunnable) -> String {
    match reason {
        NotRunnable::Print(_) => "help and version are not settings of a member".to_owned(),
        // The usage text follows the first line.
        NotRunnable::Misused(text) => text.lines().next().unwrap_or_default().to_owned(),
        NotRunnable::Refused(rejection) => rejection.error.0,
    }
}
