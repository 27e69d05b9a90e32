//! One run: starts a cluster, injects a fault and records the outcome of every request.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_net::client::{Client, Config, Security};
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_sim_real::network::Host;
use quorate_testkit::{CertificateAuthority, Cluster, Member, requests, retry};
use tempfile::TempDir;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::Options;
use super::client::Sender;
use super::fault::{Fault, Injector};
use super::report::{Figures, Sample};
use crate::benchmarks::compare::load::saturate_with_puts;
use crate::error::Context as _;

const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
const WARM_UP: Duration = Duration::from_secs(1);

pub(super) fn run(
    options: &Options,
    binary: &Path,
    hosts: &[Host],
    fault: Fault,
) -> Result<Figures, String> {
    let parent = options.directory.clone().unwrap_or_else(std::env::temp_dir);
    let directory = TempDir::with_prefix_in("bench-availability-", &parent);
    let directory = directory.context(parent.display())?;
    let ca = options.secure.then(CertificateAuthority::new);
    let mut cluster = Cluster::from_members(hosts.iter().enumerate().map(|(number, host)| {
        let other = options.mixed_with.as_deref().filter(|_| number == 0);
        let member = Member::new(
            other.unwrap_or(binary),
            directory.path(),
            &format!("m{number}"),
        );
        on_host(member, host, ca.as_ref())
    }));
    if fault == Fault::FullLoad {
        cluster = cluster.with_args(&["--auto-compaction-retention=5s"]);
    }
    cluster.try_launch()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let figures = runtime.context("cannot start a runtime")?.block_on(async {
        let (sender, leader, term) = prepare(options, &mut cluster, ca.as_ref()).await?;
        let duration = Duration::from_secs(options.seconds.into());
        let loaded = cluster.iter().filter(|_| fault == Fault::FullLoad);
        let saturate = |it: String| spawn_blocking(move || saturate_with_puts(&it, duration));
        let loads = try_join_all(loaded.map(Member::client_address).map(saturate));
        let mut injector = Injector::new(fault, &mut cluster, hosts, leader);
        injector.inject()?;
        let samples = tokio::select! {
            samples = send_requests(&sender, duration) => samples?,
            Err(error) = flap(&mut injector, options.flap) => return Err(error),
        };
        injector.heal()?;
        for load in loads.await.context("write load")? {
            load.context("write load")?;
        }
        Ok(Figures::new(&samples, duration, term))
    });
    for member in cluster.iter().filter(|_| options.logs) {
        println!("---- {} ----\n{}", member.name, member.full_log());
    }
    cluster.check_alive().and(figures)
}

fn on_host(member: Member, host: &Host, ca: Option<&CertificateAuthority>) -> Member {
    let mut member = member.with_host(&host.address);
    member.wrapper = host.command();
    let Some(ca) = ca else { return member };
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

/// Waits for the cluster and warms it up. Returns a client, the leader's index and its term.
async fn prepare(
    options: &Options,
    cluster: &mut Cluster,
    ca: Option<&CertificateAuthority>,
) -> Result<(Arc<Sender>, usize, u64), String> {
    let urls = cluster
        .iter()
        .map(|it| it.client_url.parse().context(&it.name));
    let security = ca.map(|ca| Security::tls(&ca.trust())).transpose();
    let mut config = Config {
        endpoints: urls.collect::<Result<_, _>>()?,
        security: security.context("TLS")?.unwrap_or_default(),
        ..Config::default()
    };
    let client = Client::new(config.clone()).context("client")?;
    let started = retry::until("waiting for a leader", async || {
        match cluster.check_alive() {
            Ok(()) => find_leader(&client).await.map(Ok),
            Err(exit) => Ok(Err(exit)),
        }
    });
    let (leader, _) = started.await??;
    if options.secure {
        let (_, channel) = client.channel().await.context("login")?;
        requests::enable_auth(channel.clone()).await;
        let login = requests::authenticate("root", &requests::password("root"));
        let login = AuthClient::new(channel).authenticate(login).await;
        config.token = Some(login.context("login")?.into_inner().token);
    }
    let client = Client::new(config.clone()).context("client")?;
    config.endpoints.rotate_left(leader);
    let token = config.token.clone().unwrap_or_default();
    let leader_first = Client::new(config).context("client")?;
    let sender = Arc::new(Sender::connect(options.client, leader_first, token).await?);
    send_requests(&sender, WARM_UP).await?;
    let (leader, term) =
        retry::until("finding the leader", async || find_leader(&client).await).await?;
    Ok((sender, leader, term))
}

/// Returns the leader's index and term. Fails unless every member serves a linearizable read.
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

async fn send_requests(sender: &Arc<Sender>, duration: Duration) -> Result<Vec<Sample>, String> {
    let start = Instant::now();
    let mut tasks = Vec::new();
    for number in 0..duration.div_duration_f64(REQUEST_INTERVAL).round() as u32 {
        let due = REQUEST_INTERVAL * number;
        sleep_until(start + due).await;
        // Alternate in pairs, so that each of two remaining members receives both kinds.
        let (sender, is_put) = (Arc::clone(sender), number % 4 < 2);
        tasks.push(tokio::spawn(async move {
            let term = sender.send(is_put).await.map(|header| header.raft_term);
            let finished = start.elapsed();
            Sample {
                is_put,
                due,
                finished,
                term,
            }
        }));
    }
    try_join_all(tasks).await.context("client")
}

async fn flap(injector: &mut Injector<'_>, interval_ms: Option<u64>) -> Result<(), String> {
    let Some(interval) = interval_ms.map(Duration::from_millis) else {
        return Ok(());
    };
    loop {
        sleep(interval).await;
        injector.heal()?;
        sleep(interval).await;
        injector.inject()?;
    }
}
