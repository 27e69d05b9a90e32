//! `compare --sustained`: rounds that are long enough to include checkpoints and compaction.
//!
//! One cluster is paused while the other is measured, so that each pays for its own background
//! work.

use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use quorate_proto::etcdserverpb as pb;
use quorate_sim_real::operator::transfer_leadership;

use super::load::Load;
use super::workload::Workload;
use super::{Comparison, Figures, Options, tonic_client};
use crate::error::Context as _;
use crate::http2::Connection;
use crate::server::{Server, revision};

const IN_FLIGHT: u64 = 256;
const COMPACTIONS_PER_ROUND: u32 = 3;

/// The measurements of a sustained run.
#[derive(Args)]
pub(super) struct Selection {
    /// With --sustained, the members that receive the load. Each choice is measured separately.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "all",
        requires = "sustained"
    )]
    to: Vec<Target>,
    /// With --sustained, the workloads to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',', requires = "sustained")]
    only: Vec<Case>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Target {
    All,
    Leader,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Case {
    Get,
    TonicGet,
    /// One put at a time, always to the leader.
    SinglePut,
    Put,
    TonicPut,
}

impl Case {
    /// Returns the workload, the requests in flight, and whether the client is tonic.
    fn load(self) -> (Workload, u64, bool) {
        match self {
            Self::Get => (Workload::LinearizableGet, IN_FLIGHT, false),
            Self::TonicGet => (Workload::LinearizableGet, IN_FLIGHT, true),
            Self::SinglePut => (Workload::Put, 1, false),
            Self::Put => (Workload::Put, IN_FLIGHT, false),
            Self::TonicPut => (Workload::Put, IN_FLIGHT, true),
        }
    }
}

pub(super) async fn measure(run: &mut Comparison<'_>) -> Result<(), String> {
    run.servers.iter_mut().for_each(|it| it.cluster.pause(true));
    let options = run.options;
    let Selection { to, only } = &options.selection;
    for &case in Case::value_variants() {
        let targets: &[Target] = match case {
            _ if !only.is_empty() && !only.contains(&case) => continue,
            Case::SinglePut => &[Target::Leader],
            _ => to,
        };
        for &target in targets {
            let mut figures = [Vec::new(), Vec::new()];
            for _ in 0..options.rounds {
                for (figures, server) in figures.iter_mut().zip(&mut run.servers) {
                    figures.push(round(options, server, case, target).await?);
                }
            }
            let (work, in_flight, uses_tonic) = case.load();
            let client = if uses_tonic { ", tonic client" } else { "" };
            let to = if target == Target::Leader {
                ", to the leader"
            } else {
                ""
            };
            let label = format!("{}, {in_flight} in flight{client}{to}", work.name());
            run.push_rows(&label, &figures);
        }
    }
    run.measure_memory("resident memory after puts");
    Ok(())
}

async fn round(
    options: &Options,
    server: &mut Server,
    case: Case,
    target: Target,
) -> Result<Figures, String> {
    let (work, in_flight, uses_tonic) = case.load();
    server.cluster.pause(false);
    server.cluster.wait_until_serving().await?;
    transfer_leadership(&server.cluster, &server.cluster[0].name).await?;
    server.cluster.wait_until_serving().await?;

    let (address, duration) = (server.address.clone(), options.duration());
    let compactor =
        (work == Workload::Put).then(|| thread::spawn(move || compact(&address, duration)));
    let count = match target {
        Target::All => server.cluster.len(),
        Target::Leader => 1,
    };
    let (members, cpu) = (server.cluster.iter().take(count), server.cpu_seconds());
    let latencies = if uses_tonic {
        let urls: Vec<_> = members.map(|it| it.client_url.clone()).collect();
        tonic_client::run(&urls, work, options.keys, in_flight, duration).await
    } else {
        let addresses: Vec<_> = members.map(|it| it.client_address()).collect();
        let connections = options.connections.next_multiple_of(count as u64);
        Load::new(work, options.keys, connections, in_flight).run_on(&addresses, duration)
    };
    let figures = Figures::new(
        &latencies.context(&server.name)?,
        duration,
        server.cpu_seconds() - cpu,
    );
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
