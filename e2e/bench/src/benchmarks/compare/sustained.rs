//! `compare --sustained`: rounds that are long enough to include checkpoints and compaction.
//!
//! One cluster is paused while the other is measured, so that each pays for its own background
//! work. The leader receives all requests.

use std::thread;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use quorate_sim_real::operator::transfer_leadership;

use super::workload::Workload;
use super::{Comparison, Figures, Options, tonic_client};
use crate::error::Context as _;
use crate::http2::Connection;
use crate::server::{Server, revision};

const IN_FLIGHT: u64 = 256;
const COMPACTIONS_PER_ROUND: u32 = 3;

pub(super) async fn measure(run: &mut Comparison<'_>) -> Result<(), String> {
    run.servers.iter_mut().for_each(|it| it.cluster.pause(true));
    for work in [Workload::LinearizableGet, Workload::Put] {
        for (uses_tonic, client) in [(false, ""), (true, ", tonic client")] {
            let mut figures = [Vec::new(), Vec::new()];
            for _ in 0..run.options.rounds {
                for (figures, server) in figures.iter_mut().zip(&mut run.servers) {
                    figures.push(round(run.options, server, work, uses_tonic).await?);
                }
            }
            let label = format!("{}, {IN_FLIGHT} in flight{client}", work.name());
            run.push_rows(&label, &figures);
        }
    }
    run.measure_memory("resident memory after puts");
    Ok(())
}

async fn round(
    options: &Options,
    server: &mut Server,
    work: Workload,
    uses_tonic: bool,
) -> Result<Figures, String> {
    server.cluster.pause(false);
    server.cluster.wait_until_serving().await?;
    transfer_leadership(&server.cluster, &server.cluster[0].name).await?;
    server.cluster.wait_until_serving().await?;

    let (address, duration) = (server.address.clone(), options.duration());
    let compactor =
        (work == Workload::Put).then(|| thread::spawn(move || compact(&address, duration)));
    let figures = if uses_tonic {
        let (url, cpu) = (&server.cluster[0].client_url, server.cpu_seconds());
        let latencies = tonic_client::run(url, work, options.keys, IN_FLIGHT, duration).await?;
        Figures::new(&latencies, duration, server.cpu_seconds() - cpu)
    } else {
        options.round(server, work, IN_FLIGHT)?
    };
    if let Some(compactor) = compactor {
        let compacted = compactor.join().expect("the thread does not panic");
        let revision = compacted.context(&server.name)?;
        eprintln!("{} compacted to revision {revision}", server.name);
    }
    server.cluster.pause(true);
    Ok(figures)
}

/// Discards all history at even intervals during a round, and returns the last compacted revision.
fn compact(address: &str, round: Duration) -> Result<i64, String> {
    let (started, interval) = (Instant::now(), round / COMPACTIONS_PER_ROUND);
    let mut request = pb::CompactionRequest::default();
    for number in 0..COMPACTIONS_PER_ROUND {
        thread::sleep((interval * number + interval / 2).saturating_sub(started.elapsed()));
        let current = revision(address, false)?;
        if current > request.revision {
            request.revision = current;
            let mut connection = Connection::open(address, true)?;
            connection.unary::<pb::CompactionResponse>("KV/Compact", &request)?;
        }
    }
    Ok(request.revision)
}
