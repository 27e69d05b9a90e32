//! The survival matrix: checks that whatever a client holds through a fault on etcd, it also holds
//! on Quorate.
//!
//! A round runs each fault on both servers, with and without a password. Each run serves every
//! variant of `e2e/bench/go-client` at once. Later rounds repeat only the cases in which Quorate
//! did worse, until [`matrix`] can tell a regression from chance.

mod matrix;
mod report;
mod trial;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_sim_real::network::Host;

use self::matrix::{Case, Matrix, Outcome, Server, Verdict};
use self::trial::Attempt;
use super::cluster::Setup;
use super::fault::Fault;
use super::{Options, run_cases};
use crate::benchmarks::output::write_report;

/// The delay between the jobs' first runs, so that their setups do not all need the CPU at once.
const JOB_STAGGER: Duration = Duration::from_secs(3);
/// With this limit, a cell that is a coin toss on both servers fails fewer than 1 in 250 checks.
const ROUNDS_MAX: usize = 8;
const ATTEMPTS_MAX: usize = 3;

pub(super) fn run(options: &Options, faults: &[Fault], jobs: &[Vec<Host>]) -> Result<bool, String> {
    let passwords = options
        .with_password
        .map_or(vec![false, true], |it| vec![it]);
    let cases = faults.iter().flat_map(|&fault| {
        let case = move |&password| Case { fault, password };
        passwords.iter().map(case)
    });
    let mut cases: BTreeSet<_> = cases.collect();
    let mut matrix = Matrix::new(options.rounds.unwrap_or(ROUNDS_MAX));
    let mut errors = Vec::new();
    while !cases.is_empty() && errors.is_empty() {
        errors = run_round(options, &cases, jobs, &mut matrix)?;
        cases = matrix.undecided();
    }
    let rows = matrix.rows();
    let summary = report::summary(&rows);
    write_report(&options.output, "survival", &summary, &rows, None)?;
    if !errors.is_empty() {
        return Err(format!("the matrix is incomplete:\n{}", errors.join("\n")));
    }
    Ok(rows.iter().all(|it| it.verdict != Verdict::Worse))
}

/// Runs each case on both servers. Returns the errors of the runs that did not finish.
fn run_round(
    options: &Options,
    cases: &BTreeSet<Case>,
    jobs: &[Vec<Host>],
    matrix: &mut Matrix,
) -> Result<Vec<String>, String> {
    println!("Cases to run on both servers: {}", cases.len());
    // The last faults take longest, so they start first.
    let runs = cases.iter().rev();
    let runs = runs.flat_map(|&case| [(case, Server::Quorate), (case, Server::Etcd)]);
    let mut results = run_cases(jobs, runs.enumerate(), |(number, (case, server)), hosts| {
        if number < jobs.len() {
            std::thread::sleep(JOB_STAGGER * number as u32);
        }
        let result = run_case(options, case, server, hosts);
        let result = result.map_err(|error| format!("{case}, {server}: {error}"));
        match &result {
            Ok(outcomes) => println!("{case}, {server}: {}", report::losses(outcomes)),
            Err(error) => println!("{error}"),
        }
        Ok((case, server, result))
    })?;
    results.sort_by_key(|&(case, server, _)| (case, server));
    for [(case, _, quorate), (_, _, etcd)] in results.as_chunks().0 {
        if let (Ok(quorate), Ok(etcd)) = (quorate, etcd) {
            matrix.add_round(*case, quorate, etcd);
        }
    }
    Ok(results.into_iter().filter_map(|it| it.2.err()).collect())
}

fn run_case(
    options: &Options,
    case: Case,
    server: Server,
    hosts: &[Host],
) -> Result<Vec<Outcome>, String> {
    let setup = Setup {
        options,
        binary: match server {
            Server::Quorate => &options.ours,
            Server::Etcd => options.etcd.as_ref().expect("--survival requires --etcd"),
        },
        hosts,
        fault: case.fault,
        has_auth: case.password,
        flags: &[],
    };
    for _ in 0..ATTEMPTS_MAX {
        match setup.run(async |cluster, config| trial::run(&setup, cluster, config).await)? {
            Attempt::Finished(outcomes) => return Ok(outcomes),
            Attempt::Disturbed(error) => println!("{case}, {server}: {}", error.trim_end()),
        }
    }
    Err(format!(
        "the clients failed {ATTEMPTS_MAX} times without a fault; if the machine is overloaded, \
         lower --jobs"
    ))
}
