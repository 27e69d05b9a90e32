//! Derives and validates the initial cluster membership from the flags, for a member that has no
//! data yet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::state::member::{cluster_id, member_id};

use super::url::{has_duplicate_url, parse_cluster, sort, texts};
use super::{Config, ConfigError, Notice, Scheme, Url};

/// The default values of `--initial-advertise-peer-urls`, `--advertise-client-urls` and
/// `--initial-cluster`. If one of these flags still has its default value, `advertise_default_host`
/// can replace the value with one that uses the member's address or name.
const PEER_URL_DEFAULT: &str = "http://localhost:2380";
const CLIENT_URL_DEFAULT: &str = "http://localhost:2379";
const CLUSTER_DEFAULT: &str = "default=http://localhost:2380";

/// Returns the IP address that this host uses for its default route, if it has one. The address is
/// found by connecting a UDP socket, which sends no packets.
pub fn default_host() -> Option<String> {
    [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")]
        .iter()
        .find_map(|(local, remote)| {
            let socket = UdpSocket::bind(local).ok()?;
            socket.connect(remote).ok()?;
            Some(socket.local_addr().ok()?.ip().to_string())
        })
}

impl Config {
    /// Returns the source address for outgoing peer connections: the first IP address in the
    /// advertised peer URLs that is neither loopback nor unspecified. Returns `None` unless the
    /// feature gate `SetMemberLocalAddr` is enabled.
    pub(crate) fn member_local_address(&self) -> Option<IpAddr> {
        let urls = self.initial_advertise_peer_urls.iter();
        let mut addresses = urls.filter_map(Url::ip);
        let is_routable = |address: &IpAddr| !address.is_loopback() && !address.is_unspecified();
        addresses
            .find(is_routable)
            .filter(|_| self.gates.enabled("SetMemberLocalAddr"))
    }

    /// Adapts default flag values to this member. If the member listens on `0.0.0.0`, the default
    /// advertise URLs get the host's address instead of `localhost`. If `--name` is set, the
    /// default `--initial-cluster` is replaced by a list that contains only this member.
    pub(super) fn advertise_default_host(&mut self, default_host: impl FnOnce() -> Option<String>) {
        let wildcard_port = |listen: &[Url]| {
            listen
                .first()
                .filter(|url| url.host == "0.0.0.0")
                .map(|url| url.port)
        };
        let is_default =
            |urls: &[Url], default: &str| urls.len() == 1 && urls[0].to_string() == default;
        let peer_port = wildcard_port(&self.listen_peer_urls)
            .filter(|_| is_default(&self.initial_advertise_peer_urls, PEER_URL_DEFAULT));
        let client_port = wildcard_port(&self.listen_client_urls)
            .filter(|_| is_default(&self.advertise_client_urls, CLIENT_URL_DEFAULT));
        if (peer_port.is_some() || client_port.is_some())
            && let Some(host) = default_host()
        {
            if let Some(port) = peer_port {
                self.initial_advertise_peer_urls[0] = Url::at(Scheme::Http, &host, port);
            }
            if let Some(port) = client_port {
                self.advertise_client_urls[0] = Url::at(Scheme::Http, &host, port);
            }
            self.notices
                .push(Notice::info("detected default host for advertise").with("host", host));
        }
        if self.name != "default" && self.initial_cluster == CLUSTER_DEFAULT {
            self.initial_cluster = self.initial_cluster_entry();
        }
    }

    /// Formats this member's name and peer URLs as in `--initial-cluster`.
    pub(crate) fn initial_cluster_entry(&self) -> String {
        let name = if self.name.is_empty() {
            "default"
        } else {
            &self.name
        };
        let entries = self
            .initial_advertise_peer_urls
            .iter()
            .map(|url| format!("{name}={url}"));
        entries.collect::<Vec<_>>().join(",")
    }

    /// Parses `--initial-cluster` into a map from each member's name to its sorted peer URLs. The
    /// flag matters only when this member starts without data.
    ///
    /// # Errors
    /// Returns etcd's error message if `--initial-cluster` cannot be parsed.
    pub(crate) fn initial_peer_urls(&self) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
        parse_cluster(&self.initial_cluster)
            .map_err(|reason| ConfigError(format!("error setting up initial cluster: {reason}")))
    }

    /// Returns the initial members and this member's IDs, after validating the flags with
    /// [`Config::check_bootstrap`]. May block on DNS lookups.
    ///
    /// # Errors
    /// Returns etcd's error message if the validation fails.
    pub fn initial_members(&self) -> Result<(Vec<MemberRecord>, Metadata), ConfigError> {
        let cluster = self.check_bootstrap(resolve)?;
        let members: Vec<_> = cluster
            .into_iter()
            .map(|(name, urls)| {
                let peer_urls = texts(&urls);
                MemberRecord {
                    id: member_id(&peer_urls, &self.initial_cluster_token, None),
                    peer_urls,
                    name,
                    client_urls: Vec::new(),
                    is_learner: false,
                }
            })
            .collect();
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let local = members.iter().find(|member| member.name == self.name);
        let metadata = Metadata {
            member: local
                .expect("`check_bootstrap` ensures that this member is listed")
                .id,
            cluster: cluster_id(&ids),
        };
        Ok((members, metadata))
    }

    /// Validates the flags of a member that has no data and is starting a new cluster. Returns the
    /// peer URLs of each initial member, by name.
    ///
    /// `resolve` looks up a URL's addresses. To use the system resolver, which may block, pass the
    /// free function [`resolve`].
    ///
    /// # Errors
    /// Returns etcd's error message if the flags are invalid.
    pub fn check_bootstrap(
        &self,
        resolve: impl Fn(&Url) -> Result<Vec<SocketAddr>, String>,
    ) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
        let cluster = self.initial_peer_urls()?;
        let listed = self.local_peer_urls(&cluster)?;
        self.check_advertised_as_listed(listed, resolve)?;
        check_unique(&cluster)?;
        Ok(cluster)
    }

    /// Validates the flags of a member that has no data and is joining an existing cluster.
    ///
    /// # Errors
    /// Returns etcd's error message if the flags are invalid.
    pub fn check_join(&self) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
        let cluster = self.initial_peer_urls()?;
        self.local_peer_urls(&cluster)?;
        check_unique(&cluster)?;
        Ok(cluster)
    }

    fn local_peer_urls<'a>(
        &self,
        cluster: &'a BTreeMap<String, Vec<Url>>,
    ) -> Result<&'a [Url], ConfigError> {
        cluster.get(&self.name).map(Vec::as_slice).ok_or_else(|| {
            ConfigError(format!(
                "couldn't find local name {:?} in the initial cluster configuration",
                self.name
            ))
        })
    }

    /// Checks that the advertised peer URLs match this member's URLs in `--initial-cluster`, either
    /// literally or after DNS resolution.
    fn check_advertised_as_listed(
        &self,
        listed: &[Url],
        resolve: impl Fn(&Url) -> Result<Vec<SocketAddr>, String>,
    ) -> Result<(), ConfigError> {
        let mut advertised = self.initial_advertise_peer_urls.clone();
        sort(&mut advertised);
        let (listed_texts, advertised_texts) = (texts(listed), texts(&advertised));
        let Err(reason) = check_equivalent_urls(&advertised, listed, resolve) else {
            return Ok(());
        };
        let missing = |from: &[String], in_: &[String]| -> Vec<String> {
            from.iter()
                .filter(|url| !in_.contains(url))
                .cloned()
                .collect()
        };
        let not_advertised = missing(&listed_texts, &advertised_texts);
        if !not_advertised.is_empty() {
            let entries: Vec<_> = not_advertised
                .iter()
                .map(|url| format!("{}={url}", self.name))
                .collect();
            return Err(ConfigError(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({reason})",
                entries.join(","),
                advertised_texts.join(","),
            )));
        }
        let not_listed = missing(&advertised_texts, &listed_texts);
        Err(ConfigError(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            not_listed.join(","),
            self.initial_cluster_entry(),
        )))
    }
}

/// Resolves a URL's host with the system resolver. May block.
///
/// # Errors
/// Returns the resolver's error message.
pub fn resolve(url: &Url) -> Result<Vec<SocketAddr>, String> {
    let addresses = (url.host.as_str(), url.port)
        .to_socket_addrs()
        .map_err(|error| error.to_string())?;
    Ok(addresses.collect())
}

/// Checks that two sorted URL lists are equal or resolve to matching addresses. The error describes
/// the mismatch.
fn check_equivalent_urls(
    left: &[Url],
    right: &[Url],
    resolve: impl Fn(&Url) -> Result<Vec<SocketAddr>, String>,
) -> Result<(), String> {
    if left.len() != right.len() {
        return Err(format!("len({:?}) != len({:?})", texts(left), texts(right)));
    }
    if left == right {
        return Ok(());
    }
    let resolved = |urls: &[Url]| -> Result<Vec<(Scheme, BTreeSet<SocketAddr>)>, String> {
        urls.iter()
            .map(|url| Ok((url.scheme, resolve(url)?.into_iter().collect())))
            .collect()
    };
    let (left_resolved, mut right_resolved) = (resolved(left)?, resolved(right)?);
    for (scheme, left_addresses) in left_resolved {
        let found = right_resolved.iter().position(|(other, addresses)| {
            *other == scheme && !addresses.is_disjoint(&left_addresses)
        });
        let Some(found) = found else {
            let (left, right) = (texts(left), texts(right));
            return Err(format!("resolved urls: {left:?} != {right:?}"));
        };
        right_resolved.remove(found);
    }
    Ok(())
}

fn check_unique(cluster: &BTreeMap<String, Vec<Url>>) -> Result<(), ConfigError> {
    if !has_duplicate_url(cluster) {
        return Ok(());
    }
    let mut entries: Vec<_> = cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    entries.sort();
    Err(format!("initial cluster {} has duplicate url", entries.join(",")).into())
}
