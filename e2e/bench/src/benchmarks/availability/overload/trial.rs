//! One run under an overload: records what the noisy client's bystander sees.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_net::client::{Client, Config};
use quorate_proto::etcdserverpb as pb;
use quorate_sim_real::cluster::Cluster;
use quorate_testkit::requests;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::super::client::Sender;
use super::super::cluster::{Setup, wait_for_leader};
use super::super::preset::Preset;
use super::super::schedule::Schedule;
use super::super::trial::{WARM_UP, send_requests};
use super::noise::Overload;
use crate::error::Context as _;
use crate::stats::quantile_ms;
use crate::usage::PeakSampler;

const LEASE_TTL: Duration = Duration::from_secs(5);
/// The bystander stops waiting for an abandoned lease this long after it should have expired.
const LATENESS_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const NEW_CLIENT_DEADLINE: Duration = Duration::from_secs(5);
const ABANDONED_KEY: &str = "abandoned";

/// The result of one run.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Figures {
    /// The bystander's p99 latency, including failed requests.
    pub(super) p99_ms: f64,
    /// The bystander's failed requests, and the new clients that could not start a watch.
    pub(super) failed: u64,
    pub(super) is_lease_kept: bool,
    /// The delay in the expiry of a lease that nobody renews.
    pub(super) expiry_delay_s: f64,
    pub(super) new_terms: u64,
    /// The highest anonymous memory of any member.
    pub(super) peak_bytes: u64,
    pub(super) noisy_calls: u64,
}

pub(super) async fn run(
    setup: &Setup<'_>,
    overload: Overload,
    cluster: &mut Cluster,
    mut config: Config,
) -> Result<Figures, String> {
    let (options, fault) = (setup.options, setup.fault);
    let admin = Client::new(config.clone()).context("client")?;
    for txn in overload.preparation() {
        admin.txn(txn).await.context("cannot write the keys")?;
    }
    let (leader, term) = wait_for_leader(cluster, &admin).await?;
    config.endpoints.rotate_left(leader);
    if fault == Preset::None {
        config.endpoints.truncate(1);
    }
    let connect = || Client::new(config.clone()).context("client");
    let token = config.token.clone().unwrap_or_default();
    let sender = Arc::new(Sender::connect(options.client, connect()?, token).await?);
    send_requests(&sender, WARM_UP).await?;
    let client = connect()?;
    let (kept, abandoned) = (grant(&client).await?, grant(&client).await?);
    let expiry = Instant::now() + LEASE_TTL;
    let put = pb::PutRequest {
        lease: abandoned,
        ..requests::put(ABANDONED_KEY, "")
    };
    client.put(put).await.context("put")?;

    let pids = cluster.iter().filter_map(|it| it.process_id());
    let peaks: Vec<_> = pids.map(PeakSampler::start).collect();
    // The overload must last, so it goes to a healthy follower if the leader stops running.
    let target = (leader + 2 * usize::from(fault.stops_leader())) % cluster.len();
    let (url, duration) = (cluster[target].client_url.clone(), options.duration(fault));
    let noise = spawn_blocking(move || overload.run(url, duration));
    let mut schedule = Schedule::new(fault, cluster, &admin, leader);
    schedule.inject().await?;
    let bystander = async {
        tokio::join!(
            send_requests(&sender, duration),
            count_refused_clients(&config, duration),
            keep_lease(&client, kept, duration),
            wait_for_expiry(&client, expiry),
        )
    };
    let (samples, refused, is_lease_kept, expired) = tokio::select! {
        seen = bystander => seen,
        Err(error) = schedule.sustain(Duration::MAX) => return Err(error),
    };
    schedule.heal()?;
    let samples = samples?;
    let terms = samples.iter().filter_map(|it| it.term);
    Ok(Figures {
        p99_ms: quantile_ms(samples.iter().map(|it| it.finished - it.due), 0.99),
        failed: samples.iter().filter(|it| it.term.is_none()).count() as u64 + refused,
        is_lease_kept,
        expiry_delay_s: (expired - expiry).as_secs_f64(),
        new_terms: terms.fold(term, u64::max) - term,
        peak_bytes: peaks.iter().map(PeakSampler::bytes).max().unwrap_or(0),
        noisy_calls: noise.await.context("noisy client")??,
    })
}

async fn grant(client: &Client) -> Result<i64, String> {
    let ttl = LEASE_TTL.as_secs() as i64;
    let granted = client
        .lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })
        .await;
    Ok(granted.context("cannot grant a lease")?.id)
}

/// Starts one client per second, which connects, logs in if it has to, and opens a watch.
async fn count_refused_clients(config: &Config, duration: Duration) -> u64 {
    let watch = async || {
        let client = Client::new(Config {
            token: None,
            ..config.clone()
        })
        .ok()?;
        client.log_in().await.ok()?;
        let (sender, receiver) = mpsc::channel(1);
        sender.try_send(requests::watch("k", "", 0)).ok()?;
        let response = client.watch(receiver).await.ok()?.message().await.ok()??;
        (!response.canceled).then_some(())
    };
    let is_refused = async |second: u64| {
        sleep(Duration::from_secs(second) + Duration::from_millis(500)).await;
        !matches!(timeout(NEW_CLIENT_DEADLINE, watch()).await, Ok(Some(())))
    };
    let refusals = join_all((0..duration.as_secs()).map(is_refused)).await;
    refusals.into_iter().map(u64::from).sum()
}

/// Renews a lease as etcd's Go client does. Returns `false` if it goes a TTL without a renewal.
async fn keep_lease(client: &Client, lease: i64, duration: Duration) -> bool {
    let end = Instant::now() + duration;
    let mut keeper = client.lease_keeper(lease, LEASE_TTL);
    while Instant::now() < end {
        if !matches!(keeper.renew().await, Ok(Some(_))) {
            return false;
        }
    }
    true
}

/// Returns the time at which the abandoned lease's key is gone, or the bystander stops waiting.
async fn wait_for_expiry(client: &Client, expiry: Instant) -> Instant {
    sleep_until(expiry).await;
    let get = pb::RangeRequest {
        serializable: true,
        ..requests::get(ABANDONED_KEY)
    };
    let is_gone = async || {
        client
            .range(get.clone())
            .await
            .is_ok_and(|it| it.count == 0)
    };
    let poll = async {
        while !is_gone().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(LATENESS_MAX, poll).await;
    Instant::now()
}
