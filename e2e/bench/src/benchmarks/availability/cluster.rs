//! Configures the cluster of one run, connects to it, and finds its leader.

use std::path::Path;

use quorate_net::client::{Client, Config, Security, User};
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::network::Host;
use quorate_sim_real::server::Server;
use quorate_testkit::{CertificateAuthority, Member, requests, retry};
use tempfile::TempDir;

use super::Options;
use super::preset::Preset;
use crate::error::Context as _;

pub(super) const CLIENT_CERTIFICATE: &str = "client";

/// The cluster of one run.
pub(super) struct Setup<'a> {
    pub(super) options: &'a Options,
    pub(super) binary: &'a Path,
    /// The cluster uses as many of these as it has members. Without any, it runs on loopback.
    pub(super) hosts: &'a [Host],
    pub(super) fault: Preset,
    pub(super) has_auth: bool,
    /// Enables mutual TLS. The clients use this CA's [`CLIENT_CERTIFICATE`].
    pub(super) client_ca: Option<&'a CertificateAuthority>,
    /// Further flags of every member.
    pub(super) flags: &'a [String],
}

impl Setup<'_> {
    /// Starts the cluster, and calls `trial` with the settings of a client that is logged in. Fails
    /// if a member has exited by the end.
    pub(super) fn run<T>(
        &self,
        trial: impl AsyncFnOnce(&mut Cluster, Config) -> Result<T, String>,
    ) -> Result<T, String> {
        let parent = self.options.directory();
        let directory = TempDir::with_prefix_in("bench-availability-", &parent);
        let directory = directory.context(parent.display())?;
        let ca = self.options.secure.then(CertificateAuthority::new);
        let ca = self.client_ca.or(ca.as_ref());
        let mut cluster = self.configure(directory.path(), ca)?;
        cluster.try_launch()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let result = runtime.context("cannot start a runtime")?.block_on(async {
            let config = self.connect(&mut cluster, ca).await?;
            trial(&mut cluster, config).await
        });
        for member in cluster.iter().filter(|_| self.options.logs) {
            println!("---- {} ----\n{}", member.name, member.full_log());
        }
        cluster.check_alive().and(result)
    }

    fn configure(
        &self,
        directory: &Path,
        ca: Option<&CertificateAuthority>,
    ) -> Result<Cluster, String> {
        // The Go client logs in for every stream, so the default cost would dominate CPU time.
        let flags = ["--bcrypt-cost=4"].iter().chain(self.fault.flags());
        let flags = Vec::from_iter(flags.map(|it| it.to_string()));
        let server = Server::new(self.binary, &[&flags[..], self.flags].concat())?;
        let size = self.options.members(self.fault).into();
        let mut cluster = Cluster::new(&server, directory, size, self.hosts);
        cluster.configure(|index, mut member| {
            let other = match self.fault {
                // The first member will lead, which makes the second one the faulty follower.
                Preset::MigratedDiskStalls => self.options.etcd.as_ref().filter(|_| index != 1),
                _ => self.options.mixed_with.as_ref().filter(|_| index == 0),
            };
            if let Some(binary) = other {
                member.binary = binary.clone();
            }
            if let Some(ca) = self.client_ca {
                member = member
                    .with_client_cert_auth(ca)
                    .with_args(&["--peer-client-cert-auth"]);
            }
            match (self.hosts.get(index), ca) {
                (Some(host), Some(ca)) => with_tls(member, host, ca),
                _ => member,
            }
        });
        Ok(cluster)
    }

    async fn connect(
        &self,
        cluster: &mut Cluster,
        ca: Option<&CertificateAuthority>,
    ) -> Result<Config, String> {
        let urls = cluster
            .iter()
            .map(|it| it.client_url.parse().context(&it.name));
        let tls = match self.client_ca {
            Some(ca) => {
                ca.issue(CLIENT_CERTIFICATE, "client", &[]);
                Some(ca.identity(CLIENT_CERTIFICATE))
            }
            None => ca.map(CertificateAuthority::trust),
        };
        let security = tls.as_ref().map(Security::tls).transpose();
        let mut config = Config {
            endpoints: urls.collect::<Result<_, _>>()?,
            security: security.context("TLS")?.unwrap_or_default(),
            ..Config::default()
        };
        let client = Client::new(config.clone()).context("client")?;
        wait_for_leader(cluster, &client).await?;
        if self.fault == Preset::MigratedDiskStalls {
            retry::until("moving leadership", async || {
                let_first_member_lead(&client).await
            })
            .await?;
        }
        if self.has_auth {
            let (_, channel) = client.channel().await.context("login")?;
            requests::enable_auth(channel.clone()).await;
            let (name, password) = ("root".to_owned(), requests::password("root"));
            let login = requests::authenticate(&name, &password);
            let login = AuthClient::new(channel).authenticate(login).await;
            config.token = Some(login.context("login")?.into_inner().token);
            config.user = Some(User { name, password });
        }
        Ok(config)
    }
}

fn with_tls(mut member: Member, host: &Host, ca: &CertificateAuthority) -> Member {
    ca.issue(&member.name, "", &[&host.address]);
    let identity = ca.identity(&member.name);
    for url in [&mut member.client_url, &mut member.peer_url] {
        *url = url.replace("http:", "https:");
    }
    member
        .with_flag("--cert-file", &identity.cert_file)
        .with_flag("--key-file", &identity.key_file)
        .with_flag("--peer-cert-file", &identity.cert_file)
        .with_flag("--peer-key-file", &identity.key_file)
        .with_flag("--peer-trusted-ca-file", ca.ca_file())
}

/// Waits until every member serves a linearizable read. Returns the leader's index and term.
pub(super) async fn wait_for_leader(
    cluster: &mut Cluster,
    client: &Client,
) -> Result<(usize, u64), String> {
    let found = retry::until("waiting for a leader", async || {
        match cluster.check_alive() {
            Ok(()) => find_leader(client).await.map(Ok),
            Err(exit) => Ok(Err(exit)),
        }
    });
    found.await?
}

async fn let_first_member_lead(client: &Client) -> Result<(), String> {
    let (leader, _) = find_leader(client).await?;
    let member = |index: usize| client.with_endpoint(client.endpoints()[index].clone());
    let (first, leader) = (
        member(0).context("client")?,
        member(leader).context("client")?,
    );
    let header = first.status().await.context("status")?.header;
    let id = header.ok_or("the status has no header")?.member_id;
    leader.move_leader(id).await.map(drop).context("transfer")
}

async fn find_leader(client: &Client) -> Result<(usize, u64), String> {
    let mut found = Err("no member is the leader".to_owned());
    for (index, endpoint) in client.endpoints().iter().enumerate() {
        let member = client.with_endpoint(endpoint.clone()).context(endpoint)?;
        member.member_list(true).await.context(endpoint)?;
        let status = member.status().await.context(endpoint)?;
        if status
            .header
            .is_some_and(|it| it.member_id == status.leader)
        {
            found = Ok((index, status.raft_term));
        }
    }
    found
}
