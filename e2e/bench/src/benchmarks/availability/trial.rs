//! One run of the request benchmark: injects a fault and records the outcome of every request.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_net::client::{Client, Config};
use quorate_sim_real::cluster::Cluster;
use quorate_testkit::Member;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::client::Sender;
use super::cluster::{Setup, wait_for_leader};
use super::preset::Preset;
use super::report::{Figures, Sample};
use super::schedule::Schedule;
use crate::benchmarks::compare::load::saturate_with_puts;
use crate::error::Context as _;

const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
pub(super) const WARM_UP: Duration = Duration::from_secs(1);

pub(super) async fn run(
    setup: &Setup<'_>,
    cluster: &mut Cluster,
    mut config: Config,
) -> Result<Figures, String> {
    let (options, fault) = (setup.options, setup.fault);
    let admin = Client::new(config.clone()).context("client")?;
    let (leader, _) = wait_for_leader(cluster, &admin).await?;
    config.endpoints.rotate_left(leader);
    let token = config.token.clone().unwrap_or_default();
    let leader_first = Client::new(config).context("client")?;
    let sender = Arc::new(Sender::connect(options.client, leader_first, token).await?);
    send_requests(&sender, WARM_UP).await?;
    let (leader, term) = wait_for_leader(cluster, &admin).await?;

    let duration = options.duration(fault);
    let loaded = cluster.iter().filter(|_| fault == Preset::FullLoad);
    let saturate = |it: String| spawn_blocking(move || saturate_with_puts(&it, duration));
    let loads = try_join_all(loaded.map(Member::client_address).map(saturate));
    let mut schedule = Schedule::new(fault, cluster, &admin, leader);
    schedule.inject().await?;
    let samples = tokio::select! {
        samples = send_requests(&sender, duration) => samples?,
        Err(error) = sustain_or_flap(&mut schedule, options.flap) => return Err(error),
    };
    schedule.heal()?;
    for load in loads.await.context("write load")? {
        load.context("write load")?;
    }
    Ok(Figures::new(&samples, duration, term))
}

pub(super) async fn send_requests(
    sender: &Arc<Sender>,
    duration: Duration,
) -> Result<Vec<Sample>, String> {
    let start = Instant::now();
    let mut tasks = Vec::new();
    for number in 0..duration.div_duration_f64(REQUEST_INTERVAL).round() as u32 {
        let due = REQUEST_INTERVAL * number;
        sleep_until(start + due).await;
        // Two puts, then two reads: round-robin over two surviving members gives each both kinds.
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

async fn sustain_or_flap(
    schedule: &mut Schedule<'_>,
    interval_ms: Option<u64>,
) -> Result<(), String> {
    let Some(interval) = interval_ms.map(Duration::from_millis) else {
        return schedule.sustain(Duration::MAX).await;
    };
    loop {
        schedule.sustain(interval).await?;
        schedule.heal()?;
        sleep(interval).await;
        schedule.inject().await?;
    }
}
