//! The `kubernetes` benchmark: finds the largest Kubernetes cluster that each server holds.
//!
//! A [`trial`] runs one size on one server. The Go [`client`] emulates the API servers, while the
//! trial runs an operator's [`chores`]. The [`verdict`] on each trial guides the [`search`].

mod chart;
mod chores;
mod client;
mod figures;
mod interruption;
mod meter;
mod options;
mod report;
mod search;
mod trial;
mod verdict;
mod workload;

use std::path::PathBuf;

use quorate_sim_real::server::Server;

use crate::benchmarks::claims::print_verdicts;
use crate::benchmarks::output::{write_interim_report, write_report};
use crate::error::Context as _;
use figures::Outcome;
pub(crate) use options::Options;
use search::Search;

const REPORT_NAME: &str = "kubernetes";
/// No trial comes near this quota. The default of 2 GiB would end the large ones.
const QUOTA_BYTES: u64 = 128 << 30;

/// Runs the trials and writes the report. With `--check`, returns whether the claims hold.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    interruption::defer(run_trials(options)).await
}

async fn run_trials(options: &Options) -> Result<bool, String> {
    options.validate()?;
    let servers = find_servers(options)?;
    std::fs::create_dir_all(&options.output).context(options.output.display())?;
    let mut outcomes = Vec::new();
    for round in 1..=options.rounds {
        let search = match options.nodes {
            Some(nodes) => Search::new(nodes, nodes..=nodes),
            None => Search::around(options.start_nodes, options.max_nodes),
        };
        let mut searches = vec![search; servers.len()];
        while searches.iter().any(|it| it.next_size().is_some()) {
            for (server, search) in servers.iter().zip(&mut searches) {
                let Some(nodes) = search.next_size() else {
                    continue;
                };
                let outcome = trial::run(options, server, nodes, round).await;
                let outcome = outcome.context(&server.name)?;
                search.record(nodes, outcome.failure.is_none());
                outcomes.push(outcome);
                let notice = "This run has not finished.";
                write_interim_report(&options.output, REPORT_NAME, notice, &outcomes)?;
            }
        }
    }
    write_report(&options.output, REPORT_NAME, &outcomes)?;
    if !options.check {
        return Ok(true);
    }
    let (etcd, ours) = servers.split_last().expect("--check requires --etcd");
    let trials_of = |server: &Server| -> Vec<&Outcome> {
        let trials = outcomes.iter().filter(|it| it.server == server.name);
        trials.collect()
    };
    let claims = ours.iter();
    let claims = claims.flat_map(|it| verdict::claims(&it.name, &trials_of(it), &trials_of(etcd)));
    print_verdicts(&claims.collect::<Vec<_>>())
}

/// Returns the servers, with etcd last. Each has a unique name, which is its file name if possible.
fn find_servers(options: &Options) -> Result<Vec<Server>, String> {
    let flags = [format!("--quota-backend-bytes={QUOTA_BYTES}")];
    let paths: Vec<&PathBuf> = options.ours.iter().chain(&options.etcd).collect();
    let mut servers = Vec::new();
    for (number, path) in (1..).zip(&paths) {
        let mut server = Server::new(path, &flags)?;
        let namesakes = paths.iter().filter(|it| it.file_name() == path.file_name());
        if namesakes.count() > 1 {
            server.name = format!("{}-{number}", server.name);
            println!("{} is {}", server.name, path.display());
        }
        servers.push(server);
    }
    Ok(servers)
}
